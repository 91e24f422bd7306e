//! Forwards a stream of keep-alives to one member after the other, without its client noticing.
//!
//! A member answers those of one lease in their order, and a second renewal does no harm. So the next member gets the pending ones.
//!
//! INVARIANT: each request gets one response, in the member's order, unless the stream ends with an error.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use api::Code;
use bytes::Bytes;
use gateway::wire::{self, Reader, RpcError};
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;
use proto::Method;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use crate::body::{self, Body};
use crate::grpc::pool::Pool;
use crate::grpc::relay::{add_frame_prefix, encode_frame};
use crate::grpc::upstream::{self, MessageReader, Upstream, UpstreamResponse};
use crate::members::Member;
use crate::request_body::RequestBody;

/// With this many requests pending, no more are read.
const PENDING_MAX: usize = 4096;
/// Responses that the client has not taken.
const RESPONSES_MAX: usize = 64;

type FrameSender = mpsc::Sender<Result<Frame<Bytes>, Infallible>>;

struct KeepAliveCall {
    upstream: Arc<Upstream>,
    method: &'static Method,
    headers: HeaderMap,
    responses: FrameSender,
    /// The leases of the requests without a response.
    pending: Mutex<VecDeque<i64>>,
    answered: Notify,
}

struct RequestReader {
    body: RequestBody,
    reader: Reader,
}

/// Why the stream at one member has ended.
enum StreamEnd {
    /// The call ends with these trailers.
    End(HeaderMap),
    /// Another member may work. If none does, the call ends with this error.
    Failed(RpcError),
    /// Another member is healthy.
    Failover,
}

pub(super) fn forward_keep_alive(
    upstream: Arc<Upstream>,
    method: &'static Method,
    headers: HeaderMap,
    body: RequestBody,
    reader: Reader,
) -> Response<Body> {
    let (responses, receiver) = mpsc::channel(RESPONSES_MAX);
    let call = KeepAliveCall {
        upstream,
        method,
        headers,
        responses,
        pending: Mutex::default(),
        answered: Notify::new(),
    };
    tokio::spawn(async move {
        tokio::select! {
            trailers = call.run(RequestReader { body, reader }) => drop(call.responses.send(Ok(Frame::trailers(trailers))).await),
            () = call.responses.closed() => {}
        }
    });
    body::grpc_response(body::into_boxed_body(StreamBody::new(ReceiverStream::new(receiver))))
}

impl KeepAliveCall {
    /// Returns the trailers.
    async fn run(&self, mut requests: RequestReader) -> HeaderMap {
        'again: loop {
            let (mut failures, mut failure) = (Vec::new(), None);
            for member in self.upstream.members.in_failover_order() {
                let mut has_worked = false;
                let (sender, receiver) = mpsc::channel(PENDING_MAX);
                let stop = tokio::select! {
                    biased;
                    trailers = self.forward_requests(&mut requests, sender) => StreamEnd::End(trailers),
                    stop = self.forward_responses(&member, receiver, &mut has_worked) => stop,
                    () = self.upstream.members.wait_for_failover(&member) => StreamEnd::Failover,
                };
                match stop {
                    StreamEnd::End(trailers) => return trailers,
                    StreamEnd::Failover | StreamEnd::Failed(_) if has_worked => continue 'again,
                    StreamEnd::Failover => failures.push(format!("{}: it is not healthy", member.endpoint())),
                    StreamEnd::Failed(error) if error.text == upstream::NO_LEADER => failure = Some(error),
                    StreamEnd::Failed(error) => {
                        failures.push(format!("{}: {}", member.endpoint(), error.text));
                    }
                }
            }
            return wire::status_headers(&failure.unwrap_or_else(|| upstream::unreachable_error(&failures)));
        }
    }

    /// Sends the pending requests, and then the new ones. Returns the trailers when the client has ended the call.
    async fn forward_requests(&self, requests: &mut RequestReader, member: FrameSender) -> HeaderMap {
        // The channel has capacity for all pending requests. If it is closed, the responses tell why.
        let send =
            |id: i64| drop(member.try_send(Ok(Frame::data(encode_frame(&LeaseKeepAliveRequest { id })))));
        self.pending.lock().iter().copied().for_each(send);
        loop {
            self.wait_until_pending_below(PENDING_MAX).await;
            match requests.next().await {
                Ok(Some(id)) => {
                    self.pending.lock().push_back(id);
                    send(id);
                }
                Ok(None) => {
                    self.wait_until_pending_below(1).await;
                    return HeaderMap::from_iter([(wire::STATUS, HeaderValue::from(0))]);
                }
                Err(error) => return wire::status_headers(&error),
            }
        }
    }

    async fn wait_until_pending_below(&self, count: usize) {
        while self.pending.lock().len() >= count {
            self.answered.notified().await;
        }
    }

    async fn forward_responses(
        &self,
        member: &Arc<Member<Pool>>,
        requests: mpsc::Receiver<Result<Frame<Bytes>, Infallible>>,
        has_worked: &mut bool,
    ) -> StreamEnd {
        let requests = body::into_boxed_body(StreamBody::new(ReceiverStream::new(requests)));
        let response =
            match self.upstream.open_stream(member, self.method, self.headers.clone(), requests).await {
                Ok(response) => response,
                Err(error) => return StreamEnd::Failed(RpcError::new(Code::Unavailable, error.reason)),
            };
        let mut messages = MessageReader::new(
            UpstreamResponse { response, first: None },
            self.upstream.config.reply_bytes_max,
        );
        loop {
            // First, so that a response is not lost if this is canceled.
            let Ok(permit) = self.responses.reserve().await else { return StreamEnd::End(HeaderMap::new()) };
            let message = match messages.next().await {
                Ok(message) => message,
                Err(error) if upstream::is_retryable(&error) => return StreamEnd::Failed(error),
                Err(error) => {
                    return StreamEnd::End(messages.status().unwrap_or_else(|| wire::status_headers(&error)));
                }
            };
            permit.send(Ok(Frame::data(add_frame_prefix(&message))));
            *has_worked = true;
            self.on_response(message);
        }
    }

    /// The response may have overtaken a lease that waits at the member.
    fn on_response(&self, message: Bytes) {
        let lease = wire::decode(message).ok().map(|response: LeaseKeepAliveResponse| response.id);
        let mut pending = self.pending.lock();
        let position = pending.iter().position(|id| Some(*id) == lease);
        pending.remove(position.unwrap_or(0));
        self.answered.notify_one();
    }
}

impl RequestReader {
    /// The lease of the next request; `None` after the last. If this is canceled, nothing is lost.
    async fn next(&mut self) -> Result<Option<i64>, RpcError> {
        loop {
            if let Some(message) = self.reader.next()? {
                return wire::decode(message).map(|request: LeaseKeepAliveRequest| Some(request.id));
            }
            let Some(frame) = self.body.frame().await else { return Ok(None) };
            let frame = frame.map_err(|_| RpcError::new(Code::Canceled, "context canceled"))?;
            self.reader.push(frame.into_data().unwrap_or_default());
        }
    }
}
