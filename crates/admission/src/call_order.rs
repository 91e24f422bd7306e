//! The order of the calls on one connection, and which of its ordered streams have not asked for their memory yet.
//!
//! Their requests can arrive in any order. If they entered a full queue in that order, each could pass the connection's
//! share as the oldest so far, until the queue had no room for the first one.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Poll, Waker};

use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct CallOrder {
    next: AtomicU64,
    /// The streams that have not asked yet, and their tasks if they wait for earlier ones.
    expected: Mutex<BTreeMap<u64, Option<Waker>>>,
}

impl CallOrder {
    /// The position of a new call.
    pub(crate) fn next_position(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn expect(&self, position: u64) {
        self.expected.lock().insert(position, None);
    }

    /// Waits until no earlier stream is expected.
    pub(crate) async fn wait_for_earlier(&self, position: u64) {
        poll_fn(|context| {
            let mut expected = self.expected.lock();
            if expected.keys().next().is_none_or(|first| *first >= position) {
                return Poll::Ready(());
            }
            expected.insert(position, Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }

    /// The stream has asked, or has ended.
    pub(crate) fn remove(&self, position: u64) {
        let mut expected = self.expected.lock();
        expected.remove(&position);
        let next = expected.values_mut().next().and_then(Option::take);
        drop(expected);
        next.into_iter().for_each(Waker::wake);
    }
}
