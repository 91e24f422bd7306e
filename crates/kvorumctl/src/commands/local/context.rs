//! `context`: saves connection flags under a name, in a file of the user.
//!
//! Flags and variables take precedence over a context. The current context is only used if neither of them specifies
//! endpoints, so that its password is not sent to another cluster.
//!
//! INVARIANT: saved passwords are never printed.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use crate::contexts::Contexts;
use crate::error::{CliError, CliResult};
use crate::output::{Fields, Output, Printable, print_line};
use crate::session::Session;

/// Flags with file names, which are saved as absolute paths.
const PATH_FLAGS: [&str; 3] = ["cacert", "cert", "key"];
/// Flags that are not saved.
const UNSAVED_FLAGS: [&str; 4] = ["context", "debug", "write-out", "hex"];

/// Connection flags under a name.
#[derive(Debug, Subcommand)]
#[command(
    after_help = "The current context supplies the flags that are not given, unless flags or variables name endpoints. \
                  --context=NAME uses another one for a single command.\n\nExamples:\n  kvorumctl context add prod \
                  --endpoints=https://a:2379,https://b:2379 --cacert=ca.crt --user=ana\n  kvorumctl context use prod\n  \
                  kvorumctl --context=test get foo"
)]
pub(crate) enum ContextCommand {
    /// Save the connection flags of this command under a name.
    Add(ContextNameArgs),
    /// Make a context the current one.
    Use(ContextNameArgs),
    /// Clear the current context.
    Unuse,
    /// List all contexts.
    List,
    /// Remove a context.
    Remove(ContextNameArgs),
    /// Show the flags of a context, without passwords.
    Show {
        /// Name of the context. Default: the current one.
        name: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ContextNameArgs {
    /// Name of the context.
    name: String,
}

struct ContextList(Contexts);

impl ContextCommand {
    pub(crate) fn run(self, session: &Session) -> CliResult {
        let path = session
            .contexts_path()
            .ok_or_else(|| CliError::general("cannot find the file of contexts: HOME is not set"))?;
        let mut contexts = Contexts::read(&path)?;
        let sentence = match self {
            Self::List => return session.show(&ContextList(contexts)),
            Self::Show { name } => {
                let name = name.or_else(|| contexts.current.clone());
                let Some(name) = name else {
                    return Err(CliError::bad_arguments("there is no current context: give a name"));
                };
                let flags = contexts.flags(&name)?.clone();
                let all = BTreeMap::from([(name, flags)]);
                return session.show(&ContextList(Contexts { all, current: contexts.current }));
            }
            Self::Add(ContextNameArgs { name }) => {
                let flags = flags_to_save(&session.explicit_flags)?;
                if name.is_empty() || flags.is_empty() {
                    let text = "context add needs a name and the flags to save, such as --endpoints";
                    return Err(CliError::bad_arguments(text));
                }
                let done =
                    if contexts.all.insert(name.clone(), flags).is_some() { "replaced" } else { "added" };
                format!("Context {name} {done}")
            }
            Self::Use(ContextNameArgs { name }) => {
                contexts.flags(&name)?;
                contexts.current = Some(name.clone());
                format!("Context {name} is now the current one")
            }
            Self::Unuse => {
                contexts.current = None;
                "There is no current context now".to_owned()
            }
            Self::Remove(ContextNameArgs { name }) => {
                contexts.flags(&name)?;
                contexts.all.remove(&name);
                contexts.current = contexts.current.filter(|current| *current != name);
                format!("Context {name} removed")
            }
        };
        contexts.write(&path)?;
        print_line(&sentence)
    }
}

/// The flags to save, with absolute paths.
fn flags_to_save(given: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, CliError> {
    let mut flags = BTreeMap::new();
    for (flag, value) in given.iter().filter(|(flag, _)| !UNSAVED_FLAGS.contains(&flag.as_str())) {
        let mut value = value.clone();
        if PATH_FLAGS.contains(&flag.as_str()) && !value.is_empty() {
            let absolute = std::path::absolute(&value).map_err(|error| CliError::io(error.to_string()))?;
            value = absolute.display().to_string();
        }
        flags.insert(flag.clone(), value);
    }
    Ok(flags)
}

/// The value of a flag for output, with secrets hidden.
fn redact_flag_value<'a>(flag: &str, value: &'a str) -> &'a str {
    match flag {
        "password" | "auth-jwt-token" => "***",
        "user" => value.split(':').next().unwrap_or_default(),
        _ => value,
    }
}

impl Printable for ContextList {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let mut text = String::new();
        for (name, flags) in &self.0.all {
            let sign = if self.0.current.as_ref() == Some(name) { "*" } else { " " };
            let flags =
                flags.iter().map(|(flag, value)| format!(" --{flag}={}", redact_flag_value(flag, value)));
            let _ = writeln!(text, "{sign} {name} {}", flags.collect::<Vec<_>>().concat());
        }
        text.into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        let shown = |flags: &BTreeMap<String, String>| -> Map<String, Value> {
            flags.iter().map(|(flag, value)| (flag.clone(), redact_flag_value(flag, value).into())).collect()
        };
        let all: Map<String, Value> =
            self.0.all.iter().map(|(name, flags)| (name.clone(), shown(flags).into())).collect();
        json!({"current": self.0.current, "contexts": all})
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        for (name, flags) in &self.0.all {
            fields.push_quoted("Name", name.as_bytes());
            fields.push_value("Current", self.0.current.as_ref() == Some(name));
            for (flag, value) in flags {
                fields.push_quoted(flag, redact_flag_value(flag, value).as_bytes());
            }
            fields.blank_line();
        }
        fields
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contexts_round_trip_and_list_hides_passwords() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("deep/contexts.json");
        let mut contexts = Contexts::read(&path).expect("a missing file is empty");
        assert_eq!(contexts, Contexts::default());
        let flags = [("endpoints", "a:1,b:2"), ("user", "ana:secret"), ("password", "secret")];
        let flags = flags.map(|(flag, value)| (flag.to_owned(), value.to_owned())).into();
        contexts.all.insert("prod".to_owned(), flags);
        contexts.current = Some("prod".to_owned());
        contexts.write(&path).expect("written");
        assert_eq!(Contexts::read(&path).expect("read"), contexts);
        let mode = std::os::unix::fs::MetadataExt::mode(&std::fs::metadata(&path).expect("it exists"));
        assert_eq!(mode & 0o777, 0o600);
        let listed = ContextList(contexts);
        let output = Output::new("simple", false).expect("a form");
        let shown = String::from_utf8(listed.simple(output)).expect("text");
        assert_eq!(shown, "* prod  --endpoints=a:1,b:2 --password=*** --user=ana\n");
        assert!(!listed.json(output).to_string().contains("secret"));
    }
}
