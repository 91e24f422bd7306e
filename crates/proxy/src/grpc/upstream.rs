//! Sends a call to the first member that takes it. There is one HTTP/2 connection to each member.
//!
//! INVARIANT: a call goes to another member only if it was not sent, was refused unexecuted, or is idempotent.
//! INVARIANT: the proxy's certificate is never the user of a call.

use std::time::{Duration, Instant};

use api::Code;
use bytes::{Bytes, BytesMut};
use client::Call;
use gateway::Limits;
use gateway::wire::{self, Encoding, Reader, RpcError};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Request, Response, Uri};
use http_body_util::BodyExt as _;
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::SendRequest;
use proto::Method;

use crate::body::{self, Body};
use crate::grpc::{GrpcProxy, status_in};
use crate::members::{self, Member, Members};

/// How long a member that has failed is tried last.
const FAILURE_WAIT: Duration = Duration::from_secs(5);
/// What a member may send ahead for one call, and for all. The second is much larger, so that callers that do not read
/// stop only their own calls.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// Asks a member to refuse or end a call if it knows no leader.
pub(super) const HAS_LEADER: &str = "hasleader";
pub(super) const NO_LEADER: &str = "etcdserver: no leader";
/// Refusals after which nothing was executed, and which another member may not give.
const NOT_HERE: [&str; 2] = ["etcdserver: rpc not supported for learner", "etcdserver: not leader"];
/// With this header, a member does not take the common name of the certificate for the user.
const IS_FORWARDED: &str = "grpcgateway-accept";

/// Methods with one response that may be sent again. A lock or a campaign belongs to the lease in its request.
const IDEMPOTENT: [&str; 21] = [
    "Range",
    "LeaseTimeToLive",
    "LeaseLeases",
    "LeaseKeepAlive",
    "MemberList",
    "Status",
    "Hash",
    "HashKV",
    "AuthStatus",
    "Authenticate",
    "UserGet",
    "UserList",
    "RoleGet",
    "RoleList",
    "Lock",
    "Unlock",
    "Campaign",
    "Leader",
    "Resign",
    "Check",
    "Usage",
];

pub(super) type Connection = tokio::sync::Mutex<Option<SendRequest<Body>>>;

pub(super) struct Upstream {
    pub(super) members: Members<Connection>,
    pub(super) config: client::Config,
    has_certificate: bool,
    pings_when_idle: bool,
    limits: Limits,
}

/// A member's response, of which the first frame may have been read.
pub(super) struct Reply {
    pub(super) response: Response<Incoming>,
    pub(super) first: Option<Frame<Bytes>>,
}

impl Reply {
    /// The error, if the response consists of one.
    fn refusal(&self) -> Option<RpcError> {
        let trailers = self.first.as_ref().and_then(Frame::trailers_ref);
        status_in(trailers.unwrap_or(self.response.headers()))?.err()
    }
}

/// Why a member gave no response.
pub(super) struct SendError {
    pub(super) reason: String,
    is_sent: bool,
}

pub(super) fn method_at(path: &str) -> Option<&'static Method> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    proto::METHODS.iter().find(|method| method.name == name && method.service == service)
}

pub(super) fn unreachable(failures: &[String]) -> RpcError {
    RpcError::new(Code::Unavailable, members::unreachable(failures))
}

impl Upstream {
    pub(super) fn new(settings: &GrpcProxy, limits: &Limits) -> Self {
        Self {
            members: Members::new(FAILURE_WAIT),
            config: settings.client.clone(),
            has_certificate: settings.has_certificate,
            pings_when_idle: settings.pings_when_idle,
            limits: *limits,
        }
    }

