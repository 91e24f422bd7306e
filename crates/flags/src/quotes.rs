//! What happens to a value that arrives with its quotes, as from `docker run --env-file`.
//!
//! A path is refused, because it would lead elsewhere. Other text keeps its quotes, as in etcd, and gets a warning: ids and
//! directories may have been derived from it. If such a value is refused for another reason, the error names the quotes.

use std::fmt;

use stdx::{check_unquoted_path, strip_quotes};

use crate::settings::{Origin, Settings};
use crate::{Effect, Flag, Kind};

/// The warning for a quoted text. It never shows the value, which may be secret.
#[derive(Debug, thiserror::Error)]
#[error("the value of {0} includes its quotes, which count as a part of it")]
pub struct QuotedValue(pub String);

/// What to append to the refusal of `value`.
pub fn quotes_hint(value: &str) -> &'static str {
    if strip_quotes(value).is_some() { "; the value includes its quotes, so remove them" } else { "" }
}

/// Refuses quoted paths in the value of a flag. `setting` names its source.
pub fn check_paths(flag: &Flag, setting: &str, value: &str) -> Result<(), String> {
    let items = value.split(',');
    let paths: Vec<&str> = match flag.kind {
        Kind::Path => vec![value],
        Kind::Paths => items.collect(),
        _ if flag.name == "auth-token" => {
            items.filter_map(|option| Some(option.split_once("-key=")?.1)).collect()
        }
        _ => Vec::new(),
    };
    paths
        .into_iter()
        .try_for_each(|path| check_unquoted_path(setting, path))
        .map_err(|error| error.to_string())
}

/// The text of `error`, and the quoted values that may have caused it.
pub fn with_quoted_values(error: impl fmt::Display, quoted: &[QuotedValue]) -> String {
    quoted.iter().fold(error.to_string(), |text, value| format!("{text}; {value}"))
}

/// Refuses quoted paths in the variables that give access to a bucket.
pub fn check_bucket_variables(environment: &[(String, String)]) -> Result<(), stdx::QuotedPathError> {
    const NAMES: [&str; 3] =
        ["AWS_CA_BUNDLE", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"];
    let mut paths = environment.iter().filter(|(name, _)| NAMES.contains(&name.as_str()));
    paths.try_for_each(|(name, path)| check_unquoted_path(name, path))
}

impl Settings {
    /// Refuses the quoted paths that are in effect. It names all, so that their data is moved in one go.
    pub fn check_paths(&self) -> Result<(), String> {
        let check =
            |flag: &Flag| check_paths(flag, &self.describe_source(flag.name), self.value(flag.name)).err();
        let errors: Vec<String> = honoured_flags().filter_map(check).collect();
        if errors.is_empty() { Ok(()) } else { Err(errors.join(". Also, ")) }
    }

    /// The quoted texts that are in effect.
    pub fn quoted_values(&self) -> Vec<QuotedValue> {
        let is_quoted =
            |flag: &&Flag| flag.kind == Kind::Text && strip_quotes(self.value(flag.name)).is_some();
        honoured_flags().filter(is_quoted).map(|flag| QuotedValue(self.describe_source(flag.name))).collect()
    }

    pub(super) fn describe_source(&self, flag: &str) -> String {
        match self.origin(flag) {
            Origin::Package(variable) | Origin::Variable(variable) => variable.clone(),
            Origin::File { path, key } => format!("{key} in {path}"),
            Origin::Default | Origin::Flag => format!("--{flag}"),
        }
    }
}

fn honoured_flags() -> impl Iterator<Item = &'static Flag> {
    Flag::all().filter(|flag| flag.effect == Effect::Honoured)
}
