//! `--config-file`: the YAML format of etcd, or TOML with the same keys.
//!
//! The keys are the names of flags. An unknown key is an error that suggests the nearest name; etcd ignores it.
//!
//! INVARIANT: a key in the file has the same effect as the flag, or none.

use serde_norway::Value;

use crate::quotes::quotes_hint;
use crate::settings::{Origin, Settings};
use crate::values::{check_flag_value, describe_kind, most_similar_name};
use crate::{Flag, Kind};

/// Maximum size of a configuration file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// What ends a line, and so a comment, in YAML 1.1.
const LINE_BREAKS: [char; 5] = ['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}'];

/// A key in the sample file of etcd 3.3.
const PEER_AUTH_OF_3_3: &str = "peer-client-cert-auth";

/// Keys inside blocks and their flags. Every other key is the name of its flag.
const BLOCKS: [(&str, &[(&str, &str)]); 4] = [
    (
        "client-transport-security",
        &[
            ("cert-file", "cert-file"),
            ("key-file", "key-file"),
            ("client-cert-file", "client-cert-file"),
            ("client-key-file", "client-key-file"),
            ("client-cert-auth", "client-cert-auth"),
            ("ca-file", "trusted-ca-file"),
            ("trusted-ca-file", "trusted-ca-file"),
            ("auto-tls", "auto-tls"),
            ("crl-file", "client-crl-file"),
            ("allowed-cn", "client-cert-allowed-cn"),
            ("allowed-cns", "client-cert-allowed-cn"),
            ("allowed-hostname", "client-cert-allowed-hostname"),
            ("allowed-hostnames", "client-cert-allowed-hostname"),
        ],
    ),
    (
        "peer-transport-security",
        &[
            ("cert-file", "peer-cert-file"),
            ("key-file", "peer-key-file"),
            ("client-cert-file", "peer-client-cert-file"),
            ("client-key-file", "peer-client-key-file"),
            ("client-cert-auth", "peer-client-cert-auth"),
            (PEER_AUTH_OF_3_3, "peer-client-cert-auth"),
            ("ca-file", "peer-trusted-ca-file"),
            ("trusted-ca-file", "peer-trusted-ca-file"),
            ("auto-tls", "peer-auto-tls"),
            ("crl-file", "peer-crl-file"),
            ("allowed-cn", "peer-cert-allowed-cn"),
            ("allowed-cns", "peer-cert-allowed-cn"),
            ("allowed-hostname", "peer-cert-allowed-hostname"),
            ("allowed-hostnames", "peer-cert-allowed-hostname"),
            ("skip-client-san-verification", "peer-skip-client-san-verification"),
        ],
    ),
    ("socket-options", &[("reuse-port", "socket-reuse-port"), ("reuse-address", "socket-reuse-address")]),
    (
        "discovery-config",
        &[
            ("discovery-endpoints", "discovery-endpoints"),
            ("token", "discovery-token"),
            ("client.endpoints", "discovery-endpoints"),
            ("client.request-timeout", "discovery-request-timeout"),
            ("client.dial-timeout", "discovery-dial-timeout"),
            ("client.keepalive-time", "discovery-keepalive-time"),
            ("client.keepalive-timeout", "discovery-keepalive-timeout"),
            ("client.secure.cert", "discovery-cert"),
            ("client.secure.key", "discovery-key"),
            ("client.secure.cacert", "discovery-cacert"),
            ("client.secure.insecure-transport", "discovery-insecure-transport"),
            ("client.secure.insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
            ("client.auth.username", "discovery-user"),
            ("client.auth.password", "discovery-password"),
        ],
    ),
];

/// Why a file was rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    /// The file cannot be read. The text is Go's.
    #[error("open {path}: {reason}")]
    Open {
        /// The path.
        path: String,
        /// The error of the operating system.
        reason: String,
    },
    /// Its path has quotes.
    #[error(transparent)]
    Quoted(#[from] stdx::QuotedPathError),
    /// The file is too large.
    #[error("{0} is larger than 1 MiB, too large for a configuration file")]
    TooLarge(String),
    /// The file is neither YAML nor TOML.
    #[error("cannot read {path} as {form}: {reason}")]
    Form {
        /// The path.
        path: String,
        /// YAML or TOML.
        form: &'static str,
        /// The error of the parser.
        reason: String,
    },
    /// An unknown key.
    #[error("unknown key {key:?} in {path}{hint}")]
    Unknown {
        /// The path.
        path: String,
        /// The key.
        key: String,
        /// `: did you mean ...?`, or empty.
        hint: String,
    },
    /// An invalid value.
    #[error("invalid value {value:?} for {key} in {path}: {reason}")]
    Value {
        /// The path.
        path: String,
        /// The key.
        key: String,
        /// The value.
        value: String,
        /// The reason.
        reason: String,
    },
}

impl Settings {
    /// Reads the file of `--config-file`, if there is one. Existing settings override its values, except for
    /// variables that would weaken its security or hide its data.
    pub fn read_file(&mut self) -> Result<(), FileError> {
        self.apply_file_text(self.file_text()?.as_deref())
    }

    /// Like [`Self::read_file`], with the text that [`Self::file_text`] has returned.
    pub fn apply_file_text(&mut self, text: Option<&str>) -> Result<(), FileError> {
        let path = self.value("config-file").to_owned();
        text.map_or(Ok(()), |text| self.apply_file(&path, text))?;
        super::defaults::unset_defaults(self);
        Ok(())
    }

    /// The content of `--config-file`, if that is set.
    pub fn file_text(&self) -> Result<Option<String>, FileError> {
        let path = self.value("config-file").to_owned();
        if path.is_empty() {
            return Ok(None);
        }
        stdx::check_unquoted_path(self.describe_source("config-file"), &path)?;
        let refused =
            |error: std::io::Error| FileError::Open { path: path.clone(), reason: go_error_text(&error) };
        let length = std::fs::metadata(&path).map_err(refused)?.len();
        if length > FILE_BYTES_MAX {
            return Err(FileError::TooLarge(path));
        }
        stdx::decode_text(&std::fs::read(&path).map_err(refused)?).map(Some).map_err(refused)
    }

    /// Like [`Self::read_file`], with the text of the file.
    pub fn apply_file(&mut self, path: &str, text: &str) -> Result<(), FileError> {
        let mut without_variables = self.without_env_vars();
        without_variables.apply_keys(path, text)?;
        self.apply_keys(path, text)?;
        self.drop_env_vars_overridden_by_file(&without_variables, path);
        Ok(())
    }

    fn apply_keys(&mut self, path: &str, text: &str) -> Result<(), FileError> {
        let Some(map) = parse_file(path, text)? else { return Ok(()) };
        for (key, value) in &map {
            let key = scalar_text(key).unwrap_or_default();
            let block = BLOCKS.iter().find(|(name, _)| *name == key);
            match (block, value) {
                (Some((name, keys)), Value::Mapping(inner)) => {
                    for (key, value) in flatten_yaml_mapping(inner) {
                        // etcd ignores this key, so it must not switch off what another one asks for.
                        if key == PEER_AUTH_OF_3_3 && *value == Value::Bool(false) {
                            continue;
                        }
                        let known = keys.iter().find(|(known, _)| *known == key).map(|(_, flag)| *flag);
                        let flag = known.or_else(|| {
                            (*name == "discovery-config")
                                .then(|| Flag::named(&key))
                                .flatten()
                                .map(|flag| flag.name)
                        });
                        let full = format!("{name}.{key}");
                        let flag = flag.and_then(Flag::named).ok_or_else(|| {
                            let near = most_similar_name(&key, keys.iter().map(|(known, _)| *known));
                            unknown_key_error(path, &full, near)
                        })?;
                        self.apply_value(path, &full, flag, value)?;
                    }
                }
                (Some(_), Value::Null) => {}
                // By convention, these only hold anchors.
                _ if key.starts_with("x-") || key.starts_with('.') => {}
                _ => {
                    let flag = Flag::named(&key).ok_or_else(|| {
                        let blocks = BLOCKS.iter().map(|(name, _)| *name);
                        unknown_key_error(
                            path,
                            &key,
                            most_similar_name(&key, Flag::all().map(|flag| flag.name).chain(blocks)),
                        )
                    })?;
                    self.apply_value(path, &key, flag, value)?;
                }
            }
        }
        Ok(())
    }

    fn apply_value(
        &mut self,
        path: &str,
        key: &str,
        flag: &'static Flag,
        value: &Value,
    ) -> Result<(), FileError> {
        let refused = |value: String, reason: String| {
            let value = if flag.is_secret() { "(not shown)".to_owned() } else { value };
            FileError::Value { path: path.to_owned(), key: key.to_owned(), value, reason }
        };
        let text = match (value, flag.kind) {
            // As in etcd, a key without a value has no effect.
            (Value::Null, _) => return Ok(()),
            // In Go, a duration without a unit is in nanoseconds.
            (Value::Number(_), Kind::Duration) => format!("{}ns", scalar_text(value).unwrap_or_default()),
            // YAML 1.1, which etcd reads, has more words for booleans.
            (Value::String(word), Kind::Bool) => match word.to_ascii_lowercase().as_str() {
                "y" | "yes" | "on" => "true".to_owned(),
                "n" | "no" | "off" => "false".to_owned(),
                _ => word.clone(),
            },
            (Value::Sequence(list), _) => {
                let words: Option<Vec<String>> = list.iter().map(scalar_text).collect();
                words
                    .ok_or_else(|| refused(format!("{value:?}"), "not a list of plain values".to_owned()))?
                    .join(",")
            }
            _ => scalar_text(value)
                .ok_or_else(|| refused(format!("{value:?}"), "not a single value".to_owned()))?,
        };
        if text.is_empty() {
            return Ok(());
        }
        check_flag_value(flag, &text).map_err(|reason| {
            refused(
                text.clone(),
                format!("{reason}; expected {}{}", describe_kind(flag.kind), quotes_hint(&text)),
            )
        })?;
        let origin = Origin::File { path: path.to_owned(), key: key.to_owned() };
        self.set(flag, text, origin);
        Ok(())
    }
}

/// Parses a file. `None` if it is empty.
fn parse_file(path: &str, text: &str) -> Result<Option<serde_norway::Mapping>, FileError> {
    let refused = |form, reason: String| {
        Err(FileError::Form { path: path.to_owned(), form, reason: reason.trim_end().replace('\n', " ") })
    };
    let is_named = |ending: &str| path.to_ascii_lowercase().ends_with(ending);
    let toml = || toml::from_str::<Value>(text);
    let yaml = parse_yaml(text);
    match yaml {
        _ if is_named(".toml") => match toml() {
            Ok(Value::Mapping(map)) => Ok(Some(map)),
            Ok(_) => Ok(None),
            Err(error) => refused("TOML", error.to_string()),
        },
        Ok(Value::Mapping(map)) => Ok(Some(map)),
        Ok(Value::Null) => Ok(None),
        // The file name does not identify the format.
        yaml => match (toml(), yaml) {
            (Ok(Value::Mapping(map)), _) => Ok(Some(map)),
            (_, Ok(_)) => refused("YAML", "it is not a mapping of keys to values".to_owned()),
            (_, Err(error)) => refused("YAML", error.to_string()),
        },
    }
}

/// Parses YAML as etcd does: with merge keys and a closing `---`, and of two equal keys the last one counts.
fn parse_yaml(text: &str) -> Result<Value, serde_norway::Error> {
    let is_filler =
        |line: &&str| matches!(line.split('#').next().map(str::trim_end), Some("" | "---" | "..."));
    let filler: usize = text.split_inclusive(LINE_BREAKS).rev().take_while(is_filler).map(str::len).sum();
    let mut value =
        serde_norway::to_value(serde_norway::from_str::<serde_json::Value>(&text[..text.len() - filler])?)?;
    value.apply_merge()?;
    Ok(value)
}

/// The values in a block, with the keys of nested blocks joined by dots.
fn flatten_yaml_mapping(block: &serde_norway::Mapping) -> Vec<(String, &Value)> {
    let mut found = Vec::new();
    for (key, value) in block {
        let key = scalar_text(key).unwrap_or_default();
        match value {
            Value::Mapping(inner) => found.extend(
                flatten_yaml_mapping(inner)
                    .into_iter()
                    .map(|(below, value)| (format!("{key}.{below}"), value)),
            ),
            _ => found.push((key, value)),
        }
    }
    found
}

/// A scalar value.
fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(yes) => Some(yes.to_string()),
        // Helm writes large integers with an exponent.
        Value::Number(number) => Some(
            number
                .as_f64()
                .filter(|_| number.is_f64())
                .map_or_else(|| number.to_string(), |number| number.to_string()),
        ),
        _ => None,
    }
}

fn unknown_key_error(path: &str, key: &str, near: Option<&str>) -> FileError {
    let hint = near.map_or_default(|near| format!(": did you mean {near:?}?"));
    FileError::Unknown { path: path.to_owned(), key: key.to_owned(), hint }
}

/// The error text that Go prints.
fn go_error_text(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        std::io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        _ => error.to_string(),
    }
}