    /// Forwards a call with one request.
    pub(super) async fn call(
        &self,
        method: &Method,
        headers: &HeaderMap,
        message: &[u8],
    ) -> Result<Reply, RpcError> {
        let mut framed = BytesMut::with_capacity(wire::PREFIX_BYTES + message.len());
        wire::put_prefix(&mut framed, message.len());
        framed.extend_from_slice(message);
        let framed = framed.freeze();
        let candidates = self.members.candidates();
        // A member that is cut off from the others would let the call wait, although another one could answer. Only
        // if none has a leader is the call sent as it came.
        let is_for_one_member =
            matches!(method.service, "etcdserverpb.Maintenance" | "kvorumpb.Admission") || method.streams_out;
        let seeks_leader = candidates.len() > 1 && !is_for_one_member && !headers.contains_key(HAS_LEADER);
        let mut attempts: Vec<_> =
            candidates.into_iter().rev().map(|member| (member, seeks_leader)).collect();
        let is_idempotent = method.streams_out || IDEMPOTENT.contains(&method.name);
        let (mut failures, mut refused) = (Vec::new(), None);
        while let Some((member, adds_header)) = attempts.pop() {
            let mut headers = headers.clone();
            if adds_header {
                headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
            }
            let reply = match self.exchange(&member, method, headers, framed.clone()).await {
                Ok(reply) => reply,
                Err(SendError { reason, is_sent }) => {
                    let failure = member.fail(&reason);
                    if is_sent && !is_idempotent {
                        let text = format!(
                            "proxy: no response from {failure}; the request may have been executed, and was not repeated"
                        );
                        return Err(RpcError::new(Code::Unavailable, text));
                    }
                    failures.push(failure);
                    continue;
                }
            };
            match reply.refusal() {
                Some(refusal) if refusal.text == NO_LEADER => {
                    member.fail(NO_LEADER);
                    if adds_header {
                        attempts.insert(0, (member, false));
                        continue;
                    }
                }
                Some(refusal) if NOT_HERE.contains(&&*refusal.text) => {}
                Some(refusal) if is_idempotent && refusal.code == Code::Unavailable => {}
                _ => {
                    member.succeed();
                    return Ok(reply);
                }
            }
            refused = Some(reply);
        }
        refused.ok_or_else(|| unreachable(&failures))
    }

    /// Forwards a call with a stream of requests. It ends with its member.
    pub(super) async fn stream(
        &self,
        method: &Method,
        headers: &HeaderMap,
        requests: Body,
    ) -> Result<Reply, RpcError> {
        let mut failures = Vec::new();
        for member in self.members.candidates() {
            if let Err(reason) = self.sender(&member).await {
                failures.push(member.fail(&reason));
                continue;
            }
            return match self.send(&member, method, headers.clone(), requests).await {
                Ok(response) => Ok(Reply { response, first: None }),
                Err(error) => Err(lost(&member.fail(&error.reason))),
            };
        }
        Err(unreachable(&failures))
    }

    /// A call of the proxy itself, which has no user.
    pub(super) async fn ask<C: Call>(&self, request: &C, time_max: Duration) -> Result<C::Reply, RpcError> {
        self.ask_at(C::PATH, request, time_max).await
    }

    /// Like [`Self::ask`], for any method. Returns the first response.
    pub(super) async fn ask_at<R: prost::Message + Default>(
        &self,
        path: &str,
        request: &impl prost::Message,
        time_max: Duration,
    ) -> Result<R, RpcError> {
        let method = method_at(path).expect("the proxy calls only known methods");
        let asking = async {
            let reply = self.call(method, &HeaderMap::new(), &request.encode_to_vec()).await?;
            Messages::new(reply, self.config.reply_bytes_max).next().await
        };
        let late = |_| Err(RpcError::new(Code::DeadlineExceeded, "context deadline exceeded"));
        wire::decode(tokio::time::timeout(time_max, asking).await.unwrap_or_else(late)?)
    }

