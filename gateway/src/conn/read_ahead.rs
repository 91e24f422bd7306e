//! Receives the requests of an HTTP/2 stream as they arrive, whether or not its call is ready for them.
//!
//! Left in the connection, they could fill its whole window without being counted, and each small frame would keep a
//! read buffer alive. Here they are copied together, and count as backlog. This needs a task of its own, because a
//! call is not polled while its client does not read. It pauses only while a large message waits in a queue that counts the window.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use admission::MemoryCharge;
use bytes::{Bytes, BytesMut};
use hyper::body::{Body as _, Incoming};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

/// Frames are copied together into chunks of up to this size.
const CHUNK_BYTES_MAX: usize = 16 * 1024;

/// A request body that is being received. Dropping it discards the rest.
pub(crate) struct ReadAheadBody {
    queue: Arc<Mutex<ChunkQueue>>,
    _receiving: AbortOnDropHandle<()>,
}

/// What has arrived, and was not taken yet. Limited by the backlog.
#[derive(Default)]
struct ChunkQueue {
    chunks: VecDeque<(BytesMut, MemoryCharge)>,
    has_ended: bool,
    error: Option<hyper::Error>,
    reader: Option<Waker>,
    is_paused: bool,
    /// The task that receives the body, while it is paused.
    receiver: Option<Waker>,
}

impl ReadAheadBody {
    /// Starts to receive `body` on the account of `charge`.
    pub(crate) fn new(body: Incoming, charge: MemoryCharge) -> Self {
        let queue = Arc::default();
        let receiving = tokio::spawn(read_body_into_queue(body, Arc::clone(&queue), charge));
        Self { queue, _receiving: AbortOnDropHandle::new(receiving) }
    }

    /// Stops or continues to receive the body.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        let mut queue = self.queue.lock();
        queue.is_paused = is_paused;
        let receiver = queue.receiver.take();
        drop(queue);
        receiver.into_iter().for_each(Waker::wake);
    }

    /// The next chunk, which is never empty; `None` after the last one.
    pub(crate) fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, hyper::Error>>> {
        let mut queue = self.queue.lock();
        if let Some((chunk, _)) = queue.chunks.pop_front() {
            return Poll::Ready(Some(Ok(chunk.freeze())));
        }
        if queue.has_ended {
            return Poll::Ready(queue.error.take().map(Err));
        }
        queue.chunks.shrink_to(4);
        if !queue.reader.as_ref().is_some_and(|reader| reader.will_wake(cx.waker())) {
            queue.reader = Some(cx.waker().clone());
        }
        Poll::Pending
    }
}

async fn read_body_into_queue(mut body: Incoming, queue: Arc<Mutex<ChunkQueue>>, charge: MemoryCharge) {
    let mut has_ended = false;
    while !has_ended && !charge.is_closed() {
        let frame = poll_fn(|cx| {
            ready!(queue.lock().poll_resumed(cx));
            Pin::new(&mut body).poll_frame(cx)
        })
        .await;
        let mut queue = queue.lock();
        match frame.transpose() {
            Ok(Some(frame)) => queue.push(&frame.into_data().unwrap_or_default(), &charge),
            end => (queue.has_ended, queue.error) = (true, end.err()),
        }
        has_ended = queue.has_ended;
        let reader = queue.reader.take();
        drop(queue);
        reader.into_iter().for_each(Waker::wake);
    }
}

impl ChunkQueue {
    fn poll_resumed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.is_paused {
            return Poll::Ready(());
        }
        self.receiver = Some(cx.waker().clone());
        Poll::Pending
    }

    fn push(&mut self, data: &[u8], charge: &MemoryCharge) {
        match self.chunks.back_mut() {
            _ if data.is_empty() => {}
            Some((last, charge)) if last.len() + data.len() <= CHUNK_BYTES_MAX => {
                last.extend_from_slice(data);
                charge.resize(last.capacity());
            }
            _ => self.chunks.push_back((data.into(), charge.new_on_same_account(data.len()))),
        }
    }
}
