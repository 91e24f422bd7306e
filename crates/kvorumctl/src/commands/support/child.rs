//! Runs a command of the user.

use std::ffi::{OsStr, OsString};
use std::io;
use std::process::{Command, ExitStatus, Stdio};

/// Runs a command with additional environment variables and without stdin, and waits for it.
pub(crate) async fn run_child_process(
    command: &[OsString],
    variables: &[(&str, String)],
) -> Result<ExitStatus, String> {
    let (program, arguments) = command.split_first().ok_or("no command is given")?;
    let mut child = Command::new(program);
    child.args(arguments).envs(variables.iter().map(|(name, value)| (*name, value)));
    child.stdin(Stdio::null());
    let waited = tokio::task::spawn_blocking(move || child.status()).await;
    waited.map_err(|error| error.to_string())?.map_err(|error| spawn_error_text(program, &error))
}

/// Why a program cannot be started, in the words of etcdctl.
pub(crate) fn spawn_error_text(program: &OsStr, error: &io::Error) -> String {
    let shown = program.to_string_lossy();
    match error.kind() {
        io::ErrorKind::NotFound if !shown.contains('/') => {
            format!("exec: {shown:?}: executable file not found in $PATH")
        }
        _ => format!("fork/exec {shown}: {error}"),
    }
}
