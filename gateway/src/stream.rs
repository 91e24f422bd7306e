//! Streaming calls, for both gRPC and JSON.
//!
//! A call is a single future that reads requests from an [`RequestReader`] and writes responses to an [`ResponseWriter`]. It is not a
//! separate task: the body of the HTTP response owns the call, and polls it when the connection can take more data. A
//! client that does not read thus only blocks its own call, and a client that disconnects ends it.
//!
//! INVARIANT: at most the data of one [`ResponseWriter::flush`] is buffered between a call and its connection.
//! INVARIANT: responses are sent in the order in which they were written, followed by the end of the call.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use admission::{MemoryCharge, Request, UnsentEvents};
use api::{ApiError, Caller, Code};
use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue};
use hyper::body::Frame;
use parking_lot::Mutex;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use tokio::time::{Sleep, sleep};

use crate::body::transfer::{EncodedChunks, ResponseTransfer};
use crate::body::{BodyStream, TruncatedError};
use crate::codec::chunked::{self, ChunkedResponse};
use crate::codec::json_messages::JsonReader;
use crate::codec::metadata::Metadata;
use crate::codec::{grpc_frame, grpc_messages, grpc_status, json_codec, json_error};
use crate::conn::activity;
use crate::context::GatewayState;
use crate::limits::REUSED_BYTES_MAX;
use crate::rpc::Rpc;
use crate::shutdown::{Shutdown, ShutdownSignal};
use crate::status::RpcError;

/// Up to this many bytes of responses are collected before they are sent, if there are more of them.
pub(crate) const BATCH_BYTES_MAX: usize = 16 * 1024;

/// Chunks of at least this many bytes are sent without copying them. Smaller ones are copied together.
pub(crate) const ZERO_COPY_BYTES_MIN: usize = 4 * 1024;

/// At a shutdown, watches and lease renewals get this long to send their last responses and to end by themselves.
pub(crate) const FINISH_TIMEOUT: Duration = Duration::from_millis(500);

/// A running call. It reads requests and writes responses until it is done or fails.
pub(crate) type CallFuture = Pin<Box<dyn Future<Output = Result<(), RpcError>> + Send>>;

/// The context, requests and responses of a streaming call.
pub(crate) struct StreamCall {
    pub(crate) shared: Arc<GatewayState>,
    /// A stream has it even while authentication is disabled, because that may be enabled while the stream is open.
    pub(crate) caller: Caller,
    pub(crate) rpc: Rpc,
    pub(crate) metadata: Metadata,
    /// Requests.
    pub(crate) requests: RequestReader,
    /// Responses.
    pub(crate) responses: ResponseWriter,
    /// The call is polled when it begins, so it need not wait for it.
    pub(crate) shutdown: Shutdown,
}

/// The source of a call's requests.
pub(crate) enum RequestReader {
    /// Framed messages.
    Grpc(grpc_messages::MessageReader),
    /// A sequence of JSON objects.
    Json(JsonReader),
}

