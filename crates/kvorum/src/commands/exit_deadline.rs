//! Ends the process of a failed member whose threads do not stop, as on a disk that hangs. Its supervisor can then restart it.
//!
//! INVARIANT: only a failure starts the time, so a disk that is merely slow ends no member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use server::{Member, StopReason};

/// Longer than [`Member::keep_last_copy`] takes to decide, and than a stop waits for requests and for a backup.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Stays in force when it is dropped, because the exit itself waits for RocksDB's threads.
pub(super) struct ExitDeadline {
    is_canceled: Arc<AtomicBool>,
}

impl ExitDeadline {
    pub(super) fn after_failure_of(member: Arc<Member>) -> Self {
        let deadline = Self { is_canceled: Arc::default() };
        let is_canceled = Arc::clone(&deadline.is_canceled);
        tokio::spawn(async move {
            let StopReason::Failed(reason) = member.wait_stop_reason().await else { return };
            // The main thread may get stuck too. If no other can be started, only the ordinary stop is left.
            drop(thread::Builder::new().name("exit-deadline".to_owned()).spawn(move || {
                // Reason to sleep: this is the deadline.
                thread::sleep(STOP_TIMEOUT);
                if !is_canceled.load(Ordering::Relaxed) {
                    exit_at_once(&reason);
                }
            }));
        });
        deadline
    }

    /// For a member that stays, because it may have the last copy of its data.
    pub(super) fn cancel(self) {
        self.is_canceled.store(true, Ordering::Relaxed);
    }
}

/// For the data, this is the same as a crash.
fn exit_at_once(reason: &str) -> ! {
    tracing::error!(target: telemetry::FATAL, reason, "the failed member has not stopped in time, so it exits without waiting for its threads");
    telemetry::flush_log();
    // Unlike `std::process::exit`, this runs no destructor of RocksDB.
    signal_hook::low_level::exit(1)
}
