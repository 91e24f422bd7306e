//! Streams one HTTP/1 chunk of a known length, so that it need not be in memory as a whole.
//!
//! hyper frames each piece of a body as a chunk of its own, and has no other way to write one. So a call announces a length, and
//! writes its pieces as usual. This layer below hyper replaces their framing with that of a single chunk.
//!
//! INVARIANT: without an announcement, all bytes pass unchanged.
//! INVARIANT: if the pieces do not add up to the length, the connection breaks before the chunk is complete.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

/// Lets a call tell its connection the length of a chunk that it will write in pieces. Both run in one task.
#[derive(Debug, Default)]
pub(crate) struct NextChunkLength {
    bytes: AtomicUsize,
    awaits_flush: AtomicBool,
    flushed: Notify,
}

impl NextChunkLength {
    /// Waits until hyper has written all that it has taken. Only then does it flush its socket.
    pub(crate) async fn wait_flushed(&self) {
        let flushed = self.flushed.notified();
        self.awaits_flush.store(true, Ordering::Relaxed);
        // hyper may have flushed already in this poll, so it needs another one.
        tokio::task::yield_now().await;
        flushed.await;
    }

    /// The body must be chunked, and nothing may have been written since [`Self::wait_flushed`].
    pub(crate) fn announce(&self, bytes: usize) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }
}

/// A socket that merges the pieces of an announced chunk.
pub(crate) struct ChunkMerger<S> {
    socket: S,
    next: Arc<NextChunkLength>,
    /// Boxed, so that other connections need no memory for it.
    chunk: Option<Box<MergedChunk>>,
}

struct MergedChunk {
    /// The part of its size line that is not written yet.
    size_line: Bytes,
    missing_bytes: usize,
    position: PiecePosition,
}

/// Where hyper is in the chunk that it makes of a piece.
#[derive(Clone, Copy)]
enum PiecePosition {
    /// In the size line, with the value of the digits so far.
    Size(usize),
    /// In the data, of which so many bytes are left.
    Data(usize),
    /// In the line break after the data.
    LineBreak,
}

impl MergedChunk {
    /// Takes some bytes of hyper's output, and returns their number.
    fn poll_write(
        &mut self,
        mut socket: Pin<&mut impl AsyncWrite>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Some(&first) = buf.first() else { return Poll::Ready(Ok(0)) };
        self.position = match (self.position, first) {
            (PiecePosition::Data(left), _) => {
                while !self.size_line.is_empty() {
                    match ready!(socket.as_mut().poll_write(cx, &self.size_line))? {
                        0 => return Poll::Ready(Ok(0)),
                        written => self.size_line.advance(written),
                    }
                }
                let written = ready!(socket.poll_write(cx, &buf[..left.min(buf.len())]))?;
                self.missing_bytes -= written;
                self.position = match left - written {
                    0 => PiecePosition::LineBreak,
                    left => PiecePosition::Data(left),
                };
                return Poll::Ready(Ok(written));
            }
            // An empty piece is the end of the body.
            (PiecePosition::Size(size), b'\n') if size == 0 || size > self.missing_bytes => {
                // The last piece may tell the client why. Without a shutdown, the close could discard it.
                ready!(socket.poll_shutdown(cx))?;
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            (PiecePosition::Size(size), b'\n') => PiecePosition::Data(size),
            (PiecePosition::Size(size), _) => PiecePosition::Size(
                char::from(first).to_digit(16).map_or(size, |digit| 16 * size + digit as usize),
            ),
            (PiecePosition::LineBreak, b'\n') => PiecePosition::Size(0),
            (PiecePosition::LineBreak, _) => PiecePosition::LineBreak,
        };
        Poll::Ready(Ok(1))
    }
}

impl<S> ChunkMerger<S> {
    pub(crate) fn new(socket: S, next: Arc<NextChunkLength>) -> Self {
        Self { socket, next, chunk: None }
    }

