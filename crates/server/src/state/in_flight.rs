//! Counts the writes and the large reads in progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The counts of a member.
#[derive(Default)]
pub(crate) struct InFlightRequests {
    write_count: AtomicUsize,
    write_bytes: AtomicUsize,
    read_count: AtomicUsize,
}

/// A write, from its arrival to its outcome, also if its client no longer waits.
pub(crate) struct PendingWrite {
    in_flight: Arc<InFlightRequests>,
    bytes: usize,
    /// Its share of the scheduler's write queue, once it is admitted.
    pub(crate) permit: Option<admission::Permit>,
}

/// A read on a thread of its own.
pub(crate) struct RunningRead<'a>(&'a InFlightRequests);

impl InFlightRequests {
    pub(crate) fn start_write(self: &Arc<Self>, bytes: usize) -> PendingWrite {
        self.write_count.fetch_add(1, Ordering::Relaxed);
        self.write_bytes.fetch_add(bytes, Ordering::Relaxed);
        PendingWrite { in_flight: Arc::clone(self), bytes, permit: None }
    }

    pub(crate) fn start_read(&self) -> RunningRead<'_> {
        self.read_count.fetch_add(1, Ordering::Relaxed);
        RunningRead(self)
    }

    pub(crate) fn write_count(&self) -> usize {
        self.write_count.load(Ordering::Relaxed)
    }

    pub(crate) fn write_bytes(&self) -> usize {
        self.write_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn read_count(&self) -> usize {
        self.read_count.load(Ordering::Relaxed)
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        self.in_flight.write_count.fetch_sub(1, Ordering::Relaxed);
        self.in_flight.write_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Drop for RunningRead<'_> {
    fn drop(&mut self) {
        self.0.read_count.fetch_sub(1, Ordering::Relaxed);
    }
}
