//! Sends an HTTP/1 request to the member that the proxy stays with, over connections that are kept for later requests.
//!
//! INVARIANT: only `GET` and `HEAD` go to another member after they may have been executed.
//! INVARIANT: a request marks its member as failed only if it cannot connect, or loops. Otherwise one client could make
//! all fail over.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gateway::wire;
use http::header::HOST;
use http::uri::PathAndQuery;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::body::{self, Body};
use crate::loop_detection::{LOOP_ERROR, ViaHeader};
use crate::members::{Health, Member, Members};
use crate::v2::V2Proxy;
use crate::v2::timeout_stream::TimeoutStream;

/// Maximum number of unused connections to one member. The same as in etcd.
const IDLE_CONNECTIONS_MAX: usize = 128;
/// An older unused connection is not used again. If the member closed it at that moment, a write would fail.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// After a failover, how long the old member may still answer requests that cannot be repeated.
const GRACE_TIME: Duration = Duration::from_secs(1);
/// Maximum number of times that a request fails over without giving up on its member.
const FAILOVERS_MAX: usize = 3;

pub(super) type IdleConnections = Mutex<Vec<(SendRequest<Full<Bytes>>, Instant)>>;

/// A request that can be sent several times.
pub(super) struct OutgoingRequest {
    pub(super) method: Method,
    pub(super) target: PathAndQuery,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// Whether its caller may be on another machine.
    pub(super) is_from_remote: bool,
}

impl OutgoingRequest {
    pub(super) fn get(target: &'static str) -> Self {
        let target = PathAndQuery::from_static(target);
        Self {
            method: Method::GET,
            target,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            is_from_remote: false,
        }
    }

    fn is_retryable(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD)
    }
}

/// Why there is no response. The first two texts begin like etcd's.
#[derive(Debug, thiserror::Error)]
pub(super) enum ForwardError {
    #[error("httpproxy: zero endpoints currently available; no member has answered on its peer URL yet")]
    NoMembers,
    #[error("httpproxy: unable to get response from {} endpoint(s): no member is reachable ({})", .0.len(), .0.join("; "))]
    Unreachable(Vec<String>),
    #[error("httpproxy: no response from {0}; the request may have been executed, and was not repeated")]
    Unanswered(String),
}

/// Why one member has not answered.
pub(super) enum AttemptError {
    /// The request has not reached a member, and the endpoint has this health.
    Unsent(Health, String),
    /// It may have been received.
    Unanswered(String),
    /// A write was not sent, or a read was not answered, when another member was healthier.
    Failover(String),
}

/// A response, and who sends it.
pub(super) struct UpstreamResponse {
    pub(super) response: Response<Incoming>,
    pub(super) member: Arc<Member<IdleConnections>>,
}

pub(super) struct Upstream {
    pub(super) members: Members<IdleConnections>,
    /// A member has failed, so the member list may have changed.
    pub(super) failed: Notify,
    via: ViaHeader,
    config: client::Config,
    read_timeout: Duration,
    write_timeout: Duration,
}

impl Upstream {
    pub(super) fn new(settings: &V2Proxy) -> Self {
        let tls = settings.client_tls.clone().map(client::Tls::from_client);
        Self {
            members: Members::new(settings.failure_wait),
            failed: Notify::new(),
            via: ViaHeader::new(),
            config: client::Config { dial_timeout: settings.dial_timeout, tls, ..client::Config::default() },
            read_timeout: settings.read_timeout,
            write_timeout: settings.write_timeout,
        }
    }

    /// The response to a request with these headers, if this proxy has sent it.
    pub(super) fn loop_detected_response(&self, headers: &HeaderMap) -> Option<Response<Body>> {
        self.via.is_in_headers(headers).then(|| {
            let mut response = body::http_error(StatusCode::LOOP_DETECTED, LOOP_ERROR);
            // Other proxies in the loop only pass it on.
            self.via.add_to_headers(response.headers_mut());
            response
        })
    }

    pub(super) async fn send(&self, outgoing: &OutgoingRequest) -> Result<UpstreamResponse, ForwardError> {
        let (mut failed, mut failures, mut moves) = (Vec::new(), Vec::new(), 0);
        let mut first_refusal = None;
        while let Some(member) = self
            .members
            .in_sticky_order()
            .into_iter()
            .find(|member| !failed.iter().any(|one| Arc::ptr_eq(one, member)))
            // A frozen member accepts the request, and would keep the client from ever getting the refusal.
            .filter(|member| first_refusal.is_none() || member.health() < Health::Unreachable)
        {
            let described = |reason| format!("{}: {reason}", member.endpoint());
            failures.push(match self.try_send(&member, outgoing, Some(&failed)).await {
                // The member has not executed it, and the probes may not have noticed yet that it no longer serves.
                Ok(response) if response.headers().contains_key(wire::REASON) => {
                    first_refusal.get_or_insert(UpstreamResponse { response, member: Arc::clone(&member) });
                    failed.push(member);
                    continue;
                }
                Ok(response) => return Ok(UpstreamResponse { response, member }),
                Err(AttemptError::Unsent(health, reason)) => {
                    self.failed.notify_one();
                    member.mark_failed(health, &reason)
                }
                Err(AttemptError::Unanswered(reason)) if !outgoing.is_retryable() => {
                    return Err(ForwardError::Unanswered(described(reason)));
                }
                Err(AttemptError::Failover(_)) if moves < FAILOVERS_MAX => {
                    moves += 1;
                    continue;
                }
                Err(AttemptError::Unanswered(reason) | AttemptError::Failover(reason)) => described(reason),
            });
            failed.push(member);
        }
        if let Some(refusal) = first_refusal {
            return Ok(refusal);
        }
        // Only loops are not tried.
        if failures.is_empty() {
            failures.extend(
                self.members
                    .weighted_endpoints()
                    .iter()
                    .map(|target| format!("{}: {LOOP_ERROR}", target.endpoint)),
            );
        }
        Err(if failures.is_empty() { ForwardError::NoMembers } else { ForwardError::Unreachable(failures) })
    }

