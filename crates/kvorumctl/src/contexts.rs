//! The file of contexts: `contexts.json` in `$XDG_CONFIG_HOME/kvorumctl` or `~/.config/kvorumctl`, or the path in
//! `KVORUMCTL_CONTEXTS`.
//!
//! INVARIANT: only the owner can read the file.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};
use tempfile::NamedTempFile;

use crate::error::{CliError, CliResult};

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contexts {
    pub(crate) current: Option<String>,
    pub(crate) all: BTreeMap<String, BTreeMap<String, String>>,
}

/// The path of the file.
pub(crate) fn contexts_file_path(environment: &BTreeMap<String, String>) -> Option<PathBuf> {
    let variable = |name: &str| environment.get(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    variable("KVORUMCTL_CONTEXTS").or_else(|| {
        let dir = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")))?;
        Some(dir.join("kvorumctl/contexts.json"))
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
                let text = flag_value_from_json(&value, &format!("{flag:?} of the context {name:?}"))?;
                texts.extend(text.map(|text| (flag, text)));
            }
            all.insert(name, texts);
        }
        Ok(Self { current: flag_value_from_json(&file["current"], "\"current\"")?, all })
    }

    /// Replaces the file atomically.
    pub(crate) fn write(&self, path: &Path) -> CliResult {
        let failed = |error: std::io::Error| CliError::io(format!("{}: {error}", path.display()));
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
        let value = json!({"current": self.current, "contexts": self.all});
        // Created with mode 0600.
        let mut file = NamedTempFile::with_prefix_in(".contexts-", dir).map_err(failed)?;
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
            CliError { details, ..CliError::bad_arguments(format!("there is no context {name:?}")) }
        })
    }
}

/// A value as it would be given on the command line; `None` for null.
fn flag_value_from_json(value: &Value, what: &str) -> Result<Option<String>, String> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hand_edited_contexts_file_is_read_fully_or_refused() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("contexts.json");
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
            contexts_file_path(&variables.collect()).map(|path| path.display().to_string())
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
