//! Lets the keep-alive pings of HTTP/2 end a connection only when nothing moves.
//!
//! hyper closes a connection whose ping is not answered in time. On a slow link, the ping waits behind the data, although the
//! other side plainly takes that data. hyper gets its timer from us, so its deadlines are moved by each sign of progress.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

/// The timer for the HTTP/2 of one connection. Each of its waits begins anew when the connection makes progress.
#[derive(Clone, Debug)]
pub struct ProgressTimer(Arc<LastProgress>);

#[derive(Debug)]
struct LastProgress {
    opened: Instant,
    micros_after_opening: AtomicU64,
}

/// A socket that reports its progress to a [`ProgressTimer`].
#[derive(Debug)]
pub struct ProgressSocket<S> {
    socket: S,
    progress: Arc<LastProgress>,
    is_blocked: bool,
}

struct ProgressSleep {
    progress: Arc<LastProgress>,
    duration: Duration,
    sleep: Pin<Box<Sleep>>,
}

impl LastProgress {
    #[inline]
    fn record(&self) {
        self.micros_after_opening.store(self.opened.elapsed().as_micros() as u64, Ordering::Relaxed);
    }

    #[inline]
    fn time(&self) -> Instant {
        self.opened + Duration::from_micros(self.micros_after_opening.load(Ordering::Relaxed))
    }
}

impl<S> ProgressSocket<S> {
    /// Wraps `socket`, and returns the timer for its connection.
    pub fn new(socket: S) -> (Self, ProgressTimer) {
        let progress = Arc::new(LastProgress { opened: Instant::now(), micros_after_opening: 0.into() });
        (Self { socket, progress: Arc::clone(&progress), is_blocked: false }, ProgressTimer(progress))
    }

    /// The kernel also takes data for a dead peer. But once its buffer is full, only the peer can make room in it.
    fn record_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if std::mem::replace(&mut self.is_blocked, written.is_pending()) && written.is_ready() {
            self.progress.record();
        }
        written
    }
}

impl hyper::rt::Timer for ProgressTimer {
    #[inline]
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    #[inline]
    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(ProgressSleep {
            progress: Arc::clone(&self.0),
            duration: deadline.saturating_duration_since(self.now()),
            sleep: Box::pin(sleep_until(deadline.into())),
        })
    }

    #[inline]
    fn now(&self) -> std::time::Instant {
        Instant::now().into()
    }
}

impl hyper::rt::Sleep for ProgressSleep {}

impl Future for ProgressSleep {
    type Output = ();

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.sleep.as_mut().poll(context));
            let deadline = self.progress.time() + self.duration;
            if deadline <= self.sleep.deadline() {
                return Poll::Ready(());
            }
            self.sleep.as_mut().reset(deadline);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ProgressSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        if buffer.filled().len() > before {
            self.progress.record();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ProgressSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.record_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        chunks: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(context, chunks);
        self.record_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use hyper::rt::Timer as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
    use tokio::time::interval;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const BUFFER_BYTES: usize = 64;

    /// The seconds after which a wait of three ends, while `traffic` runs.
    async fn seconds_until_timeout(
        traffic: impl AsyncFnOnce(&mut ProgressSocket<DuplexStream>, &mut DuplexStream),
    ) -> u64 {
        let ((ours, mut peer), began) = (duplex(BUFFER_BYTES), Instant::now());
        let (mut socket, timer) = ProgressSocket::new(ours);
        let timeout = async {
            // Reason to sleep: this timer is what is tested, and the clock is simulated.
            timer.sleep(3 * SECOND).await;
            began.elapsed().as_secs()
        };
        tokio::join!(timeout, traffic(&mut socket, &mut peer)).0
    }

    /// Runs `step` at once, and then after each of ten seconds.
    async fn each_second(mut step: impl AsyncFnMut()) {
        let mut ticks = interval(SECOND);
        for _ in 0..=10 {
            ticks.tick().await;
            step().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_ends_after_the_last_byte_that_arrived() {
        let traffic = async |socket: &mut ProgressSocket<_>, peer: &mut DuplexStream| {
            each_second(async || {
                peer.write_u8(1).await.expect("it is open");
                socket.read_u8().await.expect("it was sent");
            })
            .await;
        };
        assert_eq!(seconds_until_timeout(traffic).await, 13);
    }

    #[tokio::test(start_paused = true)]
    async fn writes_are_no_progress_while_the_buffer_has_room() {
        let traffic = async |socket: &mut ProgressSocket<_>, _: &mut DuplexStream| {
            each_second(async || socket.write_u8(1).await.expect("it is open")).await;
        };
        assert_eq!(seconds_until_timeout(traffic).await, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn peer_that_makes_room_in_the_buffer_is_alive() {
        let traffic = async |socket: &mut ProgressSocket<_>, peer: &mut DuplexStream| {
            let reading = each_second(async || drop(peer.read_u8().await));
            tokio::join!(socket.write_all(&[0; BUFFER_BYTES + 11]), reading).0.expect("it is open");
        };
        assert_eq!(seconds_until_timeout(traffic).await, 13);
    }
}
