//! A queue between threads: many threads add items, and one takes all of them at once.
//!
//! This creates batches without timers: everything that arrives while one batch is processed becomes the next one. The
//! queue itself is unbounded. The senders limit it, because each accepted request adds a limited number of items.

use std::time::{Duration, Instant};

use crate::sync::{Condvar, Mutex, Stopwatch};

/// The number of spin-loop hints between two checks of the queue, so that the checks do not slow down the senders.
const SPINS_PER_POLL: u32 = 64;

/// A queue from which all items are taken at once.
pub struct Mailbox<T> {
    state: Mutex<MailboxState<T>>,
    not_empty: Condvar,
}

struct MailboxState<T> {
    items: Vec<T>,
    closed: bool,
    // Whether the receiver is sleeping. Waking it costs a system call, so it is done only if necessary.
    asleep: bool,
}

/// The mailbox is closed: nobody will take any items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed;

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Mailbox<T> {
    /// Creates an empty mailbox.
    pub fn new() -> Self {
        Self {
            state: Mutex::new(MailboxState { items: Vec::new(), closed: false, asleep: false }),
            not_empty: Condvar::new(),
        }
    }

    /// Adds an item and wakes the receiver. If the mailbox is closed, the item is dropped.
    pub fn put(&self, item: T) -> Result<(), Closed> {
        self.push_no_wake(item)?;
        self.wake();
        Ok(())
    }

    /// Adds an item without waking the receiver: the caller ensures that it is taken. If closed, the item is dropped.
    pub fn push_no_wake(&self, item: T) -> Result<(), Closed> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(Closed);
        }
        state.items.push(item);
        Ok(())
    }

    /// Wakes the receiver if there are items.
    pub fn wake(&self) {
        let mut state = self.state.lock();
        if state.asleep && !state.items.is_empty() {
            state.asleep = false;
            drop(state);
            self.not_empty.notify_one();
        }
    }

    /// Waits until there are items, the mailbox is closed, or the deadline has passed. Returns `false` if the mailbox
    /// is closed and empty.
    pub fn wait(&self, deadline: Option<Instant>) -> bool {
        self.wait_then_access_state(deadline, |state| !state.closed || !state.items.is_empty())
    }

    /// Like [`Mailbox::wait`], and moves all items to `items`, which must be empty.
    pub fn take(&self, items: &mut Vec<T>, deadline: Option<Instant>) -> bool {
        self.wait_then_access_state(deadline, |state| {
            std::mem::swap(&mut state.items, items);
            !state.closed || !items.is_empty()
        })
    }

    /// Moves all items to `items`, which must be empty, without waiting. Returns whether there were any.
    pub fn try_take(&self, items: &mut Vec<T>) -> bool {
        std::mem::swap(&mut self.state.lock().items, items);
        !items.is_empty()
    }

    /// Moves all items to `items`, which must be empty, if `wants` returns true for them. Does not wait.
    pub fn take_if(&self, items: &mut Vec<T>, wants: impl FnOnce(&[T]) -> bool) -> bool {
        let mut state = self.state.lock();
        let takes = !state.items.is_empty() && wants(&state.items);
        if takes {
            std::mem::swap(&mut state.items, items);
        }
        takes
    }

    /// Polls for items for up to `span` without sleeping, and returns whether there are any. Waking a sleeping thread
    /// is slow, so polling pays off if an item is likely to arrive within that time.
    pub fn spin_wait(&self, span: Duration) -> bool {
        let began = Stopwatch::now();
        while self.is_empty() {
            if began.elapsed() >= span {
                return false;
            }
            for _ in 0..SPINS_PER_POLL {
                std::hint::spin_loop();
            }
        }
        true
    }

    fn wait_then_access_state<A>(
        &self,
        deadline: Option<Instant>,
        act: impl FnOnce(&mut MailboxState<T>) -> A,
    ) -> A {
        let mut state = self.state.lock();
        while state.items.is_empty() && !state.closed {
            state.asleep = true;
            let timed_out = match deadline {
                None => {
                    self.not_empty.wait(&mut state);
                    false
                }
                Some(deadline) => self.not_empty.wait_until(&mut state, deadline).timed_out(),
            };
            state.asleep = false;
            if timed_out {
                break;
            }
        }
        act(&mut state)
    }

    /// Stops accepting items. Items in the mailbox can still be taken.
    pub fn close(&self) {
        self.state.lock().closed = true;
        self.not_empty.notify_all();
    }

    /// Whether [`Mailbox::close`] was called.
    pub fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// Whether the mailbox is empty.
    pub fn is_empty(&self) -> bool {
        self.state.lock().items.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::thread;

    use super::*;

    #[test]
    fn take_returns_all_items_in_order() {
        let mailbox = Mailbox::new();
        for number in [1, 2, 4] {
            mailbox.put(number).expect("open");
        }
        let mut items = Vec::new();
        assert!(mailbox.take(&mut items, None));
        assert_eq!(items, [1, 2, 4]);
    }

    #[test]
    fn closed_mailbox_drains_then_ends() {
        let mailbox = Mailbox::new();
        mailbox.put(1).expect("open");
        mailbox.close();
        assert_eq!(mailbox.put(2), Err(Closed));
        let mut items = Vec::new();
        assert!(mailbox.take(&mut items, None));
        items.clear();
        assert!(!mailbox.take(&mut items, None));
    }

    #[test]
    fn put_wakes_sleeping_receiver() {
        let mailbox = Arc::new(Mailbox::new());
        let sleeper = thread::spawn({
            let mailbox = Arc::clone(&mailbox);
            move || {
                let mut all = Vec::new();
                let mut items = Vec::new();
                while mailbox.take(&mut items, None) {
                    all.append(&mut items);
                }
                all
            }
        });
        for number in 0..10_000 {
            mailbox.put(number).expect("open");
        }
        mailbox.close();
        assert_eq!(sleeper.join().expect("no panic"), (0..10_000).collect::<Vec<_>>());
    }
}
