//! Waiting for a condition instead of a fixed time.

use std::thread;
use std::time::{Duration, Instant};

/// How long a test waits for a condition before it fails.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The pause between two checks is a tenth of the time waited so far, within these limits. A check often makes a
/// connection or starts a program, and the other tests need the processor.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// Calls `poll` until it returns something; `None` if `timeout` runs out first.
pub fn until<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        if let Some(found) = poll() {
            return Some(found);
        }
        if began.elapsed() >= timeout {
            return None;
        }
        // Reason to sleep: another process is polled, and must not be starved by it.
        thread::sleep((began.elapsed() / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
    }
}
