//! Keeps a long transfer open while its data still arrives.
//!
//! The sender takes any bytes from the receiver as a sign of life, and asks for them with pings. But a ping waits behind the data in
//! the buffers of a TCP proxy, and HTTP/2 sends a window update only after half of the window. So a receiver that reads, and has not
//! written for a while, writes an empty frame of a type that every HTTP/2 endpoint ignores.
//!
//! INVARIANT: the frame is written only between those of HTTP/2, and only after data has arrived.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// A frame without payload on stream 0. Its type is not assigned, so it must be discarded (RFC 9113, section 5.5).
const PROGRESS_FRAME: &[u8] = &[0, 0, 0, 0xf0, 0, 0, 0, 0, 0];

/// The longest time for which a connection that reads stays silent. Until it is set, no frame is written.
pub(crate) type ProgressInterval = Arc<OnceLock<Duration>>;

/// The socket of an incoming HTTP/2 connection.
pub(crate) struct ProgressWriter<S> {
    socket: S,
    interval: ProgressInterval,
    /// When the last frame was complete. It is `None` from a write to its flush, because a frame may be unfinished.
    silent_since: Option<Instant>,
    /// The rest of a progress frame, which precedes anything else.
    unwritten: &'static [u8],
}

impl<S: AsyncWrite + Unpin> ProgressWriter<S> {
    pub(crate) fn new(socket: S, interval: ProgressInterval) -> Self {
        Self { socket, interval, silent_since: None, unwritten: &[] }
    }

    fn poll_write_progress(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            let written = ready!(Pin::new(&mut self.socket).poll_write(context, self.unwritten))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unwritten = &self.unwritten[written..];
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for ProgressWriter<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        if let (Some(interval), Some(since)) = (self.interval.get(), self.silent_since)
            && buffer.filled().len() > before
            && since.elapsed() >= *interval
        {
            // HTTP/2 flushes the connection when it has read all that is there.
            (self.unwritten, self.silent_since) = (PROGRESS_FRAME, None);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ProgressWriter<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_progress(context))?;
        self.silent_since = None;
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_progress(context))?;
        ready!(Pin::new(&mut self.socket).poll_flush(context))?;
        self.silent_since.get_or_insert_with(Instant::now);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

/// Suspends `TCP_USER_TIMEOUT` at the sender while the receiver shows signs of life. That limit also counts the time for which the
/// window is closed, and a proxy before a slow link closes it for long.
pub(crate) struct UserTimeout {
    tcp: socket2::Socket,
    peer_timeout: Duration,
    bytes_read: u64,
    silence: Duration,
    is_suspended: bool,
}

impl UserTimeout {
    pub(crate) fn new(tcp: socket2::Socket, peer_timeout: Duration) -> Self {
        Self { tcp, peer_timeout, bytes_read: 0, silence: Duration::ZERO, is_suspended: false }
    }

    /// To be called once in each `period`, with all bytes that were read so far.
    pub(crate) fn update(&mut self, bytes_read: u64, period: Duration) {
        self.silence = if bytes_read == self.bytes_read { self.silence + period } else { Duration::ZERO };
        self.bytes_read = bytes_read;
        // Progress frames come every half of the timeout. The kernel counts from the oldest unacknowledged byte, so it acts in time.
        let is_alive = self.silence < self.peer_timeout * 3 / 4;
        if is_alive != self.is_suspended
            && self.tcp.set_tcp_user_timeout((!is_alive).then_some(self.peer_timeout)).is_ok()
        {
            self.is_suspended = is_alive;
        }
    }
}