    /// Sends a request, and waits until it is known whether the member refuses it.
    async fn exchange(
        &self,
        member: &Member<Connection>,
        method: &Method,
        headers: HeaderMap,
        framed: Bytes,
    ) -> Result<Reply, SendError> {
        let mut response = self.send(member, method, headers, body::full(framed)).await?;
        let first = if method.streams_out { None } else { response.body_mut().frame().await };
        let first =
            first.transpose().map_err(|error| SendError { reason: stdx::chain(&error), is_sent: true })?;
        Ok(Reply { response, first })
    }

    pub(super) async fn send(
        &self,
        member: &Member<Connection>,
        method: &Method,
        mut headers: HeaderMap,
        requests: Body,
    ) -> Result<Response<Incoming>, SendError> {
        let unsent = |reason| SendError { reason, is_sent: false };
        let mut sender = self.sender(member).await.map_err(unsent)?;
        headers.insert(TE, HeaderValue::from_static("trailers"));
        headers.entry(CONTENT_TYPE).or_insert(body::GRPC);
        if self.has_certificate {
            // The certificate was checked for a common name at the start, but its file can be replaced.
            headers.insert(IS_FORWARDED, HeaderValue::from_static("*/*"));
        }
        let endpoint = member.endpoint();
        let uri =
            format!("http://{}/{}/{}", endpoint.authority(), method.service, method.name).parse::<Uri>();
        let mut request = Request::new(requests);
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = uri.map_err(|error| unsent(error.to_string()))?;
        *request.headers_mut() = headers;
        sender.try_send_request(request).await.map_err(|mut error| SendError {
            is_sent: error.take_message().is_none(),
            reason: stdx::chain(&error.into_error()),
        })
    }

    async fn sender(&self, member: &Member<Connection>) -> Result<SendRequest<Body>, String> {
        let since = Instant::now();
        let mut connection = member.connections.lock().await;
        if let Some(sender) = connection.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        // Those who have waited for an attempt share its failure. Otherwise, each would wait for the timeout in turn.
        if let Some(reason) = member.failure_after(since) {
            return Err(reason);
        }
        let opened = client::open_http2(member.endpoint(), &self.config, |http2| {
            http2
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                // One client may cancel all its calls at once. That must not end the calls of the others.
                .max_concurrent_reset_streams(self.limits.calls_max)
                .max_pending_accept_reset_streams(self.limits.pending_resets_max)
                .max_local_error_reset_streams(self.limits.broken_streams_max)
                .keep_alive_while_idle(self.pings_when_idle);
        });
        let opened = opened.await.inspect_err(|reason| drop(member.fail(reason)))?;
        Ok(connection.insert(opened).clone())
    }
}

/// The end of a stream whose connection has failed. Clients open it again.
pub(super) fn lost(reason: &str) -> RpcError {
    RpcError::new(Code::Unavailable, format!("proxy: the connection to the member was lost: {reason}"))
}

/// The messages of a response that the proxy reads itself.
pub(super) struct Messages {
    reply: Reply,
    reader: Reader,
}

impl Messages {
    pub(super) fn new(reply: Reply, bytes_max: usize) -> Self {
        Self { reply, reader: Reader::new(bytes_max, Encoding::Identity) }
    }

    /// The next message. The end of the response is an error. If this is canceled, nothing is lost.
    pub(super) async fn next(&mut self) -> Result<Bytes, RpcError> {
        loop {
            if let Some(message) = self.reader.next()? {
                return Ok(message);
            }
            let frame = match self.reply.first.take() {
                Some(first) => Some(first),
                None => self
                    .reply
                    .response
                    .body_mut()
                    .frame()
                    .await
                    .transpose()
                    .map_err(|error| lost(&stdx::chain(&error)))?,
            };
            match frame.map(Frame::into_data) {
                Some(Ok(piece)) => self.reader.push(piece),
                end => {
                    self.reply.first = end.and_then(Result::err);
                    return Err(self.reply.refusal().unwrap_or_else(|| lost("the response has ended")));
                }
            }
        }
    }
}
