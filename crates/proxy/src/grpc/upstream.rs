//! Sends a call to the first member that takes it.
//!
//! INVARIANT: a call goes to another member only if it was not sent, was refused unexecuted, or is idempotent.
//! INVARIANT: the proxy's certificate is never the user of a call.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{ApiError, Code};
use bytes::Bytes;
use client::Call;
use gateway::Limits;
use gateway::wire::{self, Encoding, Reader, RpcError};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Request, Response, Uri};
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use hyper::client::conn::http2::SendRequest;
use proto::Method;

use crate::body::{self, Body};
use crate::grpc::pool::{Pool, StreamSlot};
use crate::grpc::relay::add_frame_prefix;
pub(super) use crate::grpc::response_body::ResponseBody;
use crate::loop_detection::{LOOP_ERROR, ViaHeader};
use crate::members::{self, Health, Member, Members};

/// How long a member that is back is tried after the other healthy ones.
const FAILURE_WAIT: Duration = Duration::from_secs(5);
/// What a member may send ahead for one call, and for all. The second is much larger, so that callers that do not read
/// stop only their own calls.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// Asks a member to refuse or end a call if it knows no leader.
pub(super) const HAS_LEADER: &str = "hasleader";
pub(super) const NO_LEADER: &str = "etcdserver: no leader";
/// Refusals after which nothing was executed, and which another member may not give.
const RETRY_ELSEWHERE: [&str; 4] = [
    "there is no connection available",
    "etcdserver: rpc not supported for learner",
    "etcdserver: not leader",
    LOOP_ERROR,
];
/// How often a request is sent to one member, if its connections end before they have processed it.
const SENDS_MAX: usize = 4;
/// With this header, a member does not take the common name of the certificate for the user.
const FORWARDED_HEADER: &str = "grpcgateway-accept";

/// Methods with one response that may be sent again while the first attempt is still running, or has yet to begin.
///
/// A first `Lock` or `Campaign` that fails deletes the key that the second one holds, and a late `Unlock` that of the next
/// `Lock` with the same lease. `Resign` names the revision of its key.
const IDEMPOTENT_METHODS: [&str; 23] = [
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
    "Leader",
    "Resign",
    "Check",
    "Usage",
    "PrefixStats",
    "History",
    "KeyVersions",
    "SiteList",
    "LevelRaise",
];

/// The services whose calls stay with one member, so that a serializable read finds what its caller has written.
const STICKY_SERVICES: [&str; 4] =
    ["etcdserverpb.KV", "etcdserverpb.Lease", "etcdserverpb.Auth", "etcdserverpb.Cluster"];

pub(super) struct Upstream {
    pub(super) members: Members<Pool>,
    pub(super) config: client::Config,
    pub(super) via: ViaHeader,
    has_certificate: bool,
    pings_when_idle: bool,
    limits: Limits,
}

/// A member's response, of which the first frame may have been read.
pub(super) struct UpstreamResponse {
    pub(super) response: Response<ResponseBody>,
    pub(super) first: Option<Frame<Bytes>>,
}

impl UpstreamResponse {
    /// The error, if the response consists of one.
    pub(super) fn error(&self) -> Option<RpcError> {
        parse_status(self.trailers_or_headers())?.err()
    }

    fn trailers_or_headers(&self) -> &HeaderMap {
        self.first.as_ref().and_then(Frame::trailers_ref).unwrap_or(self.response.headers())
    }
}

/// The status in the headers or trailers that end a call: `None` if there is none, and an error unless it is OK.
fn parse_status(headers: &HeaderMap) -> Option<Result<(), RpcError>> {
    let code = match headers.get(wire::STATUS)?.as_bytes() {
        b"0" => return Some(Ok(())),
        b"3" => Code::InvalidArgument,
        b"7" => Code::PermissionDenied,
        b"8" => Code::ResourceExhausted,
        b"12" => Code::Unimplemented,
        b"14" => Code::Unavailable,
        b"16" => Code::Unauthenticated,
        // The proxy does not tell the others apart. Callers get the member's own headers.
        _ => Code::Internal,
    };
    let text = headers.get("grpc-message").map_or_default(HeaderValue::as_bytes);
    Some(Err(RpcError::new(code, percent_encoding::percent_decode(text).decode_utf8_lossy().into_owned())))
}

/// Why a member gave no response.
pub(super) struct SendError {
    pub(super) reason: String,
    delivery: DeliveryState,
}