impl RequestReader {
    /// The next request; `None` if the client sends no more. Cancel safe: no request is lost if the future is dropped.
    pub(crate) async fn next<Q: Message + Default>(&mut self) -> Result<Option<Q>, RpcError> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// The next request, if it has arrived.
    pub(crate) fn poll_next<Q: Message + Default>(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Q>, RpcError>> {
        match self {
            Self::Grpc(messages) => messages.poll_next(cx),
            Self::Json(values) => values.poll_next(cx),
        }
    }
}

/// The format of responses.
#[derive(Clone, Debug)]
pub(crate) enum ResponseFormat {
    /// Framed messages, optionally compressed.
    Grpc {
        /// Whether each is compressed.
        gzip: bool,
    },
    /// A line of JSON for each response.
    Json(json_codec::LineEncoder, activity::LineFraming),
}

/// The destination of a call's responses. They are collected until [`ResponseWriter::flush`].
pub(crate) struct ResponseWriter {
    shared: Arc<GatewayState>,
    rpc: Rpc,
    format: ResponseFormat,
    /// The account for responses that the client has not received yet.
    charge: MemoryCharge,
    pub(crate) request: Option<Arc<Request>>,
    /// The events that are being written.
    unsent: Option<UnsentEvents>,
    /// See [`api::WatchStream::backpressure_listener`].
    pub(crate) on_backpressure: Option<Box<dyn Fn(bool) + Send + Sync>>,
    buffer: BytesMut,
    chunks: VecDeque<Bytes>,
    /// Bytes in `chunks`.
    chunks_bytes: usize,
    /// The number and size of responses that are not counted yet, because all connections share the counters.
    uncounted: (u64, u64),
    flush_count: u64,
    pending_output: Arc<PendingOutput>,
}

/// The data on its way from a call to its connection.
#[derive(Default)]
struct PendingOutput {
    chunks: Mutex<VecDeque<Bytes>>,
    /// See [`ResponseWriter::set_writing_large_response`].
    is_writing_large_response: AtomicBool,
}

impl ResponseWriter {
    pub(crate) fn new(
        shared: Arc<GatewayState>,
        rpc: Rpc,
        format: ResponseFormat,
        charge: MemoryCharge,
    ) -> Self {
        let pending_output = Arc::default();
        let (buffer, chunks) = (BytesMut::new(), VecDeque::new());
        Self {
            shared,
            rpc,
            format,
            charge,
            request: Request::current(),
            unsent: None,
            on_backpressure: None,
            buffer,
            chunks,
            chunks_bytes: 0,
            uncounted: (0, 0),
            flush_count: 0,
            pending_output,
        }
    }

    /// For a response that was not written with [`Self::write`] or [`Self::begin_message`].
    pub(crate) fn count_response(&mut self, bytes: usize) {
        self.uncounted.0 += 1;
        self.uncounted.1 += bytes as u64;
    }

    /// Waits until there is memory to write events of this size; see [`Request::admit_events`]. [`Self::flush_events`] must follow.
    pub(crate) async fn admit_events(&mut self, size: impl FnOnce() -> usize, on_disk: bool) {
        let Some(request) =
            self.request.as_ref().filter(|_| self.shared.scheduler.client_pool().is_limited())
        else {
            return;
        };
        let bytes = size();
        if !on_disk && !request.must_wait_to_send(bytes) {
            return self.unsent.get_or_insert_with(|| request.count_events(0)).add(bytes);
        }
        let request = Arc::clone(request);
        // It must hold no memory of the queue while it waits for more.
        self.flush_events().await;
        self.flush_count += 1;
        // Boxed, so that streams which do not wait need no memory for it.
        self.unsent = Some(Box::pin(request.admit_events(bytes, on_disk)).await);
    }

    /// Tells whether the call is within a response that takes it many steps. A stop lets it complete that.
    pub(crate) fn set_writing_large_response(&self, is_writing: bool) {
        self.pending_output.is_writing_large_response.store(is_writing, Ordering::Relaxed);
    }

    /// Tells whether the call waits for its client.
    pub(crate) fn report_backpressure(&self, is_waiting: bool) {
        self.on_backpressure.iter().for_each(|listener| listener(is_waiting));
    }

    /// Like [`Self::flush`], after the last of the admitted events.
    pub(crate) async fn flush_events(&mut self) {
        self.flush().await;
        self.unsent = None;
    }

    /// Writes a response.
    pub(crate) fn write(&mut self, answer: &impl Message) -> Result<(), RpcError> {
        let bytes = match &self.format {
            ResponseFormat::Grpc { gzip } => {
                let before = self.buffer.len();
                grpc_frame::put_message(&mut self.buffer, answer, *gzip);
                self.buffer.len() - before - grpc_frame::PREFIX_BYTES
            }
            ResponseFormat::Json(lines, _) => {
                lines.put_line(&mut self.buffer, answer)?;
                // As in etcd, each line is an HTTP chunk of its own: some clients expect one response per chunk.
                self.finish_chunk();
                answer.encoded_len()
            }
        };
        self.count_response(bytes);
        Ok(())
    }

