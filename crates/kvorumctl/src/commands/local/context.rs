//! `context`: saves connection flags under a name, in a file of the user.
//!
//! The file is `contexts.json` in `$XDG_CONFIG_HOME/kvorumctl` or `~/.config/kvorumctl`, or the path in
//! `KVORUMCTL_CONTEXTS`. Flags and variables take precedence over a context. The current context is only used if
//! neither of them specifies endpoints, so that its password is not sent to another cluster.
//!
//! INVARIANT: only the owner can read the file, and passwords in it are never printed.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};
use tempfile::NamedTempFile;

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
    Add(ContextName),
    /// Make a context the current one.
    Use(ContextName),
    /// Clear the current context.
    Unuse,
    /// List all contexts.
    List,
    /// Remove a context.
    Remove(ContextName),
    /// Show the flags of a context, without passwords.
    Show {
        /// Name of the context. Default: the current one.
        name: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ContextName {
    /// Name of the context.
    name: String,
}

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contexts {
    current: Option<String>,
    all: BTreeMap<String, BTreeMap<String, String>>,
}

struct ContextList(Contexts);

/// The path of the file.
pub(crate) fn path(environment: &BTreeMap<String, String>) -> Option<PathBuf> {
    let variable = |name: &str| environment.get(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    variable("KVORUMCTL_CONTEXTS").or_else(|| {
        let folder = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")))?;
        Some(folder.join("kvorumctl/contexts.json"))
    })
}

impl Contexts {
    /// Reads the file. A missing file is treated as empty.
    pub(crate) fn read(path: &Path) -> Result<Self, CliError> {
        let failed = |reason: String| CliError::io(format!("{}: {reason}", path.display()));
        let text = match fs::read(path).and_then(|bytes| stdx::decode_text(&bytes)) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(failed(error.to_string())),
        };
        let value: Value = serde_json::from_str(&text).map_err(|error| failed(error.to_string()))?;
        Self::parse(&value).map_err(failed)
    }

    /// A value that is skipped could send a command to another cluster, so every other form is an error.
    fn parse(file: &Value) -> Result<Self, String> {
        let object = |value: &Value, what: &str| match value {
            Value::Object(object) => Ok(object.clone()),
            Value::Null => Ok(Map::new()),
            _ => Err(format!("{what} must be an object")),
        };
        object(file, "the content")?;
        let mut all = BTreeMap::new();
        for (name, flags) in object(&file["contexts"], "\"contexts\"")? {
            let mut texts = BTreeMap::new();
            for (flag, value) in object(&flags, &format!("the context {name:?}"))? {
                let text = flag_text(&value, &format!("{flag:?} of the context {name:?}"))?;
                texts.extend(text.map(|text| (flag, text)));
            }
            all.insert(name, texts);
        }
        Ok(Self { current: flag_text(&file["current"], "\"current\"")?, all })
    }

    /// Replaces the file atomically.
    fn write(&self, path: &Path) -> CliResult {
        let failed = |error: std::io::Error| CliError::io(format!("{}: {error}", path.display()));
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(failed)?;
        let value = json!({"current": self.current, "contexts": self.all});
        // Created with mode 0600.
        let mut file = NamedTempFile::with_prefix_in(".contexts-", folder).map_err(failed)?;
        writeln!(file, "{value:#}").map_err(failed)?;
        file.as_file().sync_all().map_err(failed)?;
        file.persist(path).map_err(|error| failed(error.error))?;
        Ok(())
    }

    /// The flags of a context.
    pub(crate) fn flags(&self, name: &str) -> Result<&BTreeMap<String, String>, CliError> {
        self.all.get(name).ok_or_else(|| {
            let known: Vec<&str> = self.all.keys().map(String::as_str).collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            let details = vec![format!(
                "hint: existing contexts: {known}; `context add NAME --endpoints=...` adds one"
            )];
            CliError { details, ..CliError::arguments(format!("there is no context {name:?}")) }
        })
    }

    /// The current context.
    pub(crate) fn current(&self) -> Option<&str> {
        self.current.as_deref()
    }
}

/// A value as it would be given on the command line; `None` for null.
fn flag_text(value: &Value, what: &str) -> Result<Option<String>, String> {
    let invalid = || format!("{what} must be a string, a number, a boolean or a list of strings");
    Ok(Some(match value {
        Value::Null => return Ok(None),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::Array(list) => {
            list.iter().map(Value::as_str).collect::<Option<Vec<_>>>().ok_or_else(invalid)?.join(",")
        }
        Value::Object(_) => return Err(invalid()),
    }))
}

impl ContextCommand {
    pub(crate) fn run(self, session: &Session) -> CliResult {
        let path = session
            .contexts_path()
            .ok_or_else(|| CliError::error("cannot find the file of contexts: HOME is not set"))?;
        let mut contexts = Contexts::read(&path)?;
        let sentence = match self {
            Self::List => return session.show(&ContextList(contexts)),
            Self::Show { name } => {
                let name = name.or_else(|| contexts.current.clone());
                let Some(name) = name else {
                    return Err(CliError::arguments("there is no current context: give a name"));
                };
                let flags = contexts.flags(&name)?.clone();
                let all = BTreeMap::from([(name, flags)]);
                return session.show(&ContextList(Contexts { all, current: contexts.current }));
            }
            Self::Add(ContextName { name }) => {
                let flags = flags_to_save(&session.explicit_flags)?;
                if name.is_empty() || flags.is_empty() {
                    let text = "context add needs a name and the flags to save, such as --endpoints";
                    return Err(CliError::arguments(text));
                }
                let done =
                    if contexts.all.insert(name.clone(), flags).is_some() { "replaced" } else { "added" };
                format!("Context {name} {done}")
            }
            Self::Use(ContextName { name }) => {
                contexts.flags(&name)?;
                contexts.current = Some(name.clone());
                format!("Context {name} is now the current one")
            }
            Self::Unuse => {
                contexts.current = None;
                "There is no current context now".to_owned()
            }
            Self::Remove(ContextName { name }) => {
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
            let whole = std::path::absolute(&value).map_err(|error| CliError::io(error.to_string()))?;
            value = whole.display().to_string();
        }
        flags.insert(flag.clone(), value);
    }
    Ok(flags)
}

/// The value of a flag for output, with secrets hidden.
fn redact<'a>(flag: &str, value: &'a str) -> &'a str {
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
            let flags = flags.iter().map(|(flag, value)| format!(" --{flag}={}", redact(flag, value)));
            let _ = writeln!(text, "{sign} {name} {}", flags.collect::<Vec<_>>().concat());
        }
        text.into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        let shown = |flags: &BTreeMap<String, String>| -> Map<String, Value> {
            flags.iter().map(|(flag, value)| (flag.clone(), redact(flag, value).into())).collect()
        };
        let all: Map<String, Value> =
            self.0.all.iter().map(|(name, flags)| (name.clone(), shown(flags).into())).collect();
        json!({"current": self.0.current, "contexts": all})
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        for (name, flags) in &self.0.all {
            fields.quoted("Name", name.as_bytes());
            fields.value("Current", self.0.current.as_ref() == Some(name));
            for (flag, value) in flags {
                fields.quoted(flag, redact(flag, value).as_bytes());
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
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("deep/contexts.json");
        let mut contexts = Contexts::read(&path).expect("a missing file is empty");
        assert_eq!(contexts, Contexts::default());
        let flags = [("endpoints", "a:1,b:2"), ("user", "ana:secret"), ("password", "secret")];
        let flags = flags.map(|(flag, value)| (flag.to_owned(), value.to_owned())).into();
        contexts.all.insert("prod".to_owned(), flags);
        contexts.current = Some("prod".to_owned());
        contexts.write(&path).expect("written");
        assert_eq!(Contexts::read(&path).expect("read"), contexts);
        let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(&path).expect("it exists"));
        assert_eq!(mode & 0o777, 0o600);
        let listed = ContextList(contexts);
        let output = Output::new("simple", false).expect("a form");
        let shown = String::from_utf8(listed.simple(output)).expect("text");
        assert_eq!(shown, "* prod  --endpoints=a:1,b:2 --password=*** --user=ana\n");
        assert!(!listed.json(output).to_string().contains("secret"));
    }

    #[test]
    fn edited_file_is_read_completely_or_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("contexts.json");
        let text = "\u{feff}{\"contexts\": {\"a\":\r\n{\"endpoints\": [\"a:1\", \"b:2\"], \"insecure-transport\": false}}}";
        for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            fs::write(&path, bytes).expect("written");
            let flags = &Contexts::read(&path).expect("read").all["a"];
            assert_eq!([&flags["endpoints"], &flags["insecure-transport"]], ["a:1,b:2", "false"]);
        }
        for wrong in [
            json!([]),
            json!({"contexts": []}),
            json!({"contexts": {"a": "a:1"}}),
            json!({"contexts": {"a": {"endpoints": {}}}}),
        ] {
            assert!(Contexts::parse(&wrong).is_err_and(|error| error.contains("must be")), "{wrong}");
        }
    }

    #[test]
    fn contexts_path_follows_environment() {
        let at = |variables: &[(&str, &str)]| {
            let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            path(&variables.collect()).map(|path| path.display().to_string())
        };
        assert_eq!(at(&[("HOME", "/h")]).as_deref(), Some("/h/.config/kvorumctl/contexts.json"));
        assert_eq!(
            at(&[("HOME", "/h"), ("XDG_CONFIG_HOME", "/x")]).as_deref(),
            Some("/x/kvorumctl/contexts.json")
        );
        assert_eq!(at(&[("KVORUMCTL_CONTEXTS", "/c")]).as_deref(), Some("/c"));
        assert_eq!(at(&[]), None);
    }
}