    fn begin_announced_chunk(&mut self) {
        let bytes = self.next.bytes.load(Ordering::Relaxed);
        if bytes > 0 {
            self.next.bytes.store(0, Ordering::Relaxed);
            self.chunk = Some(Box::new(MergedChunk {
                size_line: format!("{bytes:X}\r\n").into(),
                missing_bytes: bytes,
                position: PiecePosition::Size(0),
            }));
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ChunkMerger<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ChunkMerger<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.begin_announced_chunk();
        let Self { socket, chunk, .. } = &mut *self;
        let Some(merged) = chunk else { return Pin::new(socket).poll_write(cx, buf) };
        let written = merged.poll_write(Pin::new(socket), cx, buf);
        // The line break after the last piece passes, and ends the merged chunk.
        chunk.take_if(|merged| merged.missing_bytes == 0);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.begin_announced_chunk();
        if self.chunk.is_none() {
            return Pin::new(&mut self.socket).poll_write_vectored(cx, bufs);
        }
        bufs.iter().find(|buf| !buf.is_empty()).map_or(Poll::Ready(Ok(0)), |buf| self.poll_write(cx, buf))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.next.awaits_flush.load(Ordering::Relaxed) {
            self.next.awaits_flush.store(false, Ordering::Relaxed);
            self.next.flushed.notify_waiters();
        }
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::StreamBody;
    use hyper::body::Frame;
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio_stream::StreamExt as _;

    use super::*;

    /// Lets hyper send `pieces` through a pipe of `pipe_bytes`, and returns the body with its framing. A piece with a length
    /// other than zero begins an announced chunk.
    async fn framed_body(pieces: &'static [(usize, &'static str)], pipe_bytes: usize) -> String {
        let ((mut client, server), next) = (duplex(pipe_bytes), Arc::<NextChunkLength>::default());
        let socket = TokioIo::new(ChunkMerger::new(server, Arc::clone(&next)));
        let service = service_fn(|_| {
            let next = Arc::clone(&next);
            let frames = tokio_stream::iter(pieces).then(move |&(length, piece)| {
                let next = Arc::clone(&next);
                async move {
                    if length > 0 {
                        next.wait_flushed().await;
                        next.announce(length);
                    }
                    Ok::<_, Infallible>(Frame::data(Bytes::from(piece)))
                }
            });
            std::future::ready(Ok::<_, Infallible>(http::Response::new(StreamBody::new(frames))))
        });
        let serving =
            async { drop(http1::Builder::new().writev(true).serve_connection(socket, service).await) };
        let reading = async {
            let mut response = String::new();
            client.write_all(b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n").await.expect("it is open");
            client.read_to_string(&mut response).await.expect("it ends");
            response
        };
        let ((), response) = tokio::join!(serving, reading);
        response.split_once("\r\n\r\n").expect("it has a head").1.to_owned()
    }

    #[tokio::test]
    async fn announced_pieces_become_one_chunk_and_others_stay() {
        const PIECES: &[(usize, &str)] = &[
            (0, "before"),
            (30, "a"),
            (0, "0\r\nabcdefghijklmnopqrstuvw"),
            (0, "xyz"),
            (2, "12"),
            (0, "after"),
        ];
        for pipe_bytes in [1, 2, 7, 1000] {
            assert_eq!(
                framed_body(PIECES, pipe_bytes).await,
                "6\r\nbefore\r\n1E\r\na0\r\nabcdefghijklmnopqrstuvwxyz\r\n2\r\n12\r\n5\r\nafter\r\n0\r\n\r\n"
            );
        }
    }

    #[tokio::test]
    async fn chunk_stays_incomplete_if_its_pieces_are_too_short_or_too_long() {
        assert_eq!(framed_body(&[(9, "abc"), (0, "de")], 1000).await, "9\r\nabcde");
        assert_eq!(framed_body(&[(4, "abc"), (0, "de")], 1000).await, "4\r\nabc");
    }
}
