//! Reads passwords, without echo on a terminal, otherwise as a line from stdin.

use std::io::{self, IsTerminal as _};

use crate::error::CliError;
use crate::output::eprint_text;

/// Asks for a password with this prompt.
pub(crate) fn prompt(words: &str) -> Result<String, CliError> {
    let failed = |error: io::Error| CliError::bad_arguments(format!("failed to ask password: {error}"));
    if io::stdin().is_terminal() {
        return rpassword::prompt_password(words).map_err(failed);
    }
    eprint_text(words);
    read_line().map_err(failed)
}

/// Asks for a new password. On a terminal, where a typing error stays unseen, it must be typed twice.
pub(crate) fn prompt_new() -> Result<String, CliError> {
    let password = prompt("New password: ")?;
    if io::stdin().is_terminal() && prompt("Type the password again for confirmation: ")? != password {
        return Err(CliError::general("the two passwords differ; nothing was changed"));
    }
    Ok(password)
}

/// Refuses an empty password before it is sent, because etcd and earlier versions of Kvorum would set it.
pub(crate) fn require_non_empty(password: String) -> Result<String, CliError> {
    if password.is_empty() { Err(CliError::bad_arguments("empty password")) } else { Ok(password) }
}

/// Reads a line from stdin, without its newline. It may come from a file in UTF-8 or UTF-16.
pub(crate) fn read_line() -> io::Result<String> {
    let line = stdx::LineDecoder::default().read_line(&mut io::stdin().lock())?.unwrap_or_default();
    Ok(line.trim_end_matches('\n').to_owned())
}