/// What has become of a request without a response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DeliveryState {
    /// There was no connection.
    Unsent,
    /// Its connection has ended, and has certainly not passed it on. A new one may work.
    Unprocessed,
    /// It may have been executed.
    Unknown,
}

/// Whether another member may answer a call that can be repeated, after this error.
pub(super) fn is_retryable(error: &RpcError) -> bool {
    error.code == Code::Unavailable || RETRY_ELSEWHERE.contains(&&*error.text)
}

/// Whether the server has said that it ignores a request: by GOAWAY with an earlier stream, or by refusing the stream.
fn is_refused_stream_or_goaway(error: &hyper::Error) -> bool {
    let h2 = error.source().and_then(|cause| cause.downcast_ref::<h2::Error>());
    h2.is_some_and(|h2| {
        h2.is_remote() && (h2.is_go_away() || h2.reason() == Some(h2::Reason::REFUSED_STREAM))
    })
}

pub(super) fn find_method(path: &str) -> Option<&'static Method> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    proto::METHODS.iter().find(|method| method.name == name && method.service == service)
}

pub(super) fn unreachable_error(failures: &[String]) -> RpcError {
    RpcError::new(Code::Unavailable, members::unreachable_message(failures))
}

impl Upstream {
    /// Why no member serves. Go's client gives a watch up after `no leader`, so that is said only if a member says it.
    pub(super) fn outage_error(&self) -> RpcError {
        let mut failures = Vec::new();
        for member in self.members.listed() {
            match member.current_failure() {
                Some(reason) if reason == NO_LEADER => return RpcError::new(Code::Unavailable, NO_LEADER),
                reason => failures.extend(reason.map(|reason| format!("{}: {reason}", member.endpoint()))),
            }
        }
        unreachable_error(&failures)
    }

    pub(super) fn new(
        config: client::Config,
        has_certificate: bool,
        pings_when_idle: bool,
        limits: &Limits,
    ) -> Self {
        Self {
            members: Members::new(FAILURE_WAIT),
            config,
            via: ViaHeader::new(),
            has_certificate,
            pings_when_idle,
            limits: *limits,
        }
    }

    /// Forwards a call with one request.
    pub(super) async fn forward_unary(
        &self,
        method: &Method,
        headers: &HeaderMap,
        message: &[u8],
    ) -> Result<UpstreamResponse, RpcError> {
        let framed = add_frame_prefix(message);
        let candidates = if STICKY_SERVICES.contains(&method.service) {
            self.members.in_sticky_order()
        } else {
            self.members.in_failover_order()
        };
        // A member that is cut off from the others would let the call wait, although another one could answer. Only
        // if none has a leader is the call sent as it came.
        let is_for_one_member = matches!(method.service, "etcdserverpb.Maintenance" | "kvorumpb.Admission")
            || method.streams_out && method.name != "Observe";
        // Go's client logs in again when it resumes a watch, and gives the watch up if the login meets an election.
        let requires_leader = headers.contains_key(HAS_LEADER) && method.name != "Authenticate";
        let seeks_leader = candidates.len() > 1 && !is_for_one_member && !requires_leader;
        let mut attempts: Vec<_> =
            candidates.into_iter().rev().map(|member| (member, seeks_leader)).collect();
        let is_idempotent = method.streams_out || IDEMPOTENT_METHODS.contains(&method.name);
        let (mut failures, mut refused) = (Vec::new(), None);
        while let Some((member, adds_header)) = attempts.pop() {
            let mut headers = headers.clone();
            if adds_header {
                headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
            } else if !requires_leader {
                headers.remove(HAS_LEADER);
            }
            self.mark_forwarded(&mut headers);
            let is_untried = |other: &_| attempts.iter().any(|(untried, _)| Arc::ptr_eq(untried, other));
            let exchanged = tokio::select! {
                biased;
                exchanged = self.send_unary(&member, method, headers, framed.clone(), is_untried) => exchanged,
                () = self.members.wait_for_untried_failover(&member, is_untried), if is_idempotent && !attempts.is_empty() => {
                    Err(SendError { reason: "it is not healthy".to_owned(), delivery: DeliveryState::Unknown })
                }
            };
            let reply = match exchanged {
                Ok(reply) => reply,
                Err(SendError { reason, delivery }) => {
                    let failure = format!("{}: {reason}", member.endpoint());
                    if delivery == DeliveryState::Unknown && !is_idempotent {
                        let text = format!(
                            "proxy: no response from {failure}; the request may have been executed, and was not repeated"
                        );
                        return Err(RpcError::new(Code::Unavailable, text));
                    }
                    failures.push(failure);
                    continue;
                }
            };
            match reply.error() {
                Some(error) if error.text == NO_LEADER => {
                    member.mark_failed(Health::NoLeader, NO_LEADER);
                    if adds_header {
                        attempts.insert(0, (member, false));
                        continue;
                    }
                }
                Some(error) if RETRY_ELSEWHERE.contains(&&*error.text) => {}
                Some(error) if ApiError::is_stale_snapshot_text(&error.text) => {}
                Some(error) if is_idempotent && error.code == Code::Unavailable => {}
                _ => return Ok(reply),
            }
            refused = Some(reply);
        }
        refused.ok_or_else(|| unreachable_error(&failures))
    }