    /// Returns when a failover from `member` is due, and it has the health `limit` or a worse one after [`GRACE_TIME`].
    pub(super) async fn wait_until_member_fails(&self, member: &Member<IdleConnections>, limit: Health) {
        loop {
            self.members.wait_for_failover(member).await;
            sleep(GRACE_TIME).await;
            if member.health() >= limit {
                return;
            }
        }
    }

    /// Sends a request to this member, whatever its health is.
    pub(super) async fn send_to_member(
        &self,
        member: &Arc<Member<IdleConnections>>,
        outgoing: &OutgoingRequest,
    ) -> Result<Response<Incoming>, AttemptError> {
        self.try_send(member, outgoing, None).await
    }

    /// With `failed`, it fails over from `member` to a healthy one that is not among them.
    async fn try_send(
        &self,
        member: &Arc<Member<IdleConnections>>,
        outgoing: &OutgoingRequest,
        failed: Option<&[Arc<Member<IdleConnections>>]>,
    ) -> Result<Response<Incoming>, AttemptError> {
        let shutdown = async |is_final: bool| {
            let Some(failed) = failed else { return std::future::pending().await };
            if is_final {
                // Without a leader, the member ends the request itself.
                self.wait_until_member_fails(member, Health::Unreachable).await;
                return AttemptError::Unanswered("it does not answer".to_owned());
            }
            self.members
                .wait_for_untried_failover(member, |other| !failed.iter().any(|one| Arc::ptr_eq(one, other)))
                .await;
            AttemptError::Failover("it is not healthy".to_owned())
        };
        let mut may_reuse = true;
        loop {
            let idle = may_reuse.then(|| take_idle_connection(member)).flatten();
            let is_new = idle.is_none();
            let mut sender = if let Some(sender) = idle {
                sender
            } else {
                tokio::select! {
                    biased;
                    opened = self.connect(member) => {
                        opened.map_err(|reason| AttemptError::Unsent(Health::Unreachable, reason))?
                    }
                    error = shutdown(false) => return Err(error),
                }
            };
            let request = self.build_request(member, outgoing);
            let sent = tokio::select! {
                biased;
                sent = sender.try_send_request(request) => sent,
                error = shutdown(!outgoing.is_retryable()) => return Err(error),
            };
            let mut error = match sent {
                Ok(response)
                    if response.status() == StatusCode::LOOP_DETECTED
                        && self.via.is_in_headers(response.headers()) =>
                {
                    return Err(AttemptError::Unsent(Health::Loop, LOOP_ERROR.to_owned()));
                }
                Ok(response) => {
                    tokio::spawn(return_to_pool(Arc::clone(member), sender));
                    return Ok(response);
                }
                Err(error) => error,
            };
            let (is_sent, reason) = (error.take_message().is_none(), stdx::error_chain(&error.into_error()));
            if is_sent && (is_new || !outgoing.is_retryable()) {
                return Err(AttemptError::Unanswered(reason));
            }
            if is_new {
                return Err(AttemptError::Unsent(Health::Unreachable, reason));
            }
            // Only this connection may have failed, and another member may lack the client's last write.
            may_reuse = false;
        }
    }

    fn build_request(
        &self,
        member: &Member<IdleConnections>,
        outgoing: &OutgoingRequest,
    ) -> Request<Full<Bytes>> {
        let mut request = Request::new(Full::new(outgoing.body.clone()));
        *request.method_mut() = outgoing.method.clone();
        *request.uri_mut() = outgoing.target.clone().into();
        request.headers_mut().clone_from(&outgoing.headers);
        // Over TLS, the member judges an origin that the proxy does not list, because the proxy may show a certificate.
        if !member.endpoint().is_secure(self.config.prefers_tls) {
            cors::strip_browser_headers(request.headers_mut());
        } else if outgoing.is_from_remote
            && self.config.tls.as_ref().is_some_and(|tls| tls.grpc_client().may_name_user())
        {
            wire::mark_anonymous(&mut request);
        }
        self.via.add_to_headers(request.headers_mut());
        if let Ok(host) = member.endpoint().authority().parse() {
            request.headers_mut().entry(HOST).or_insert(host);
        }
        request
    }

    async fn connect(&self, member: &Member<IdleConnections>) -> Result<SendRequest<Full<Bytes>>, String> {
        let stream =
            client::open_http1(member.endpoint(), &self.config).await.map_err(|failure| failure.reason)?;
        let stream = TokioIo::new(TimeoutStream::new(stream, self.read_timeout, self.write_timeout));
        let (sender, connection) =
            http1::handshake(stream).await.map_err(|error| stdx::error_chain(&error))?;
        // If the connection fails, its request returns the error.
        tokio::spawn(async move { drop(connection.await) });
        Ok(sender)
    }
}

fn take_idle_connection(member: &Member<IdleConnections>) -> Option<SendRequest<Full<Bytes>>> {
    let mut idle = member.connections.lock();
    idle.retain(|(sender, since)| sender.is_ready() && since.elapsed() < IDLE_TIME_MAX);
    idle.pop().map(|(sender, _)| sender)
}

/// Keeps a connection for another request, once its response is complete.
async fn return_to_pool(member: Arc<Member<IdleConnections>>, mut sender: SendRequest<Full<Bytes>>) {
    if sender.ready().await.is_ok() {
        let mut idle = member.connections.lock();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push((sender, Instant::now()));
        }
    }
}
