//! At a stop, closes a connection only when its last response can no longer be lost.
//!
//! A response that was written is not safe yet. If the client sends anything to the closed socket, the kernel resets the connection
//! and discards the rest. And the end of a container takes the kernel's buffers with it. So the close waits for the acknowledgments.
//!
//! That is enough for HTTP/1, whose clients are silent while they read. One of HTTP/2 sends window updates and pings, and gives its
//! connection up if one of them fails. So the close also waits for that client to close its side, as it does after its last response.
//!
//! INVARIANT: a connection with nothing on its way is closed at once. The caller limits the time of the others.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use crate::send_queue::poll_acknowledged;
use crate::socket::Socket;

/// The slowest link that is tested has 512 kbit/s.
const SLOWEST_BYTES_PER_SECOND: u64 = 64_000;
/// An idle HTTP/2 connection writes less than this at a stop: a ping, and GOAWAY before and after it. The answer to that ping
/// shows that the client has read everything before it.
const IDLE_STOP_BYTES_MAX: usize = 64;
/// The time that a client gets to read what has arrived.
const READING_TIME: Duration = Duration::from_millis(250);
/// How HTTP/2 begins, and no method of HTTP/1.
const HTTP2_START: &[u8] = b"PRI ";

/// The longest time for which so many bytes are taken to be on their way, where that cannot be seen.
pub fn time_on_slowest_link(bytes: usize) -> Duration {
    Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / SLOWEST_BYTES_PER_SECOND)
}

/// A client's connection, whose shutdown lingers once the server is stopping.
pub struct LingeringSocket<S, F> {
    socket: S,
    is_stopping: F,
    /// `None` until the client has sent something.
    is_http2: Option<bool>,
    bytes_since_stop: usize,
    close: CloseStep,
}

enum CloseStep {
    Acknowledgments,
    Shutdown,
    /// With the time after which the client is no longer waited for.
    ClientClose(Pin<Box<Sleep>>),
}

impl<S: Socket, F: Fn() -> bool> LingeringSocket<S, F> {
    /// Wraps a connection from which nothing was read yet.
    pub fn new(socket: S, is_stopping: F) -> Self {
        Self { socket, is_stopping, is_http2: None, bytes_since_stop: 0, close: CloseStep::Acknowledgments }
    }

    fn count_written(&mut self, bytes: usize) -> Poll<io::Result<usize>> {
        if (self.is_stopping)() {
            self.bytes_since_stop += bytes;
        }
        Poll::Ready(Ok(bytes))
    }

    /// A TCP proxy acknowledges data long before its client has it, so the time depends on the amount.
    fn client_close_timeout(&self) -> Duration {
        if self.is_http2 == Some(true) && self.bytes_since_stop > IDLE_STOP_BYTES_MAX {
            READING_TIME + time_on_slowest_link(self.bytes_since_stop)
        } else {
            Duration::ZERO
        }
    }
}

/// Discards what arrives until the client closes its side, or `timeout` ends. Unread bytes would turn the close into a reset.
fn poll_client_close(
    socket: &mut impl Socket,
    timeout: Pin<&mut Sleep>,
    context: &mut Context<'_>,
) -> Poll<()> {
    let mut discarded = [0; 4096];
    loop {
        let mut buffer = ReadBuf::new(&mut discarded);
        match Pin::new(&mut *socket).poll_read(context, &mut buffer) {
            Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {}
            Poll::Ready(_) => return Poll::Ready(()),
            Poll::Pending if Instant::now() >= timeout.deadline() => return Poll::Ready(()),
            Poll::Pending => return timeout.poll(context),
        }
    }
}

impl<S: Socket, F: Unpin> AsyncRead for LingeringSocket<S, F> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        self.is_http2.get_or_insert_with(|| buffer.filled()[before..].starts_with(HTTP2_START));
        Poll::Ready(Ok(()))
    }
}

impl<S: Socket, F: Fn() -> bool + Unpin> AsyncWrite for LingeringSocket<S, F> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.socket).poll_write(context, bytes))?;
        self.count_written(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        chunks: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.socket).poll_write_vectored(context, chunks))?;
        self.count_written(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !(this.is_stopping)() {
            return Pin::new(&mut this.socket).poll_shutdown(context);
        }
        loop {
            match &mut this.close {
                CloseStep::Acknowledgments => {
                    ready!(Pin::new(&mut this.socket).poll_flush(context))?;
                    if let Some(tcp) = this.socket.as_tcp_stream() {
                        ready!(poll_acknowledged(tcp, context));
                    }
                    this.close = CloseStep::Shutdown;
                }
                CloseStep::Shutdown => {
                    ready!(Pin::new(&mut this.socket).poll_shutdown(context))?;
                    this.close = CloseStep::ClientClose(Box::pin(sleep(this.client_close_timeout())));
                }
                CloseStep::ClientClose(timeout) => {
                    return poll_client_close(&mut this.socket, timeout.as_mut(), context).map(Ok);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::UnixStream;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_http2_client_with_a_late_response_is_waited_for() -> io::Result<()> {
        let cases: [(&[u8], usize, bool, u128); 4] = [
            (b"PRI * HTTP/2.0", 64_000, true, 1250),
            (b"PRI * HTTP/2.0", 64_000, false, 0),
            (b"PRI * HTTP/2.0", 51, true, 0),
            (b"PUT / HTTP/1.1", 64_000, true, 0),
        ];
        for (request, response_bytes, is_stopping, millis) in cases {
            let (mut client, server) = UnixStream::pair()?;
            let mut socket = LingeringSocket::new(server, || is_stopping);
            client.write_all(request).await?;
            socket.read_exact(&mut vec![0; request.len()]).await?;
            socket.write_all(&vec![0; response_bytes]).await?;
            let began = Instant::now();
            socket.shutdown().await?;
            assert_eq!(began.elapsed().as_millis(), millis);
        }
        Ok(())
    }
}
