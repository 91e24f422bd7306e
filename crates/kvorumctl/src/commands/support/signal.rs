//! Handling of SIGINT and SIGTERM, for commands that must clean up.

use tokio::signal::unix::{SignalKind, signal};

use crate::error::{CliError, CliResult};

/// The exit codes that shells use for SIGINT and SIGTERM.
const INTERRUPTED: u8 = 130;
const TERMINATED: u8 = 143;

/// Listens for the signals.
pub(crate) struct StopSignal {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl StopSignal {
    pub(crate) fn listen() -> Result<Self, CliError> {
        let failed = |error: std::io::Error| CliError::io(format!("cannot listen for signals: {error}"));
        let interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
        let terminate = signal(SignalKind::terminate()).map_err(failed)?;
        Ok(Self { interrupt, terminate })
    }

    /// Waits for a signal.
    pub(crate) async fn recv(&mut self) {
        self.recv_exit_code().await;
    }

    /// Waits for a signal and returns the exit code for it.
    pub(crate) async fn recv_exit_code(&mut self) -> u8 {
        tokio::select! {
            _ = self.interrupt.recv() => INTERRUPTED,
            _ = self.terminate.recv() => TERMINATED,
        }
    }

    /// Like [`run_until_signal`], for a command with several steps. A signal between two of them stops the second.
    pub(crate) async fn run<T>(
        &mut self,
        work: impl Future<Output = Result<T, CliError>>,
        on_signal: impl FnOnce() -> String,
    ) -> Result<T, CliError> {
        tokio::select! {
            done = work => done,
            status = self.recv_exit_code() => Err(CliError { status, text: None, details: vec![on_signal()] }),
        }
    }
}

/// Runs `work` until it completes or a signal arrives. In the latter case fails with the message `on_signal`.
pub(crate) async fn run_until_signal(
    work: impl Future<Output = CliResult>,
    on_signal: impl FnOnce() -> String,
) -> CliResult {
    StopSignal::listen()?.run(work, on_signal).await
}