    pub(crate) fn is_json(&self) -> bool {
        matches!(self.format, ResponseFormat::Json(..))
    }

    /// How lines are encoded and framed, if the responses are JSON.
    pub(crate) fn json_format(&self) -> Option<(json_codec::LineEncoder, activity::LineFraming)> {
        match &self.format {
            ResponseFormat::Json(lines, framing) => Some((lines.clone(), framing.clone())),
            ResponseFormat::Grpc { .. } => None,
        }
    }

    /// Whether responses can be written in chunks that are already encoded.
    pub(crate) fn accepts_chunks(&self) -> bool {
        matches!(self.format, ResponseFormat::Grpc { gzip: false })
    }

    /// Starts a response of `length` encoded bytes, whose chunks are written with [`ResponseWriter::write_chunk`].
    pub(crate) fn begin_message(&mut self, length: usize) {
        debug_assert!(!self.is_json());
        grpc_frame::put_prefix(&mut self.buffer, length);
        self.count_response(length);
    }

    /// The buffer for small chunks of a response.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Writes a chunk of a response. Large ones are not copied, nor counted as backlog: many streams share them.
    pub(crate) fn write_chunk(&mut self, chunk: &Bytes) {
        if chunk.len() < ZERO_COPY_BYTES_MIN {
            return self.buffer.put_slice(chunk);
        }
        self.finish_chunk();
        self.chunks_bytes += chunk.len();
        self.chunks.push_back(chunk.clone());
    }

    /// Like [`Self::write_chunk`] for an event that was encoded for this stream.
    pub(crate) fn write_own_event(&mut self, event: &Bytes) {
        if event.len() < ZERO_COPY_BYTES_MIN {
            return self.buffer.put_slice(event);
        }
        self.write_chunk(&self.charge.track_event(event.clone()));
    }

    /// Writes a response whose largest field is given separately: `bytes`, with the number `field`. If possible, it is
    /// not copied; otherwise `whole` inserts it into the response.
    pub(crate) fn write_with_large_field<A: Message>(
        &mut self,
        mut answer: A,
        field: u32,
        bytes: Bytes,
        whole: impl FnOnce(&mut A, Bytes),
    ) -> Result<(), RpcError> {
        if !self.accepts_chunks() {
            whole(&mut answer, bytes);
            return self.write(&answer);
        }
        let of_field = key_len(field) + encoded_len_varint(bytes.len() as u64) + bytes.len();
        self.begin_message(answer.encoded_len() + of_field);
        answer.encode_raw(&mut self.buffer);
        encode_key(field, WireType::LengthDelimited, &mut self.buffer);
        encode_varint(bytes.len() as u64, &mut self.buffer);
        self.write_chunk(&bytes);
        Ok(())
    }

    /// Sends a gRPC response through `transfer`, and waits until the connection has taken all of it.
    pub(crate) async fn send_chunked<A: Message + 'static>(
        &mut self,
        transfer: &ResponseTransfer,
        answer: A,
    ) -> Result<(), RpcError> {
        let (length, gzip) = (answer.encoded_len(), !self.accepts_chunks());
        match if gzip { Err(answer) } else { ChunkedResponse::from_grpc(answer, length) } {
            Ok(chunks) => transfer.push(chunks, false),
            Err(answer) => transfer.push(EncodedChunks::new(chunked::encode_frame(answer, gzip)), false),
        }
        self.count_response(length);
        while let Some(chunk) =
            transfer.next_chunk().map_err(|TruncatedError| RpcError::too_many_requests())?
        {
            self.chunks.push_back(chunk);
            self.flush().await;
        }
        Ok(())
    }

    fn finish_chunk(&mut self) {
        if !self.buffer.is_empty() {
            self.chunks_bytes += self.buffer.len();
            let is_reused = self.buffer.len() < REUSED_BYTES_MAX;
            let chunk = if is_reused { self.buffer.split() } else { mem::take(&mut self.buffer) };
            self.chunks.push_back(self.charge.track_chunk(chunk.freeze()));
        }
    }