    /// Forwards a call with a stream of requests. It ends with its member.
    pub(super) async fn forward_stream(
        &self,
        method: &Method,
        headers: &HeaderMap,
        requests: Body,
    ) -> Result<UpstreamResponse, RpcError> {
        let mut failures = Vec::new();
        for member in self.members.in_failover_order() {
            if let Err(reason) = self.acquire_stream_slot(&member).await {
                failures.push(format!("{}: {reason}", member.endpoint()));
                continue;
            }
            return match self.open_stream(&member, method, headers.clone(), requests).await {
                Ok(response) => Ok(UpstreamResponse { response, first: None }),
                Err(error) => Err(connection_lost_error(&error.reason)),
            };
        }
        Err(unreachable_error(&failures))
    }

    /// A call of the proxy itself, which has no user.
    pub(super) async fn call<C: Call>(&self, request: &C, time_max: Duration) -> Result<C::Reply, RpcError> {
        self.call_path(C::PATH, request, time_max).await
    }

    /// Like [`Self::call`], for any method. Returns the first response.
    pub(super) async fn call_path<R: prost::Message + Default>(
        &self,
        path: &str,
        request: &impl prost::Message,
        time_max: Duration,
    ) -> Result<R, RpcError> {
        let method = find_method(path).expect("the proxy calls only known methods");
        let asking = async {
            let reply = self.forward_unary(method, &HeaderMap::new(), &request.encode_to_vec()).await?;
            MessageReader::new(reply, self.config.reply_bytes_max).next().await
        };
        let late = |_| Err(RpcError::new(Code::DeadlineExceeded, "context deadline exceeded"));
        wire::decode(tokio::time::timeout(time_max, asking).await.unwrap_or_else(late)?)
    }

    /// Sends a request, and waits until it is known whether the member refuses it. While it connects, it fails over to a
    /// healthy member that `is_untried`.
    pub(super) async fn send_unary(
        &self,
        member: &Arc<Member<Pool>>,
        method: &Method,
        headers: HeaderMap,
        framed: Bytes,
        is_untried: impl Fn(&Arc<Member<Pool>>) -> bool,
    ) -> Result<UpstreamResponse, SendError> {
        let mut sends = 1..SENDS_MAX;
        let mut response = loop {
            match self
                .send_request(member, method, headers.clone(), body::full_body(framed.clone()), &is_untried)
                .await
            {
                Err(error) if error.delivery == DeliveryState::Unprocessed && sends.next().is_some() => {}
                sent => break sent?,
            }
        };
        // A member refuses a snapshot only after the head of its response.
        let awaits_first = !method.streams_out || method.name == "Snapshot";
        let first = if awaits_first { response.body_mut().frame().await } else { None };
        let first = first.transpose().map_err(|error| SendError {
            reason: stdx::error_chain(&error),
            delivery: DeliveryState::Unknown,
        })?;
        Ok(UpstreamResponse { response, first })
    }

    /// Begins a caller's stream at one member.
    pub(super) async fn open_stream(
        &self,
        member: &Arc<Member<Pool>>,
        method: &Method,
        mut headers: HeaderMap,
        requests: Body,
    ) -> Result<Response<ResponseBody>, SendError> {
        self.mark_forwarded(&mut headers);
        self.send_request(member, method, headers, requests, |_| false).await
    }

    fn mark_forwarded(&self, headers: &mut HeaderMap) {
        if self.has_certificate {
            // The certificate was checked for a common name at the start, but its file can be replaced.
            headers.insert(FORWARDED_HEADER, HeaderValue::from_static("*/*"));
        }
    }

