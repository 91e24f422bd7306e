//! What a connection may still do while clients use all free memory; see [`admission::ClientPool`].
//!
//! Probes, keep-alives, refreshes and deletions must go on. They are small and end by themselves, so all such requests share a reserve:
//! a few calls on each connection, and a few new connections.

use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use admission::{ClientPool, MemoryCharge};
use memory::MemoryPressure;
use tokio::sync::Semaphore;
use tokio::time::{Instant, Sleep, sleep, timeout};

use crate::limits::STEP_BYTES;

/// Estimates for the state of a connection, of a call, and of a watch.
pub(crate) const CONNECTION_BYTES: usize = 20 << 10;
pub(crate) const CALL_BYTES: usize = 6 << 10;
pub(crate) const WATCH_BYTES: usize = 256;
/// What a client sends is in memory about this often: as it arrived, decoded, and encoded for the log.
pub(crate) const REQUEST_COPIES: usize = 3;

/// See [`ReadMeter::poll_ready`].
const UNSTARTED_CALLS_MAX: usize = 256;

/// The calls of one connection, and the new connections, that may use the reserve.
pub(crate) const RESERVED_SLOTS: u32 = 64;
/// Such a connection has this long for its requests if others wait for its slot, and less if very many do.
const RESERVED_TIME: Duration = Duration::from_secs(1);

/// The slots for connections that arrive while the pool is used up.
pub(crate) struct ConnectionReserve {
    slots: Semaphore,
    waiting: AtomicU32,
}

impl ConnectionReserve {
    pub(crate) fn new() -> Self {
        Self { slots: Semaphore::new(RESERVED_SLOTS as usize), waiting: AtomicU32::new(0) }
    }

    /// Runs the connection that `serve` creates in a slot. Returns it if it may go on without one.
    pub(crate) async fn run<F: Future<Output = ()> + Unpin>(
        &self,
        pool: &ClientPool,
        serve: impl FnOnce() -> F,
    ) -> Option<F> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _slot = self.slots.acquire().await;
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        let (mut connection, since) = (serve(), Instant::now());
        while pool.pressure() >= MemoryPressure::Refuse {
            timeout(RESERVED_TIME / 20, &mut connection).await.err()?;
            if since.elapsed() * self.waiting.load(Ordering::Relaxed).div_ceil(RESERVED_SLOTS)
                >= RESERVED_TIME
            {
                return None;
            }
        }
        Some(connection)
    }
}

/// Counts what a socket reads, because hyper buffers heads and bodies before any request can be refused.
pub(crate) struct ReadMeter {
    charge: MemoryCharge,
    /// What was read since the last write, and the most that this has been. hyper's buffer keeps that size.
    pub(crate) unanswered_bytes: usize,
    buffer_bytes: usize,
    /// What was read since it last let other tasks run.
    burst_bytes: usize,
    pause: Option<Pin<Box<Sleep>>>,
}

impl ReadMeter {
    pub(crate) fn new(charge: MemoryCharge) -> Self {
        Self { charge, unanswered_bytes: 0, buffer_bytes: 0, burst_bytes: 0, pause: None }
    }

    /// Pending while connections are being closed. That frees their memory only when their tasks run.
    /// An HTTP/2 connection also lets the `unstarted` calls of its worker run first, if they are many.
    pub(crate) fn poll_ready(
        &mut self,
        cx: &mut Context<'_>,
        pool: &ClientPool,
        unstarted: Option<usize>,
    ) -> Poll<()> {
        while pool.pressure() == MemoryPressure::Close {
            ready!(
                self.pause
                    .get_or_insert_with(|| Box::pin(sleep(Duration::from_millis(20))))
                    .as_mut()
                    .poll(cx)
            );
            self.pause = None;
        }
        // h2 would otherwise open all streams that have arrived before the first is refused, and even a refusal needs memory.
        if pool.is_limited()
            && unstarted.is_some_and(|calls| calls > UNSTARTED_CALLS_MAX || self.burst_bytes >= STEP_BYTES)
        {
            self.burst_bytes = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    pub(crate) fn record_read(&mut self, bytes: usize, pool: &ClientPool) {
        // The buffers of a connection are allocated when it first sends something.
        pool.record_allocation(
            REQUEST_COPIES * bytes + if self.buffer_bytes == 0 { CONNECTION_BYTES } else { 0 },
        );
        self.burst_bytes += bytes;
        self.unanswered_bytes += bytes;
        self.buffer_bytes = self.buffer_bytes.max(self.unanswered_bytes.min(2 * STEP_BYTES));
        self.charge.resize(CONNECTION_BYTES + self.buffer_bytes);
    }
}