    /// Whether enough data is collected to send it, even if there is more.
    pub(crate) fn is_full(&self) -> bool {
        self.buffer.len() + self.chunks_bytes >= BATCH_BYTES_MAX
    }

    /// How often it has sent data or waited so far.
    pub(crate) fn flush_count(&self) -> u64 {
        self.flush_count
    }

    /// Sends the collected data, and waits until the connection has taken it.
    pub(crate) async fn flush(&mut self) {
        self.finish_chunk();
        let Some(last) = self.chunks.back_mut() else { return };
        if let Some(unsent) = &self.unsent {
            *last = unsent.attach_to(mem::take(last));
        }
        let (answers, bytes) = mem::take(&mut self.uncounted);
        self.shared.metrics.count_sent_responses(self.shared.metrics.for_rpc(self.rpc), answers, bytes);
        self.request.iter().for_each(|request| request.add_sent_bytes(bytes as usize));
        // A stream that lags sends much at once. The others need not pay for reading the clock.
        let is_timed = mem::take(&mut self.chunks_bytes) >= ZERO_COPY_BYTES_MIN;
        if is_timed {
            self.report_backpressure(true);
        }
        self.flush_count += 1;
        if self.flush_count == 1 {
            audit::with_current(audit::Entry::report_start);
        }
        // The pending output is empty, or this would not be polled. Its memory is reused for later responses.
        mem::swap(&mut *self.pending_output.chunks.lock(), &mut self.chunks);
        // The task that polls this call checks that output after each poll, and polls again when it is empty.
        let mut left = false;
        poll_fn(|_| if mem::replace(&mut left, true) { Poll::Ready(()) } else { Poll::Pending }).await;
        if is_timed {
            self.report_backpressure(false);
        }
    }
}

/// The body of a streaming call's response: the call itself, and its data that is not sent yet.
pub(crate) struct StreamBody {
    future: Option<CallFuture>,
    pending_output: Arc<PendingOutput>,
    /// Tells whether the connection is about to be closed.
    charge: MemoryCharge,
    json: bool,
    outcome: Option<Result<(), RpcError>>,
    /// Some data has been sent.
    begun: bool,
    shutdown: Option<ShutdownSignal>,
    finish_timer: Option<Pin<Box<Sleep>>>,
    counter: CallMetricsGuard,
    /// Marks the request as in progress while it exists.
    guard: Option<activity::CallGuard>,
}

impl std::fmt::Debug for StreamBody {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Streamed").field("outcome", &self.outcome).finish_non_exhaustive()
    }
}

/// When the head of a response is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseHeaderTiming {
    /// As soon as the call has started.
    Immediately,
    /// With the first response, so that the head can report an error that occurs before it.
    WithFirst,
}

impl StreamBody {
    /// Creates a call from its parts with `begin`. At shutdown, endless calls are ended; others can finish.
    pub(crate) fn new(call: StreamCall, begin: impl FnOnce(StreamCall) -> CallFuture) -> Self {
        let counter = CallMetricsGuard::start(&call.shared, call.rpc);
        let pending_output = Arc::clone(&call.responses.pending_output);
        let charge = call.responses.charge.new_on_same_account(0);
        let json = call.responses.is_json();
        let time_left = call.metadata.time_left();
        let shutdown = call.rpc.is_long_lived_stream().then(|| call.shutdown.signal());
        let future = begin(call);
        let future: CallFuture = match time_left {
            None => future,
            Some(_) => Box::pin(Metadata::with_timeout(time_left, future)),
        };
        let future = Some(future);
        Self {
            future,
            pending_output,
            charge,
            json,
            outcome: None,
            begun: false,
            shutdown,
            finish_timer: None,
            counter,
            guard: None,
        }
    }

