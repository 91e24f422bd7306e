//! Streaming calls, for both gRPC and JSON.
//!
//! A call is a single future that reads requests from an [`Inlet`] and writes responses to an [`Outlet`]. It is not a
//! separate task: the body of the HTTP response owns the call, and polls it when the connection can take more data. A
//! client that does not read thus only blocks its own call, and a client that disconnects ends it.
//!
//! INVARIANT: at most the data of one [`Outlet::flush`] is buffered between a call and its connection.
//! INVARIANT: responses are sent in the order in which they were written, followed by the end of the call.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use admission::{Charge, Request};
use api::{Code, Fault, Member};
use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue};
use hyper::body::Frame;
use parking_lot::Mutex;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use crate::body::transfer::{Encoded, Transfer};
use crate::body::{BodyStream, CutShort};
use crate::codec::json_values::Values;
use crate::codec::metadata::Metadata;
use crate::codec::pieces::{self, Pieces};
use crate::codec::{grpc_frame, grpc_messages, grpc_status, json_error, json_form};
use crate::conn::activity;
use crate::context::Shared;
use crate::limits::REUSED_BYTES_MAX;
use crate::rpc::Rpc;
use crate::shutdown::{Shutdown, ShutdownSignal};
use crate::status::RpcError;

/// Up to this many bytes of responses are collected before they are sent, if there are more of them.
pub(crate) const GATHER_BYTES_MAX: usize = 16 * 1024;

/// Pieces of at least this many bytes are sent without copying them. Smaller ones are copied together.
const SHARE_BYTES_MIN: usize = 4 * 1024;

/// A running call. It reads requests and writes responses until it is done or fails.
pub(crate) type Running = Pin<Box<dyn Future<Output = Result<(), RpcError>> + Send>>;

/// The parts of a streaming call.
pub(crate) struct Call {
    pub(crate) shared: Arc<Shared>,
    /// The member with the permissions of the caller.
    pub(crate) member: Arc<dyn Member>,
    pub(crate) rpc: Rpc,
    pub(crate) metadata: Metadata,
    /// Requests.
    pub(crate) inlet: Inlet,
    /// Responses.
    pub(crate) outlet: Outlet,
}

/// The source of a call's requests.
pub(crate) enum Inlet {
    /// Framed messages.
    Grpc(grpc_messages::Messages),
    /// A sequence of JSON objects.
    Json(Values),
}

impl Inlet {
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
pub(crate) enum Form {
    /// Framed messages, optionally compressed.
    Grpc {
        /// Whether each is compressed.
        gzip: bool,
    },
    /// A line of JSON for each response.
    Json(json_form::Lines),
}

/// The destination of a call's responses. They are collected until [`Outlet::flush`].
pub(crate) struct Outlet {
    shared: Arc<Shared>,
    rpc: Rpc,
    form: Form,
    /// The account for responses that the client has not received yet.
    charge: Charge,
    request: Option<Arc<Request>>,
    gathered: BytesMut,
    pieces: VecDeque<Bytes>,
    /// Bytes in `pieces`.
    pieces_bytes: usize,
    /// The number and size of responses that are not counted yet, because all connections share the counters.
    uncounted: (u64, u64),
    flushes: u64,
    pending_output: PendingOutput,
}

/// The data on its way from a call to its connection.
type PendingOutput = Arc<Mutex<VecDeque<Bytes>>>;

impl Outlet {
    pub(crate) fn new(shared: Arc<Shared>, rpc: Rpc, form: Form, charge: Charge) -> Self {
        let pending_output = PendingOutput::default();
        let (gathered, pieces) = (BytesMut::new(), VecDeque::new());
        Self {
            shared,
            rpc,
            form,
            charge,
            request: Request::current(),
            gathered,
            pieces,
            pieces_bytes: 0,
            uncounted: (0, 0),
            flushes: 0,
            pending_output,
        }
    }

    fn note(&mut self, bytes: usize) {
        self.uncounted.0 += 1;
        self.uncounted.1 += bytes as u64;
    }

    /// Writes a response.
    pub(crate) fn put(&mut self, answer: &impl Message) -> Result<(), RpcError> {
        let bytes = match &self.form {
            Form::Grpc { gzip } => {
                let before = self.gathered.len();
                grpc_frame::put(&mut self.gathered, answer, *gzip);
                self.gathered.len() - before - grpc_frame::PREFIX_BYTES
            }
            Form::Json(lines) => {
                lines.put(&mut self.gathered, answer)?;
                // As in etcd, each line is an HTTP chunk of its own: some clients expect one response per chunk.
                self.cut();
                answer.encoded_len()
            }
        };
        self.note(bytes);
        Ok(())
    }

