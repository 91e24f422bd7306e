//! Handling of SIGINT and SIGTERM, for commands that must clean up.

use tokio::signal::unix::{SignalKind, signal};

use crate::failure::{Done, Failure};

/// The exit codes that shells use for SIGINT and SIGTERM.
const INTERRUPTED: u8 = 130;
const TERMINATED: u8 = 143;

/// Listens for the signals.
pub(crate) struct Stop {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl Stop {
    pub(crate) fn listen() -> Result<Self, Failure> {
        let failed = |error: std::io::Error| Failure::io(format!("cannot listen for signals: {error}"));
        let interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
        let terminate = signal(SignalKind::terminate()).map_err(failed)?;
        Ok(Self { interrupt, terminate })
    }

    /// Waits for a signal.
    pub(crate) async fn heard(&mut self) {
        self.status().await;
    }

    /// Waits for a signal and returns the exit code for it.
    pub(crate) async fn status(&mut self) -> u8 {
        tokio::select! {
            _ = self.interrupt.recv() => INTERRUPTED,
            _ = self.terminate.recv() => TERMINATED,
        }
    }
}

/// Runs `work` until it completes or a signal arrives. In the latter case fails with the message `told`.
pub(crate) async fn unless_stopped(work: impl Future<Output = Done>, told: impl FnOnce() -> String) -> Done {
    let mut stop = Stop::listen()?;
    tokio::select! {
        done = work => done,
        status = stop.status() => Err(Failure { status, text: None, details: vec![told()] }),
    }
}
