//! Tells the background threads of a member to end.

use std::time::Instant;

use parking_lot::{Condvar, Mutex};

/// A flag that is set once, and that threads can wait for.
#[derive(Default)]
pub(crate) struct StopSignal {
    is_stopped: Mutex<bool>,
    changed: Condvar,
}

impl StopSignal {
    pub(crate) fn stop(&self) {
        *self.is_stopped.lock() = true;
        self.changed.notify_all();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.is_stopped.lock()
    }

    /// Returns `true` at the deadline, or `false` as soon as the member stops.
    pub(crate) fn sleep_until(&self, deadline: Instant) -> bool {
        let mut is_stopped = self.is_stopped.lock();
        self.changed.wait_while_until(&mut is_stopped, |is_stopped| !*is_stopped, deadline);
        !*is_stopped
    }
}
