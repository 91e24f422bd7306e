//! Unary gRPC calls, optimized for speed: the request shares the socket's buffer, and the response needs only one.

use std::future::Future;
use std::sync::{Arc, OnceLock};

use api::{Code, Member};
use bytes::{Bytes, BytesMut};
use http::Response;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use prost::Message;

use crate::body::request::within;
use crate::body::{Body, offload};
use crate::codec::grpc_frame;
use crate::codec::grpc_frame::{Encoding, PREFIX_BYTES, Reader, decode};
use crate::codec::metadata::Metadata;
use crate::context::measured_call::MeasuredCall;
use crate::context::{Connection, Shared};
use crate::grpc::{failure, success};
use crate::limits::budget::{NoRoom, Share};
use crate::limits::txn_size;
use crate::metrics::CallMetrics;
use crate::rpc::Rpc;
use crate::status::RpcError;

/// Smaller messages that arrive in one piece are not counted, even if they were compressed.
const SMALL_BYTES_MAX: usize = 64 * 1024;
/// The same for messages whose stream has not ended yet.
const UNENDED_BYTES_MAX: usize = 2 * 1024;

/// Larger responses are encoded on another thread. Compression takes much longer than copying.
const LARGE_BYTES_MIN: usize = 4 * 1024 * 1024;
const LARGE_GZIP_BYTES_MIN: usize = 256 * 1024;

/// A call in progress.
pub(crate) struct Call<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) rpc: Rpc,
    pub(crate) metrics: &'a CallMetrics,
    pub(crate) metadata: Metadata,
    pub(crate) body: Incoming,
    pub(crate) connection: &'a Connection,
    /// The member with the permissions of the caller, once it is needed.
    pub(crate) authenticated: &'a OnceLock<Arc<dyn Member>>,
}