    /// Runs the call until the head of its response can be sent. Fails if the call failed before its first response, so
    /// that the head can report the error.
    pub(crate) async fn start(&mut self, head: ResponseHeaderTiming) -> Result<(), RpcError> {
        poll_fn(|cx| match self.poll_output(cx) {
            Poll::Pending if head == ResponseHeaderTiming::Immediately => Poll::Ready(()),
            poll => poll,
        })
        .await;
        if self.pending_output.chunks.lock().is_empty()
            && let Some(Err(error)) = &self.outcome
        {
            self.counter.code = error.code as usize;
            return Err(error.clone());
        }
        Ok(())
    }

    /// Whether there are responses to send.
    pub(crate) fn has_output(&self) -> bool {
        !self.pending_output.chunks.lock().is_empty()
    }

    /// Ready when there is data to send, or the call has ended.
    fn poll_output(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.has_output() {
            return Poll::Ready(());
        }
        let Some(running) = &mut self.future else { return Poll::Ready(()) };
        if self.charge.is_closed() {
            // The end of the connection drops this call. Until then, thousands of them could each build a response.
            return Poll::Pending;
        }
        if let Poll::Ready(outcome) = running.as_mut().poll(cx) {
            self.end(outcome);
            return Poll::Ready(());
        }
        if self.has_output() {
            return Poll::Ready(());
        }
        if self.poll_shutdown(cx).is_ready() {
            self.end(Err(ApiError::Stopped.into()));
            return Poll::Ready(());
        }
        Poll::Pending
    }

    /// Ready when the shutdown ends the call.
    fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(shutdown) = &mut self.shutdown else { return Poll::Pending };
        std::task::ready!(shutdown.poll(cx));
        if !shutdown.is_graceful() || !matches!(self.counter.rpc, Rpc::Watch | Rpc::LeaseKeepAlive) {
            return Poll::Ready(());
        }
        if self.pending_output.is_writing_large_response.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        let timer = self.finish_timer.get_or_insert_with(|| {
            // The shutdown may have begun after the call looked.
            cx.waker().wake_by_ref();
            Box::pin(sleep(FINISH_TIMEOUT))
        });
        timer.as_mut().poll(cx)
    }

    fn end(&mut self, outcome: Result<(), RpcError>) {
        self.future = None;
        self.shutdown = None;
        self.outcome = Some(outcome);
    }

    /// The frame that reports how the call ended.
    fn final_frame(&mut self, outcome: &Result<(), RpcError>) -> Option<Frame<Bytes>> {
        self.counter.code = outcome.as_ref().err().map_or(0, |error| error.code as usize);
        if self.json {
            let error = outcome.as_ref().err()?;
            return Some(Frame::data(json_error::error_line(error)));
        }
        Some(Frame::trailers(match outcome {
            Ok(()) => HeaderMap::from_iter([(grpc_status::STATUS, HeaderValue::from_static("0"))]),
            Err(error) => grpc_status::status_headers(error),
        }))
    }
}

/// Counts a call when it ends. A call that is dropped counts as canceled.
struct CallMetricsGuard {
    shared: Arc<GatewayState>,
    rpc: Rpc,
    code: usize,
}

impl CallMetricsGuard {
    fn start(shared: &Arc<GatewayState>, rpc: Rpc) -> Self {
        shared.metrics.for_rpc(rpc).count_started_call();
        Self { shared: Arc::clone(shared), rpc, code: Code::Canceled as usize }
    }
}

impl Drop for CallMetricsGuard {
    fn drop(&mut self) {
        self.shared.metrics.for_rpc(self.rpc).count_handled_call(self.code);
    }
}

impl BodyStream for StreamBody {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, TruncatedError>>> {
        if self.poll_output(cx).is_pending() {
            return Poll::Pending;
        }
        let chunk = self.pending_output.chunks.lock().pop_front();
        if let Some(chunk) = chunk {
            self.begun = true;
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }
        Poll::Ready(self.outcome.take().and_then(|outcome| self.final_frame(&outcome)).map(Ok))
    }

    fn is_done(&self) -> bool {
        self.future.is_none() && self.outcome.is_none() && self.pending_output.chunks.lock().is_empty()
    }

    fn attach_call_guard(&mut self, guard: activity::CallGuard) {
        self.guard = Some(guard);
    }
}
