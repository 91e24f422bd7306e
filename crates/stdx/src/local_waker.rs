//! Wakes many tasks of a single-threaded runtime from another thread, at the cost of a single wakeup.
//!
//! Each wakeup of such a runtime from outside goes through a locked queue and writes to a file descriptor. A local waker takes
//! many wakers at once, calls only one of them from outside, and calls the others on the runtime's own thread, where
//! this is very cheap.
//!
//! INVARIANT: every waker passed to a local waker is called, at the latest when that is removed.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

thread_local! {
    static CURRENT: RefCell<Option<Arc<LocalWaker>>> = const { RefCell::new(None) };
}

/// Wakes many tasks on one thread; see the module documentation.
#[derive(Debug, Default)]
pub struct LocalWaker(Mutex<WakerQueue>);

#[derive(Debug, Default)]
struct WakerQueue {
    /// Limited by the number of tasks on the thread: a task registers a new waker only after it was woken.
    wakers: Vec<Waker>,
    task: Option<Waker>,
    is_removed: bool,
}

impl LocalWaker {
    /// The local waker of the current thread, if it has one.
    pub fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Installs a local waker on the current thread, which must also run the returned future. The future never completes;
    /// dropping it removes the local waker.
    pub fn install() -> impl Future<Output = ()> + use<> {
        let local = Arc::new(Self::default());
        CURRENT.set(Some(Arc::clone(&local)));
        let guard = UninstallGuard(local);
        let mut due = Vec::new();
        poll_fn(move |context| {
            let mut state = guard.0.lock();
            std::mem::swap(&mut state.wakers, &mut due);
            match &mut state.task {
                Some(task) => task.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }
            drop(state);
            due.drain(..).for_each(Waker::wake);
            Poll::Pending
        })
    }

    /// Calls all wakers on its thread, and leaves `wakers` empty. Can be called from any thread.
    pub fn wake_all(&self, wakers: &mut Vec<Waker>) {
        let mut state = self.lock();
        if state.is_removed {
            drop(state);
            return wakers.drain(..).for_each(Waker::wake);
        }
        let is_woken = !state.wakers.is_empty();
        state.wakers.append(wakers);
        let task = if is_woken { None } else { state.task.clone() };
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, WakerQueue> {
        // No code that holds the lock can panic in the middle of a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes the local waker when it is dropped.
struct UninstallGuard(Arc<LocalWaker>);

impl Drop for UninstallGuard {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_removed = true;
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        // The thread may have another local waker by now, or may be exiting.
        let _ = CURRENT.try_with(|current| {
            let mut current = current.borrow_mut();
            if current.as_ref().is_some_and(|current| Arc::ptr_eq(current, &self.0)) {
                *current = None;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake};

    use super::*;

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn wake_count(counter: &Arc<WakeCounter>) -> usize {
        counter.0.load(Ordering::Relaxed)
    }

    #[test]
    fn wake_all_needs_one_cross_thread_wakeup() {
        assert!(LocalWaker::current().is_none());
        let (runner, task) = (Arc::new(WakeCounter::default()), Arc::new(WakeCounter::default()));
        let waker = Waker::from(Arc::clone(&runner));
        let mut context = Context::from_waker(&waker);
        {
            let mut guard = pin!(LocalWaker::install());
            let local = LocalWaker::current().expect("it is installed");
            assert!(guard.as_mut().poll(&mut context).is_pending());
            let mut wakers = vec![Waker::from(Arc::clone(&task)); 3];
            local.wake_all(&mut wakers);
            local.wake_all(&mut vec![Waker::from(Arc::clone(&task))]);
            assert!(wakers.is_empty());
            assert_eq!((wake_count(&runner), wake_count(&task)), (1, 0));
            assert!(guard.as_mut().poll(&mut context).is_pending());
            assert_eq!((wake_count(&runner), wake_count(&task)), (1, 4));
            // After that, the next wakeup calls its task again.
            local.wake_all(&mut vec![Waker::from(Arc::clone(&task))]);
            assert_eq!((wake_count(&runner), wake_count(&task)), (2, 4));
        }
        // Dropping the local waker calls the remaining wakers.
        assert_eq!(wake_count(&task), 5);
        assert!(LocalWaker::current().is_none());
    }

    #[test]
    fn uninstalled_local_waker_wakes_tasks_directly() {
        let task = Arc::new(WakeCounter::default());
        let guard = LocalWaker::install();
        let local = LocalWaker::current().expect("it is installed");
        drop(guard);
        local.wake_all(&mut vec![Waker::from(Arc::clone(&task)); 2]);
        assert_eq!(wake_count(&task), 2);
    }

    #[test]
    fn wakers_queued_before_first_poll_are_woken() {
        let task = Arc::new(WakeCounter::default());
        let mut guard = pin!(LocalWaker::install());
        let local = LocalWaker::current().expect("it is installed");
        local.wake_all(&mut vec![Waker::from(Arc::clone(&task))]);
        assert!(guard.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(wake_count(&task), 1);
    }
}
