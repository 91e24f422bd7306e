//! What all subcommands need of their process: arguments, output, signals and exit.

use std::error::Error;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use telemetry::{FATAL, LogSettings, flush_log, init_log};
use tokio::signal::unix::{Signal, SignalKind};
use tracing::{error, info};

/// The arguments and the environment of the process.
#[derive(Clone, Debug)]
pub struct Invocation {
    /// The name by which the program was called, without its directory.
    pub name: String,
    /// The arguments after the program name.
    pub arguments: Vec<String>,
    /// The environment variables.
    pub environment: Vec<(String, String)>,
}

/// Names of this program. Users of etcd's container image pass one of them as the first argument, because that image
/// has no entry point.
const SERVER_NAMES: [&str; 2] = ["etcd", "kvorum"];
/// Names of the command-line client, which is in the same directory.
pub(super) const CLIENT_NAMES: [&str; 3] = ["etcdctl", "etcdutl", "kvorumctl"];

impl Invocation {
    /// Removes the first argument if it is the name of a program, such as `etcd` or `/usr/local/bin/etcd`.
    pub(super) fn take_program_name(&mut self) -> Option<String> {
        // `--data-dir=/var/lib/etcd` ends like one, and must not be lost.
        let path = self.arguments.first().filter(|word| !word.starts_with('-'))?;
        let name = path.rsplit('/').next()?.to_owned();
        let is_one = SERVER_NAMES.contains(&name.as_str()) || CLIENT_NAMES.contains(&name.as_str());
        is_one.then(|| self.arguments.remove(0)).map(|_| name)
    }
}

/// Waits for SIGINT or SIGTERM, and returns its number.
pub(super) async fn wait_for_signal((interrupt, terminate): &mut (Signal, Signal)) -> i32 {
    let (kind, name) = tokio::select! {
        _ = interrupt.recv() => (SignalKind::interrupt(), "interrupt"),
        _ = terminate.recv() => (SignalKind::terminate(), "terminated"),
    };
    info!(signal = name, "received signal; shutting down");
    kind.as_raw_value()
}

/// Sets up the default log, for errors that occur before the configured one exists.
pub(super) fn log_to_stderr() {
    // This fails only if there is already a log, which is fine.
    drop(init_log(&LogSettings::default()));
}

/// Logs the fatal error. In a terminal, also prints it as plain text.
pub(super) fn log_fatal(what: &str, error: &dyn Error) -> ExitCode {
    error!(target: FATAL, error = %error, "{what}");
    flush_log();
    let mut stderr = std::io::stderr();
    if stderr.is_terminal() {
        write_ignoring_errors(&mut stderr, &format!("kvorum: {error}\n"));
    }
    ExitCode::FAILURE
}

/// Terminates the process by the signal, so that its parent sees the cause. Process 1 of a container cannot terminate
/// this way, and an instrumented build would not write its profile.
pub(super) fn exit_by_signal(signal: i32) -> ExitCode {
    flush_log();
    if std::process::id() != 1 && std::env::var_os("LLVM_PROFILE_FILE").is_none() {
        drop(signal_hook::low_level::emulate_default_handler(signal));
    }
    ExitCode::SUCCESS
}

/// Whether the operator answers yes on standard input.
pub(super) fn ask(question: &str) -> bool {
    write_ignoring_errors(&mut std::io::stdout(), &format!("\n{question} [yes/no] "));
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).is_ok()
        && ["yes", "y"].contains(&answer.trim().to_lowercase().as_str())
}

pub(super) fn print_stdout(text: &str) -> ExitCode {
    write_ignoring_errors(&mut std::io::stdout(), text);
    ExitCode::SUCCESS
}

pub(super) fn write_ignoring_errors(to: &mut impl Write, text: &str) {
    // This fails if the pipe is closed; then nobody reads the output.
    drop(to.write_all(text.as_bytes()).and_then(|()| to.flush()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_argument_is_removed_only_if_it_names_a_program() {
        for (first, taken) in [
            ("etcd", Some("etcd")),
            ("/usr/local/bin/etcdctl", Some("etcdctl")),
            ("--data-dir=/var/lib/etcd", None),
            ("health", None),
        ] {
            let arguments = vec![first.to_owned(), "--name=a".to_owned()];
            let mut invocation = Invocation { name: "kvorum".to_owned(), arguments, environment: Vec::new() };
            assert_eq!(invocation.take_program_name().as_deref(), taken);
            assert_eq!(invocation.arguments.len(), if taken.is_some() { 1 } else { 2 }, "{first}");
        }
    }
}