    async fn send_request(
        &self,
        member: &Arc<Member<Pool>>,
        method: &Method,
        mut headers: HeaderMap,
        requests: Body,
        is_untried: impl Fn(&Arc<Member<Pool>>) -> bool,
    ) -> Result<Response<ResponseBody>, SendError> {
        let unsent = |reason| SendError { reason, delivery: DeliveryState::Unsent };
        let (mut sender, slot) = if let Some(open) = member.connections.take_slot() {
            open
        } else {
            tokio::select! {
                opened = Box::pin(self.acquire_stream_slot(member)) => opened.map_err(unsent)?,
                () = self.members.wait_for_untried_failover(member, is_untried) => return Err(unsent("it is not healthy".to_owned())),
            }
        };
        headers.insert(TE, HeaderValue::from_static("trailers"));
        headers.entry(CONTENT_TYPE).or_insert(body::GRPC_CONTENT_TYPE);
        self.via.add_to_headers(&mut headers);
        let endpoint = member.endpoint();
        let uri =
            format!("http://{}/{}/{}", endpoint.authority(), method.service, method.name).parse::<Uri>();
        let mut request = Request::new(requests);
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = uri.map_err(|error| unsent(error.to_string()))?;
        *request.headers_mut() = headers;
        match sender.try_send_request(request).await {
            Ok(response) if response.status().is_success() => {
                Ok(response.map(|body| ResponseBody::new(body, Arc::clone(member), slot)))
            }
            // The answer of a load balancer.
            Ok(response) => Err(SendError {
                reason: format!("status {}", response.status()),
                delivery: DeliveryState::Unknown,
            }),
            Err(mut error) => {
                let is_returned = error.take_message().is_some();
                let error = error.into_error();
                let delivery = if is_returned || is_refused_stream_or_goaway(&error) {
                    DeliveryState::Unprocessed
                } else {
                    DeliveryState::Unknown
                };
                // The next call opens a new connection, and so finds out whether the member is gone.
                member.connections.retire_connection(&slot);
                Err(SendError { reason: stdx::error_chain(&error), delivery })
            }
        }
    }

    /// A slot on a connection, which is opened if there is none.
    pub(super) async fn acquire_stream_slot(
        &self,
        member: &Member<Pool>,
    ) -> Result<(SendRequest<Body>, StreamSlot), String> {
        let since = Instant::now();
        let _dialing = member.connections.dialing.lock().await;
        if let Some(open) = member.connections.take_slot() {
            return Ok(open);
        }
        // Those who have waited for an attempt share its failure. Otherwise, each would wait for the timeout in turn.
        if let Some(reason) = member.failure_reason_since(since) {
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
        let opened = opened
            .await
            .map_err(|failure| failure.reason)
            .inspect_err(|reason| drop(member.mark_unreachable(reason)))?;
        Ok((opened.clone(), member.connections.add_connection(opened)))
    }
}

/// The end of a stream whose connection has failed. Clients open it again.
pub(super) fn connection_lost_error(reason: &str) -> RpcError {
    RpcError::new(Code::Unavailable, format!("proxy: the connection to the member was lost: {reason}"))
}

/// The messages of a response that the proxy reads itself.
pub(super) struct MessageReader {
    reply: UpstreamResponse,
    reader: Reader,
}

impl MessageReader {
    pub(super) fn new(reply: UpstreamResponse, bytes_max: usize) -> Self {
        Self { reply, reader: Reader::new(bytes_max, Encoding::Identity) }
    }

    /// The member's own status, after [`Self::next`] has failed.
    pub(super) fn status(&self) -> Option<HeaderMap> {
        let all =
            self.reply.trailers_or_headers().iter().filter(|(name, _)| name.as_str().starts_with("grpc-"));
        let status: HeaderMap = all.map(|(name, value)| (name.clone(), value.clone())).collect();
        status.contains_key(wire::STATUS).then_some(status)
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
                    .map_err(|error| connection_lost_error(&stdx::error_chain(&error)))?,
            };
            match frame.map(Frame::into_data) {
                Some(Ok(chunk)) => self.reader.push(chunk),
                end => {
                    self.reply.first = end.and_then(Result::err);
                    return Err(self
                        .reply
                        .error()
                        .unwrap_or_else(|| connection_lost_error("the response has ended")));
                }
            }
        }
    }
}
