//! Reads passwords, without echo on a terminal, otherwise as a line from stdin.

use std::io::{self, BufRead as _, IsTerminal as _};

use crate::failure::Failure;
use crate::output::say_without_end;

/// Asks for a password with this prompt.
pub(crate) fn ask(words: &str) -> Result<String, Failure> {
    let failed = |error: io::Error| Failure::arguments(format!("failed to ask password: {error}"));
    if io::stdin().is_terminal() {
        return rpassword::prompt_password(words).map_err(failed);
    }
    say_without_end(words);
    line().map_err(failed)
}

/// Reads a line from stdin, without its newline.
pub(crate) fn line() -> io::Result<String> {
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
