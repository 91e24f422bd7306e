//! Settings that arrive with their quotes, because `docker run --env-file` and lists in Compose do not remove them as a shell does.
//!
//! A path that begins with a quote is relative, so it leads into the working directory, and not into the volume that was meant.

use std::fmt;
use std::path::{Path, absolute};

use crate::shell_quote;

/// Opening and closing quotes, with those of word processors.
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// What `value` would be without its quotes. `None` unless it begins with one.
pub fn strip_quotes(value: &str) -> Option<String> {
    let value = value.trim().trim_start_matches('\\');
    let (rest, close) = QUOTES.iter().find_map(|(open, close)| Some((value.strip_prefix(*open)?, *close)))?;
    let (inside, after) = rest.split_once(close).unwrap_or((rest, ""));
    // Anything else after the quotes is a comment.
    let below = if after.starts_with('/') { after } else { "" };
    Some(format!("{}{below}", inside.trim_end_matches('\\')))
}

/// A path that begins with a quote.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the path {path} of {setting} includes its quotes, and so leads into the working directory; remove the quotes{advice}"
)]
pub struct QuotedPathError {
    setting: String,
    path: String,
    advice: String,
}

/// Refuses a path that begins with a quote, and says where its files are, if it was used before. `setting` names its source.
pub fn check_unquoted_path(setting: impl fmt::Display, path: &str) -> Result<(), QuotedPathError> {
    let Some(meant) = strip_quotes(path) else { return Ok(()) };
    let found = absolute(path).unwrap_or_else(|_| path.into());
    let advice = describe_move(&found, meant.as_ref()).unwrap_or_default();
    Err(QuotedPathError { setting: setting.to_string(), path: path.to_owned(), advice })
}

/// How to move what is at `found` to `meant`, without replacing anything. `None` if there is nothing.
fn describe_move(found: &Path, meant: &Path) -> Option<String> {
    let has_data = |path: &Path| {
        let has_entries =
            |entries: std::fs::ReadDir| entries.flatten().any(|it| it.file_name() != "lost+found");
        path.read_dir().map_or_else(|_| path.exists(), has_entries)
    };
    if !has_data(found) {
        return None;
    }
    let (from, to) = (shell_quote(found), shell_quote(meant));
    let command = match () {
        () if meant.as_os_str().is_empty() => format!("mv -i {from} NEW-PATH"),
        () if found.is_dir() => format!("mkdir -p -m 700 {to} && mv -i {from}/* {to}/"),
        () => format!("mv -i {from} {to}"),
    };
    let both = if has_data(meant) {
        format!(" {to} has data too, so first choose which to keep, and move the other aside.")
    } else {
        String::new()
    };
    Some(format!(
        ". There is data at {from} already.{both} Stop what uses it, and move it with `{command}`. \
         From a container, copy it with `docker cp` before you remove that container"
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_leading_quote_counts() {
        for value in ["\"/a b\"", "'/a b'", "“/a b”", " \"/a b\"\r", "\"/a b\" # c", "\\\"/a b\\\"", "'/a b"]
        {
            assert_eq!(strip_quotes(value).as_deref(), Some("/a b"), "{value}");
        }
        assert_eq!(strip_quotes("\"/it's\"/data").as_deref(), Some("/it's/data"));
        for value in ["", "/it's", "./\"a\"", "{\"maxsize\": 1}"] {
            assert_eq!(strip_quotes(value), None, "{value}");
        }
    }

    #[test]
    fn advice_names_the_data_on_both_sides() {
        let dir = tempfile::tempdir().expect("a directory");
        let (found, meant) = (dir.path().join("found"), dir.path().join("meant"));
        fs::create_dir(&found).expect("created");
        assert_eq!(describe_move(&found, &meant), None);
        fs::create_dir(found.join("member")).expect("created");
        for (entry, is_data) in [("lost+found", false), ("member", true)] {
            fs::create_dir_all(meant.join(entry)).expect("created");
            let advice = describe_move(&found, &meant).expect("there is data");
            assert_eq!(advice.contains("has data too"), is_data, "{advice}");
        }
    }
}
