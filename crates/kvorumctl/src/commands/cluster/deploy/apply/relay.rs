//! The connection to `docker/cluster/relay.sh`, which has the user's ssh, Docker and terminal. It reads this program's standard
//! output, and writes its standard input. One request runs at a time, so that the prompts of ssh do not mix.

use std::io::{self, BufRead as _};

use crate::commands::support::confirm::is_yes;
use crate::error::{CliError, CliResult, exit};
use crate::output::print;

/// It begins each field of a request, and the last line of a reply.
const MARK: char = '\x1f';
/// Far more than a step prints. The rest of a longer reply is dropped.
const REPLY_BYTES_MAX: usize = 1 << 20;

pub(super) struct Reply {
    pub(super) status: u8,
    /// Standard output and standard error.
    pub(super) text: String,
}

impl Reply {
    /// The text, which explains the failure if there was one.
    pub(super) fn into_result(self) -> Result<String, String> {
        match self.status {
            0 => Ok(self.text),
            status if self.text.is_empty() => Err(format!("exit status {status}")),
            _ => Err(self.text),
        }
    }
}

pub(super) fn request(fields: &[&str]) -> Result<Reply, CliError> {
    if let Some(field) = fields.iter().find(|field| field.contains(['\n', MARK])) {
        return Err(CliError::bad_arguments(format!(
            "{field:?} has a line break or another control character"
        )));
    }
    let line: String = fields.iter().flat_map(|field| [MARK].into_iter().chain(field.chars())).collect();
    print((line + "\n").as_bytes())?;
    let mut text = String::new();
    for line in io::stdin().lock().split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        if let Some(status) = line.strip_prefix(MARK).and_then(|status| status.parse().ok()) {
            return Ok(Reply { status, text: text.trim().to_owned() });
        }
        if text.len() < REPLY_BYTES_MAX {
            text.extend(line.chars().filter(|char| !char.is_control() || *char == '\t').chain(['\n']));
        }
    }
    // The script was killed.
    Err(CliError::silent(exit::INTERRUPTED))
}

/// Shows lines to the operator.
pub(super) fn say(text: &str) -> CliResult {
    print((text.replace(|char: char| char.is_control() && char != '\n', " ") + "\n").as_bytes())
}

pub(super) fn confirm(question: &str) -> Result<bool, CliError> {
    let answer = request(&["ask", &format!("{} [y/N] ", question.replace(char::is_control, " "))])?.text;
    Ok(is_yes(&answer))
}

/// Returns when the script has shown all lines, so that an error on standard error comes after them. Fails if the script has ended.
pub(super) fn flush() -> CliResult {
    request(&["flush"]).map(drop)
}
