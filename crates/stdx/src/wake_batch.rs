//! Collects the tasks to wake after an event was delivered to many of them, grouped by thread. See [`LocalWaker`].
//!
//! INVARIANT: every added waker is called, at the latest when this is dropped.

use std::sync::Arc;
use std::task::Waker;

use crate::LocalWaker;

/// The maximum number of wakers to collect. With more, the first task would wait until the event was delivered to the
/// last.
const BATCH_MAX: usize = 64;

/// A collection of wakers; see the module documentation.
#[derive(Debug, Default)]
pub struct WakeBatch {
    // One for each thread with a local waker that has readers, so there are only a few.
    by_thread: Vec<(Arc<LocalWaker>, Vec<Waker>)>,
}

impl WakeBatch {
    /// Adds a waker, which is called at [`WakeBatch::flush`] at the latest. Without a local waker, it is called immediately.
    pub fn wake(&mut self, waker: Waker, local: Option<&Arc<LocalWaker>>) {
        let Some(local) = local else { return waker.wake() };
        let known = self.by_thread.iter().position(|(known, _)| Arc::ptr_eq(known, local));
        let at = known.unwrap_or_else(|| {
            self.by_thread.push((Arc::clone(local), Vec::new()));
            self.by_thread.len() - 1
        });
        if let Some((local, wakers)) = self.by_thread.get_mut(at) {
            wakers.push(waker);
            if wakers.len() >= BATCH_MAX {
                local.wake_all(wakers);
            }
        }
    }

    /// Calls all remaining wakers.
    pub fn flush(&mut self) {
        for (local, wakers) in &mut self.by_thread {
            if wakers.len() > 1 {
                local.wake_all(wakers);
            }
            // A single waker is faster to call directly.
            wakers.drain(..).for_each(Waker::wake);
        }
        // Threads may end, but the memory is kept as long as they live.
        self.by_thread.retain(|(local, _)| Arc::strong_count(local) > 1);
    }
}

impl Drop for WakeBatch {
    fn drop(&mut self) {
        self.flush();
    }
}
