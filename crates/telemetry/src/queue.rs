//! A queue between the threads that log and one output, which may block for ever.
//!
//! INVARIANT: adding a line never waits for the output. What does not fit is dropped and counted.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

/// The maximum size of the waiting lines. With a full pipe, they still fit into one of the largest size.
const QUEUE_BYTES_MAX: usize = 512 << 10;

/// Lines that an output of this process did not get.
pub(crate) static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// The lines for one output.
#[derive(Default)]
pub(crate) struct LogLineQueue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    lines: VecDeque<Vec<u8>>,
    /// Includes the line that is being written.
    bytes: usize,
    /// Dropped since the queue was last empty.
    dropped: u64,
}

impl LogLineQueue {
    /// Starts a thread that passes the lines to `write`, for the rest of the process.
    pub(crate) fn start(write: impl Fn(&[u8]) + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let own = Arc::clone(&queue);
        std::thread::Builder::new().name("logger".to_owned()).spawn(move || own.run(write))?;
        Ok(queue)
    }

    /// Adds a line. A fatal one is added even if the queue is full.
    pub(crate) fn push(&self, line: &[u8], is_fatal: bool) {
        let mut state = self.state.lock();
        if state.bytes >= QUEUE_BYTES_MAX && !is_fatal {
            state.dropped += 1;
            DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line.to_vec());
        self.changed.notify_all();
    }

    /// Waits until all lines are written. Returns `false` at the deadline.
    pub(crate) fn flush(&self, deadline: Instant) -> bool {
        let mut state = self.state.lock();
        !self.changed.wait_while_until(&mut state, |state| state.bytes > 0, deadline).timed_out()
    }

    fn run(&self, write: impl Fn(&[u8])) {
        loop {
            let mut state = self.state.lock();
            self.changed.wait_while(&mut state, |state| state.lines.is_empty());
            let line = state.lines.pop_front().unwrap_or_default();
            let dropped = if state.lines.is_empty() { std::mem::take(&mut state.dropped) } else { 0 };
            drop(state);
            write(&line);
            if dropped > 0 {
                tracing::warn!(
                    lines = dropped,
                    "dropped log lines because an output did not accept them in time"
                );
            }
            self.state.lock().bytes -= line.len();
            self.changed.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn blocked_output_drops_lines_but_not_fatal_one() {
        let (written, output) = mpsc::sync_channel(0);
        let queue = LogLineQueue::start(move |line| written.send(line[0]).expect("read")).expect("a thread");
        for number in 0..10 {
            queue.push(&vec![number; QUEUE_BYTES_MAX / 4], false);
        }
        queue.push(&[99], true);
        assert_eq!(queue.state.lock().dropped, 6);
        assert!(!queue.flush(Instant::now()));
        assert_eq!(output.iter().take(5).collect::<Vec<_>>(), [0, 1, 2, 3, 99]);
        assert!(queue.flush(Instant::now() + Duration::from_mins(1)));
    }
}