impl<'a> Call<'a> {
    /// Reads the request, executes it and returns the response.
    pub(crate) async fn run<Q, A, F>(&mut self, act: fn(&'a Arc<dyn Member>, Q) -> F) -> Response<Body>
    where
        Q: Message + Default,
        A: Message + 'static,
        F: Future<Output = Result<A, RpcError>>,
    {
        let encoding = self.metadata.encoding();
        if let Some(refusal) = encoding.refusal() {
            return failure(&refusal);
        }
        let gzip = encoding == Encoding::Gzip;
        let time_left = self.metadata.time_left();
        let started = MeasuredCall::start(self.shared, self.rpc, time_left);
        // Pinned here, or each future around it would have room for another copy.
        let answer = Metadata::in_time(time_left, std::pin::pin!(self.act(encoding, act))).await;
        match answer {
            Ok(answer) => {
                let large_min = if gzip { LARGE_GZIP_BYTES_MIN } else { LARGE_BYTES_MIN };
                let framing = offload::encoded(self.shared, answer.encoded_len(), large_min, move || {
                    let mut framed = BytesMut::new();
                    grpc_frame::put(&mut framed, &answer, gzip);
                    framed
                });
                let framed = match framing.await {
                    Ok(framed) => framed,
                    Err(refusal) => {
                        started.end(Some(refusal.code));
                        return failure(&refusal);
                    }
                };
                let bytes = framed.len() - PREFIX_BYTES;
                let mut body = Body::message(framed.freeze());
                if let Err(refusal) = body.count(self.shared, self.connection) {
                    started.end(Some(refusal.code));
                    return failure(&refusal);
                }
                self.shared.metrics.sent(self.metrics, 1, bytes as u64);
                started.end(None);
                success(body, gzip)
            }
            Err(refusal) => {
                started.end(Some(refusal.code));
                failure(&refusal)
            }
        }
    }

    async fn act<Q, A, F>(
        &mut self,
        encoding: Encoding,
        act: fn(&'a Arc<dyn Member>, Q) -> F,
    ) -> Result<A, RpcError>
    where
        Q: Message + Default,
        A: Message,
        F: Future<Output = Result<A, RpcError>>,
    {
        // Held until the call is answered.
        let mut share = None;
        let reading = read(&mut self.body, self.shared, encoding, &mut share);
        let message = within(self.shared.limits.body_time_max, reading).await.unwrap_or(Err(Missed::Time));
        let message = message.map_err(|missed| missed.refusal(self.shared))?;
        self.metadata.check(self.shared.member.as_ref())?;
        self.shared.metrics.received(self.metrics, message.len(), self.metadata.version());
        if self.rpc == Rpc::Txn {
            txn_size::check(&message, self.shared.member.limits())?;
        }
        let request = decode(message)?;
        let connection = self.connection;
        let caller = || self.metadata.caller(connection.peer_name.as_ref(), connection.address);
        act(self.shared.member_for(self.authenticated, caller), request).await
    }
}

/// Why there is no message.
enum Missed {
    /// It did not arrive in time.
    Time,
    /// There is no memory for it.
    Room(NoRoom),
    /// It is invalid.
    Refused(RpcError),
}

impl Missed {
    /// The error for the client. Also counts the exceeded limit.
    fn refusal(self, shared: &Shared) -> RpcError {
        match self {
            Self::Time => {
                shared.metrics.limits.slow_body.increment(1);
                RpcError::out_of_time()
            }
            Self::Room(why) => shared.no_room(why),
            Self::Refused(refusal) => refusal,
        }
    }
}

impl From<RpcError> for Missed {
    fn from(refusal: RpcError) -> Self {
        Self::Refused(refusal)
    }
}

/// Reads the single message of a call, and the end of the stream.
async fn read(
    body: &mut Incoming,
    shared: &Shared,
    encoding: Encoding,
    share: &mut Option<Share>,
) -> Result<Bytes, Missed> {
    let (mut reader, mut bytes) = (Reader::new(shared.message_bytes_max, encoding), 0);
    let message = loop {
        let Some(piece) = next_unless_lost(body, share).await? else {
            let text = if reader.is_torn() { "unexpected EOF" } else { "EOF" };
            return Err(RpcError::new(Code::Internal, text).into());
        };
        bytes += piece.len();
        reader.push(piece);
        if let Some(message) = reader.next()? {
            break message;
        }
        let share: &mut Share = share.get_or_insert_with(|| shared.arriving.share());
        share.resize(bytes).map_err(Missed::Room)?;
    };
    // A compressed message is larger than what was counted, and the client decides how long the end takes.
    let uncounted_max = if body.is_end_stream() { bytes.max(SMALL_BYTES_MAX) } else { UNENDED_BYTES_MAX };
    if message.len() > uncounted_max {
        share.get_or_insert_with(|| shared.arriving.share()).resize(message.len()).map_err(Missed::Room)?;
    }
    if reader.is_torn() || (!body.is_end_stream() && next_unless_lost(body, share).await?.is_some()) {
        return Err(RpcError::new(Code::Internal, "a unary call must have exactly one message").into());
    }
    share.as_mut().map_or(Ok(()), Share::arrive).map_err(Missed::Room)?;
    Ok(message)
}

/// Like [`next`], but fails if others need the memory of `share` meanwhile.
async fn next_unless_lost(body: &mut Incoming, share: &mut Option<Share>) -> Result<Option<Bytes>, Missed> {
    let Some(share) = share else { return Ok(next(body).await?) };
    tokio::select! {
        biased;
        why = share.lost() => Err(Missed::Room(why)),
        piece = next(body) => Ok(piece?),
    }
}

/// The next data that is not empty; `None` at the end.
async fn next(body: &mut Incoming) -> Result<Option<Bytes>, RpcError> {
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| RpcError::canceled())?;
        if let Ok(data) = frame.into_data()
            && !data.is_empty()
        {
            return Ok(Some(data));
        }
    }
    Ok(None)
}
