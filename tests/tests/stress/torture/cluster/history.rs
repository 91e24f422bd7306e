//! The recorded operations of the clients with their results and times, as input for the check.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OpKind {
    /// Write a unique value.
    Put(String),
    /// Linearizable read.
    Get,
    /// Write the value if the key was last written at this revision (0 if it must not exist), otherwise read it.
    Swap(i64, String),
    /// Delete the key.
    Delete,
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write was executed at this revision.
    Written(i64),
    /// The revision of the read, and the value with the revision at which it was written, or `None`.
    Read(i64, Option<(String, i64)>),
    /// Unknown: a write may have been executed, may be executed later, or never.
    Unknown,
}

/// An operation of a client.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    #[expect(dead_code, reason = "the client is printed when a violation is found")]
    pub(crate) client: usize,
    pub(crate) key: usize,
    pub(crate) kind: OpKind,
    pub(crate) outcome: Outcome,
    /// Time since the start of the history.
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
}

/// All operations so far.
#[derive(Debug)]
pub(crate) struct History {
    start: Instant,
    operations: Mutex<Vec<Operation>>,
    acknowledged_count: AtomicU64,
}

impl History {
    /// An empty history that starts now.
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), operations: Mutex::default(), acknowledged_count: AtomicU64::new(0) }
    }

    /// The time since the start.
    pub(crate) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Adds an operation that has just ended.
    pub(crate) fn add(&self, operation: Operation) {
        if operation.outcome != Outcome::Unknown {
            self.acknowledged_count.fetch_add(1, Ordering::Relaxed);
        }
        self.add_without_counting_progress(operation);
    }

    /// Adds an operation that is checked, but does not count as progress of the run.
    pub(crate) fn add_without_counting_progress(&self, operation: Operation) {
        self.operations.lock().expect("nobody panics while holding it").push(operation);
    }

    /// The number of operations with a known result.
    pub(crate) fn acknowledged_count(&self) -> u64 {
        self.acknowledged_count.load(Ordering::Relaxed)
    }

    /// Drops all but the first operations, as a restore does. They still count as progress.
    pub(crate) fn truncate(&self, length: usize) {
        self.operations.lock().expect("nobody panics while holding it").truncate(length);
    }

    /// A copy of all operations.
    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.operations.lock().expect("nobody panics while holding it").clone()
    }
}
