//! Bounds the unsent bytes in the sockets of all clients, because cgroup v2 charges them to the memory limit.
//!
//! While there are few sockets, each has a large buffer. With many, a socket writes only [`FREE_BYTES`] before it waits until the
//! kernel has sent them, unless it can borrow more from a common budget. That slows clients down, and ends none. A client is
//! closed only if the budget is used up, and it has taken nothing for a long time although data waits for it.
//!
//! INVARIANT: the unsent bytes are at most twice the budget, plus [`BLOCKED_BYTES`] for each socket.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use memory::MemoryLimit;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;
use telemetry::Counter;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

/// The kernel takes no more of a connection's data while this much is unsent. Its buffer grows to megabytes, behind which
/// a small response would wait, and in which the progress of a slow client would not show.
const UNSENT_BYTES_MAX: usize = 256 << 10;
/// It checks that only between segments of up to this size.
const SEGMENT_BYTES: usize = 64 << 10;
/// What any socket may write at once.
const FREE_BYTES: usize = 4 << 10;
/// What a blocked socket may hold besides its loan. The kernel calls it writable while less than half of its limit is unsent.
const BLOCKED_BYTES: usize = FREE_BYTES + FREE_BYTES / 2;
/// A blocked socket counts as stalled after this time,
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// or after this time if the budget is used three times over.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// What the sockets of a gateway share.
pub(crate) struct SendBudget {
    limit: MemoryLimit,
    sockets: AtomicUsize,
    used_bytes: AtomicUsize,
    stalled: Counter,
}

/// A client's socket, whose unsent bytes count against a [`SendBudget`].
pub(crate) struct BudgetedSocket {
    socket: TcpStream,
    budget: Arc<SendBudget>,
    /// Whether there were too many sockets for large buffers at its last write.
    is_metered: bool,
    /// What it has written since the kernel last had almost nothing left to send.
    unchecked_bytes: usize,
    /// Its part of the budget.
    charged_bytes: usize,
    /// What the layer above keeps for it while it is blocked.
    buffered_above: usize,
    /// Since when it is blocked, and the timer for the next check.
    blocked: Option<(Instant, Pin<Box<Sleep>>)>,
}

impl SendBudget {
    pub(crate) fn new(limit: MemoryLimit, stalled: Counter) -> Arc<Self> {
        Arc::new(Self { limit, sockets: AtomicUsize::new(0), used_bytes: AtomicUsize::new(0), stalled })
    }

    pub(crate) fn tls_buffer_bytes(&self) -> usize {
        self.limit.plan().tls_buffer
    }

    fn bytes(&self) -> usize {
        self.limit.plan().socket_buffers
    }
}

impl BudgetedSocket {
    pub(crate) fn new(socket: TcpStream, budget: Arc<SendBudget>, buffered_above: usize) -> Self {
        budget.sockets.fetch_add(1, Ordering::Relaxed);
        let mut new = Self {
            socket,
            budget,
            is_metered: false,
            unchecked_bytes: 0,
            charged_bytes: 0,
            buffered_above,
            blocked: None,
        };
        new.set_metered(false);
        new
    }

    fn set_metered(&mut self, is_metered: bool) {
        self.is_metered = is_metered;
        let bytes = if is_metered { FREE_BYTES } else { UNSENT_BYTES_MAX };
        // A system without this option only has longer queues.
        let _ = SockRef::from(&self.socket).set_tcp_notsent_lowat(bytes as u32);
    }

    fn charge(&mut self, bytes: usize) {
        self.charged_bytes += bytes;
        self.budget.used_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn release(&mut self) {
        if self.charged_bytes > 0 {
            self.budget.used_bytes.fetch_sub(self.charged_bytes, Ordering::Relaxed);
        }
        (self.charged_bytes, self.unchecked_bytes, self.blocked) = (0, 0, None);
    }

    /// The runtime remembers a socket as writable until a write fails, so this asks the kernel.
    fn check_drained(&self) -> io::Result<()> {
        match poll(&mut [PollFd::new(&self.socket, PollFlags::OUT)], Some(&Timespec::default())) {
            Ok(0) => Err(ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        }
    }

    /// Ready when the kernel has sent almost everything. Fails if the client has stalled, and others need its part.
    fn poll_drained(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.socket.poll_write_ready(cx)?.is_ready() {
            if self.socket.try_io(Interest::WRITABLE, || self.check_drained()).is_ok() {
                self.release();
                return Poll::Ready(Ok(()));
            }
        }
        if self.blocked.is_none() {
            self.charge(BLOCKED_BYTES + self.buffered_above);
        }
        let (since, timer) =
            self.blocked.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(CHECK_INTERVAL))));
        while timer.as_mut().poll(cx).is_ready() {
            let times_used = self.budget.used_bytes.load(Ordering::Relaxed) / self.budget.bytes().max(1);
            if times_used >= 3 || times_used >= 1 && since.elapsed() >= STALL_TIMEOUT {
                self.budget.stalled.increment(1);
                return Poll::Ready(Err(ErrorKind::TimedOut.into()));
            }
            timer.as_mut().reset(Instant::now() + CHECK_INTERVAL);
        }
        Poll::Pending
    }

    /// How many of `wanted` bytes may be written now.
    fn poll_allowance(&mut self, cx: &mut Context<'_>, wanted: usize) -> Poll<io::Result<usize>> {
        let sockets = self.budget.sockets.load(Ordering::Relaxed);
        let is_metered = sockets * (UNSENT_BYTES_MAX + SEGMENT_BYTES) > self.budget.bytes();
        if self.charged_bytes > 0
            || self.is_metered && self.unchecked_bytes > FREE_BYTES.saturating_sub(wanted)
        {
            ready!(self.poll_drained(cx))?;
        }
        if is_metered != self.is_metered {
            self.set_metered(is_metered);
        }
        if !is_metered || wanted <= FREE_BYTES {
            return Poll::Ready(Ok(wanted));
        }
        // A fraction, so that the first clients that stall leave some for the others.
        let loan = self.budget.bytes().saturating_sub(self.budget.used_bytes.load(Ordering::Relaxed)) / 32;
        Poll::Ready(Ok(wanted.min(FREE_BYTES + loan.min(SEGMENT_BYTES))))
    }

    /// Returns its part of the budget if it can, and otherwise wakes the connection when it can.
    fn settle(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.charged_bytes > 0 {
            let _: Poll<()> = self.poll_drained(cx)?;
        }
        Ok(())
    }
}