    /// Whether responses can be written in pieces that are already encoded.
    pub(crate) fn takes_pieces(&self) -> bool {
        matches!(self.form, Form::Grpc { gzip: false })
    }

    /// Starts a response of `length` encoded bytes, whose pieces are written with [`Outlet::piece`].
    pub(crate) fn begin(&mut self, length: usize) {
        debug_assert!(self.takes_pieces());
        grpc_frame::put_prefix(&mut self.gathered, length);
        self.note(length);
    }

    /// The buffer for small pieces of a response.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.gathered
    }

    /// Writes a piece of a response. Large ones are not copied, nor counted as backlog: many streams share them.
    pub(crate) fn piece(&mut self, piece: &Bytes) {
        if piece.len() < SHARE_BYTES_MIN {
            return self.gathered.put_slice(piece);
        }
        self.cut();
        self.pieces_bytes += piece.len();
        self.pieces.push_back(piece.clone());
    }

    /// Writes a response whose largest field is given separately: `bytes`, with the number `field`. If possible, it is
    /// not copied; otherwise `whole` inserts it into the response.
    pub(crate) fn put_with<A: Message>(
        &mut self,
        mut answer: A,
        field: u32,
        bytes: Bytes,
        whole: impl FnOnce(&mut A, Bytes),
    ) -> Result<(), RpcError> {
        if !self.takes_pieces() {
            whole(&mut answer, bytes);
            return self.put(&answer);
        }
        let of_field = key_len(field) + encoded_len_varint(bytes.len() as u64) + bytes.len();
        self.begin(answer.encoded_len() + of_field);
        answer.encode_raw(&mut self.gathered);
        encode_key(field, WireType::LengthDelimited, &mut self.gathered);
        encode_varint(bytes.len() as u64, &mut self.gathered);
        self.piece(&bytes);
        Ok(())
    }

    /// Sends a gRPC response through `transfer`, and waits until the connection has taken all of it.
    pub(crate) async fn send<A: Message + 'static>(
        &mut self,
        transfer: &Transfer,
        answer: A,
    ) -> Result<(), RpcError> {
        let (length, gzip) = (answer.encoded_len(), !self.takes_pieces());
        match if gzip { Err(answer) } else { Pieces::grpc(answer, length) } {
            Ok(pieces) => transfer.push(pieces, false),
            Err(answer) => transfer.push(Encoded::new(pieces::framed(answer, gzip)), false),
        }
        self.note(length);
        while let Some(piece) = transfer.next().map_err(|CutShort| RpcError::too_many())? {
            self.pieces.push_back(piece);
            self.flush().await;
        }
        Ok(())
    }

    fn cut(&mut self) {
        if !self.gathered.is_empty() {
            self.pieces_bytes += self.gathered.len();
            let is_reused = self.gathered.len() < REUSED_BYTES_MAX;
            let piece = if is_reused { self.gathered.split() } else { mem::take(&mut self.gathered) };
            self.pieces.push_back(self.charge.counted(piece.freeze()));
        }
    }

    /// Whether enough data is collected to send it, even if there is more.
    pub(crate) fn is_full(&self) -> bool {
        self.gathered.len() + self.pieces_bytes >= GATHER_BYTES_MAX
    }

    /// How often data was sent so far.
    pub(crate) fn flushes(&self) -> u64 {
        self.flushes
    }

    /// Sends the collected data, and waits until the connection has taken it.
    pub(crate) async fn flush(&mut self) {
        self.cut();
        if self.pieces.is_empty() {
            return;
        }
        let (answers, bytes) = mem::take(&mut self.uncounted);
        self.shared.metrics.sent(self.shared.metrics.call(self.rpc), answers, bytes);
        self.request.iter().for_each(|request| request.count_sent(bytes as usize));
        self.pieces_bytes = 0;
        self.flushes += 1;
        // The pending output is empty, or this would not be polled. Its memory is reused for later responses.
        mem::swap(&mut *self.pending_output.lock(), &mut self.pieces);
        // The task that polls this call checks that output after each poll, and polls again when it is empty.
        let mut left = false;
        poll_fn(|_| if mem::replace(&mut left, true) { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

/// The body of a streaming call's response: the call itself, and its data that is not sent yet.
pub(crate) struct Streamed {
    running: Option<Running>,
    pending_output: PendingOutput,
    /// Tells whether the connection is about to be closed.
    charge: Charge,
    json: bool,
    outcome: Option<Result<(), RpcError>>,
    /// Some data has been sent.
    begun: bool,
    leave: Option<ShutdownSignal>,
    tally: Tally,
    /// Marks the request as in progress while it exists.
    busy: Option<activity::Call>,
}

impl std::fmt::Debug for Streamed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Streamed").field("outcome", &self.outcome).finish_non_exhaustive()
    }
}

/// When the head of a response is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Head {
    /// As soon as the call has started.
    AtOnce,
    /// With the first response, so that the head can report an error that occurs before it.
    WithFirst,
}

