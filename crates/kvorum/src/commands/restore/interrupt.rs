//! Lets a signal end the long steps of a restore in order, so that the staged files are removed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use restore::Progress;
use signal_hook::consts::{SIGINT, SIGTERM};

use super::CommandError;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether a signal has arrived.
pub(super) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    pub(super) fn listen() -> Self {
        let flag = Arc::default();
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&flag)).expect("these signals can have handlers");
        }
        Self(flag)
    }

    pub(super) fn check(&self) -> Result<(), CommandError> {
        if self.0.load(Ordering::Relaxed) { Err(CommandError::Stopped) } else { Ok(()) }
    }

    /// Runs a read that may never return. After a signal, its thread ends with the process.
    pub(super) fn wait_for<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, CommandError> {
        let (sender, result) = mpsc::sync_channel(1);
        std::thread::spawn(move || drop(sender.send(read())));
        loop {
            self.check()?;
            match result.recv_timeout(POLL_INTERVAL) {
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                result => return result.map_err(|_| CommandError::Stopped),
            }
        }
    }

    /// Runs `work` to its end, which a signal hastens. The bar is drawn only on a terminal.
    pub(super) fn with_progress_bar<T>(&self, work: impl FnOnce(&Progress) -> T) -> Result<T, CommandError> {
        let (progress, (working, ended)) = (&Progress::default(), mpsc::sync_channel::<()>(0));
        let style =
            ProgressStyle::with_template("{bar:40} {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left");
        let bar = ProgressBar::no_length().with_style(style.expect("the template is well-formed"));
        let result = std::thread::scope(|scope| {
            scope.spawn(move || {
                while ended.recv_timeout(POLL_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                    if self.check().is_err() {
                        progress.stop();
                    }
                    bar.set_length(progress.expected_bytes().max(progress.read_bytes()));
                    bar.set_position(progress.read_bytes());
                }
                bar.finish_and_clear();
            });
            let _working = working;
            work(progress)
        });
        self.check().map(|()| result)
    }
}
