//! Waiting for a condition instead of a fixed time.

use std::thread;
use std::time::{Duration, Instant};

/// How long a test waits for a condition before it fails.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// How often a condition is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Calls `poll` until it returns something; `None` if `timeout` runs out first.
pub fn until<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let end = Instant::now() + timeout;
    loop {
        if let Some(found) = poll() {
            return Some(found);
        }
        if Instant::now() >= end {
            return None;
        }
        // Reason to sleep: another process is polled, and must not be starved by it.
        thread::sleep(POLL_INTERVAL);
    }
}