impl net::Socket for BudgetedSocket {
    fn as_tcp_stream(&self) -> Option<&TcpStream> {
        Some(&self.socket)
    }
}

impl AsyncRead for BudgetedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.settle(cx)?;
        Pin::new(&mut self.socket).poll_read(cx, buf)
    }
}

impl AsyncWrite for BudgetedSocket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let wanted = bufs.iter().map(|buf| buf.len()).sum();
        let mut allowed = ready!(self.poll_allowance(cx, wanted))?;
        let socket = Pin::new(&mut self.socket);
        let written = ready!(match bufs {
            [buf] => socket.poll_write(cx, &buf[..allowed]),
            _ if allowed == wanted => socket.poll_write_vectored(cx, bufs),
            _ => {
                let first = bufs.iter().map(|buf| {
                    let length = buf.len().min(allowed);
                    allowed -= length;
                    IoSlice::new(&buf[..length])
                });
                socket.poll_write_vectored(cx, &first.collect::<Vec<_>>())
            }
        })?;
        if self.is_metered {
            self.unchecked_bytes += written;
            if written > FREE_BYTES {
                self.charge(written - FREE_BYTES);
                self.settle(cx)?;
            }
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.settle(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.charged_bytes > 0 {
            ready!(self.poll_drained(cx))?;
        }
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

impl Drop for BudgetedSocket {
    fn drop(&mut self) {
        if self.budget.limit.bytes().is_some() && self.check_drained().is_err() {
            // It was not shut down in order. Without a reset, the kernel would keep its bytes for minutes.
            let _ = SockRef::from(&self.socket).set_linger(Some(Duration::ZERO));
        }
        self.release();
        self.budget.sockets.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    const PAYLOAD_BYTES: usize = 2 << 20;

    /// A client, and the task that sends it the payload.
    async fn connect(
        budget: &Arc<SendBudget>,
    ) -> io::Result<(std::net::TcpStream, tokio::task::JoinHandle<io::Result<()>>)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let client = std::net::TcpStream::connect(listener.local_addr()?)?;
        SockRef::from(&client).set_recv_buffer_size(128 << 10)?;
        let mut socket = BudgetedSocket::new(listener.accept().await?.0, Arc::clone(budget), 0);
        let sending = async move {
            socket.write_all(&vec![7; PAYLOAD_BYTES]).await?;
            socket.shutdown().await
        };
        Ok((client, tokio::spawn(sending)))
    }

    async fn receive_all(mut client: std::net::TcpStream) -> io::Result<usize> {
        tokio::task::spawn_blocking(move || client.read_to_end(&mut Vec::new())).await?
    }

    fn budget_of(bytes: u64) -> Arc<SendBudget> {
        SendBudget::new(MemoryLimit::new(bytes * 16), telemetry::Registry::new().counter("stalled", "", &[]))
    }

    #[tokio::test(start_paused = true)]
    async fn reader_is_closed_only_if_it_stalls_and_the_budget_is_used_up() -> io::Result<()> {
        for (bytes, pause, is_closed) in [(4096, 5, false), (4096, 60, true), (100_000, 60, false)] {
            let budget = budget_of(bytes);
            let (client, sending) = connect(&budget).await?;
            for _ in 0..pause * 100 {
                // Reason to sleep: the clock is simulated.
                sleep(Duration::from_millis(10)).await;
            }
            assert_eq!(receive_all(client).await.ok(), (!is_closed).then_some(PAYLOAD_BYTES));
            assert_eq!(sending.await?.is_err(), is_closed);
            assert_eq!(budget.used_bytes.load(Ordering::Relaxed), 0);
        }
        Ok(())
    }
}