impl Streamed {
    /// Creates a call from its parts with `begin`. At shutdown, endless calls are ended; others can finish.
    pub(crate) fn new(call: Call, leave: &Shutdown, begin: impl FnOnce(Call) -> Running) -> Self {
        let tally = Tally::start(&call.shared, call.rpc);
        let pending_output = Arc::clone(&call.outlet.pending_output);
        let charge = call.outlet.charge.another(0);
        let json = matches!(call.outlet.form, Form::Json(_));
        let time_left = call.metadata.time_left();
        let leave = call.rpc.is_endless().then(|| leave.wait());
        let running = begin(call);
        let running: Running = match time_left {
            None => running,
            Some(_) => Box::pin(Metadata::in_time(time_left, running)),
        };
        let running = Some(running);
        Self { running, pending_output, charge, json, outcome: None, begun: false, leave, tally, busy: None }
    }

    /// Runs the call until the head of its response can be sent. Fails if the call failed before its first response, so
    /// that the head can report the error.
    pub(crate) async fn start(&mut self, head: Head) -> Result<(), RpcError> {
        poll_fn(|cx| match self.poll_work(cx) {
            Poll::Pending if head == Head::AtOnce => Poll::Ready(()),
            poll => poll,
        })
        .await;
        if self.pending_output.lock().is_empty()
            && let Some(Err(refusal)) = &self.outcome
        {
            self.tally.code = refusal.code as usize;
            return Err(refusal.clone());
        }
        Ok(())
    }

    /// Whether there are responses to send.
    pub(crate) fn has_answers(&self) -> bool {
        !self.pending_output.lock().is_empty()
    }

    /// Ready when there is data to send, or the call has ended.
    fn poll_work(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.has_answers() {
            return Poll::Ready(());
        }
        let Some(running) = &mut self.running else { return Poll::Ready(()) };
        if self.charge.is_closed() {
            // The end of the connection drops this call. Until then, thousands of them could each build a response.
            return Poll::Pending;
        }
        if let Poll::Ready(outcome) = running.as_mut().poll(cx) {
            self.end(outcome);
            return Poll::Ready(());
        }
        if self.has_answers() {
            return Poll::Ready(());
        }
        if self.leave.as_mut().is_some_and(|leave| leave.poll(cx).is_ready()) {
            self.end(Err(Fault::Stopped.into()));
            return Poll::Ready(());
        }
        Poll::Pending
    }

    fn end(&mut self, outcome: Result<(), RpcError>) {
        self.running = None;
        self.leave = None;
        self.outcome = Some(outcome);
    }

    /// The frame that reports how the call ended.
    fn last(&mut self, outcome: &Result<(), RpcError>) -> Option<Frame<Bytes>> {
        self.tally.code = outcome.as_ref().err().map_or(0, |refusal| refusal.code as usize);
        if self.json {
            let refusal = outcome.as_ref().err()?;
            return Some(Frame::data(json_error::error_line(refusal)));
        }
        Some(Frame::trailers(match outcome {
            Ok(()) => HeaderMap::from_iter([(grpc_status::STATUS, HeaderValue::from_static("0"))]),
            Err(refusal) => grpc_status::status(refusal),
        }))
    }
}

/// Counts a call when it ends. A call that is dropped counts as canceled.
struct Tally {
    shared: Arc<Shared>,
    rpc: Rpc,
    code: usize,
}

impl Tally {
    fn start(shared: &Arc<Shared>, rpc: Rpc) -> Self {
        shared.metrics.call(rpc).begin();
        Self { shared: Arc::clone(shared), rpc, code: Code::Canceled as usize }
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        self.shared.metrics.call(self.rpc).finish(self.code);
    }
}

impl BodyStream for Streamed {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, CutShort>>> {
        if self.poll_work(cx).is_pending() {
            return Poll::Pending;
        }
        let piece = self.pending_output.lock().pop_front();
        if let Some(piece) = piece {
            self.begun = true;
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        Poll::Ready(self.outcome.take().and_then(|outcome| self.last(&outcome)).map(Ok))
    }

    fn is_over(&self) -> bool {
        self.running.is_none() && self.outcome.is_none() && self.pending_output.lock().is_empty()
    }

    fn hold(&mut self, busy: activity::Call) {
        self.busy = Some(busy);
    }
}
