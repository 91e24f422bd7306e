//! A stream whose reads and writes fail if they make no progress in time.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

pub(super) struct TimeoutStream<S> {
    stream: S,
    read: IoTimeout,
    write: IoTimeout,
}

struct IoTimeout {
    time_max: Duration,
    running: Option<Pin<Box<Sleep>>>,
}

impl IoTimeout {
    fn poll_with_timeout<T>(
        &mut self,
        cx: &mut Context<'_>,
        poll: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if poll.is_ready() || self.time_max.is_zero() {
            self.running = None;
            return poll;
        }
        ready!(self.running.get_or_insert_with(|| Box::pin(sleep(self.time_max))).as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S> TimeoutStream<S> {
    /// Zero means no limit.
    pub(super) fn new(stream: S, read: Duration, write: Duration) -> Self {
        let timer = |time_max| IoTimeout { time_max, running: None };
        Self { stream, read: timer(read), write: timer(write) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TimeoutStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.read.poll_with_timeout(cx, poll)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TimeoutStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        // The time in which the connection was idle does not count against the response.
        let IoTimeout { time_max, running } = &mut self.read;
        if let Some(running) = running {
            running.as_mut().reset(tokio::time::Instant::now() + *time_max);
        }
        let poll = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.write.poll_with_timeout(cx, poll)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
