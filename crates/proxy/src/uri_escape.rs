//! Escapes the request targets of HTTP/1 as a member does. Otherwise, a quote would be refused, and a `#` would cut off
//! the key.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use gateway::wire::RequestLine;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) struct EscapingStream<S> {
    stream: S,
    line: RequestLine,
    /// What was read and got escapes, and is still to be delivered.
    escaped: BytesMut,
    /// Set when an HTTP/1 request is answered: the next bytes begin another one.
    is_answered: Arc<AtomicBool>,
}

impl<S> EscapingStream<S> {
    pub(crate) fn new(stream: S, is_answered: Arc<AtomicBool>) -> Self {
        Self { stream, line: RequestLine::Expected, escaped: BytesMut::new(), is_answered }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for EscapingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.escaped.is_empty() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
            if self.is_answered.swap(false, Ordering::Relaxed) {
                self.line = RequestLine::Expected;
            }
            let Some(escaped) = self.line.push(&buffer.filled()[before..]) else {
                return Poll::Ready(Ok(()));
            };
            buffer.set_filled(before);
            self.escaped = escaped;
        }
        let length = self.escaped.len().min(buffer.remaining());
        buffer.put_slice(&self.escaped.split_to(length));
        Poll::Ready(Ok(()))
    }
}

/// It does not offer vectored writes. h2 then copies small frames into one buffer, and writes them together.
impl<S: AsyncWrite + Unpin> AsyncWrite for EscapingStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
