//! Reads passwords, without echo on a terminal, otherwise as a line from stdin, and hashes them.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _, Write as _};

use rustix::process::{Signal, getpid, kill_process};
use rustix::termios::{InputModes, LocalModes, SpecialCodeIndex};

use crate::error::CliError;
use crate::output::eprint_text;
use crate::terminal::TerminalGuard;

/// The file with the hash of root's password, for the members' `--initial-root-password-file`.
pub(crate) const PASSWORD_HASH_FILE: &str = "root-password.bcrypt";
/// The default of `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;
const CTRL_C: u8 = 3;
/// The longest line that a terminal of Linux passes on.
const LINE_BYTES_MAX: usize = 4096;

/// The content of [`PASSWORD_HASH_FILE`].
pub(crate) fn hash_line(password: &str) -> bcrypt::BcryptResult<String> {
    Ok(bcrypt::hash(password, BCRYPT_COST)? + "\n")
}

/// Asks for a password with this prompt.
pub(crate) fn prompt(words: &str) -> Result<String, CliError> {
    let failed = |error: io::Error| CliError::bad_arguments(format!("failed to ask password: {error}"));
    if io::stdin().is_terminal() {
        return read_without_echo(words).map_err(failed);
    }
    eprint_text(words);
    read_line().map_err(failed)
}

/// The terminal edits the line. `rpassword` is not used: it edits the line itself, and drops tabs.
fn read_without_echo(words: &str) -> io::Result<String> {
    let terminal = File::options().read(true).write(true).open("/dev/tty")?;
    let guard = TerminalGuard::change(&terminal, |settings| {
        // A signal would leave the echo off. So Ctrl-C ends the line, and the signal is sent afterwards.
        settings.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
        settings.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
        settings.local_modes |= LocalModes::ICANON;
        settings.input_modes |= InputModes::ICRNL | InputModes::IUTF8;
    })?;
    (&terminal).write_all(words.as_bytes())?;
    let mut line = [0; LINE_BYTES_MAX];
    let length = (&terminal).read(&mut line)?;
    drop(guard);
    writeln!(&terminal)?;
    match &line[..length] {
        [password @ .., b'\n'] => String::from_utf8(password.to_vec()).map_err(io::Error::other),
        [.., CTRL_C] => {
            kill_process(getpid(), Signal::INT)?;
            Err(io::ErrorKind::Interrupted.into())
        }
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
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
