//! Sends an HTTP/1 request to the first member that answers, over connections that are kept for later requests.
//!
//! INVARIANT: only `GET` and `HEAD` go to another member after they may have been received.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::{HeaderMap, Method, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::members::{Member, Members};
use crate::v2::V2Proxy;
use crate::v2::deadlines::Deadlines;

/// Maximum number of unused connections to one member. The same as in etcd.
const IDLE_CONNECTIONS_MAX: usize = 128;
/// An older unused connection is not used again. If the member closed it at that moment, a write would fail.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);

type Idle = Mutex<Vec<(SendRequest<Full<Bytes>>, Instant)>>;

/// A request that can be sent several times.
pub(super) struct Outgoing {
    pub(super) method: Method,
    /// The path with the query.
    pub(super) target: String,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Outgoing {
    pub(super) fn get(target: &str) -> Self {
        Self { method: Method::GET, target: target.to_owned(), headers: HeaderMap::new(), body: Bytes::new() }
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

pub(super) struct Upstream {
    pub(super) members: Members<Idle>,
    /// A member has failed, so the member list may have changed.
    pub(super) failed: Notify,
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
            config: client::Config { dial_timeout: settings.dial_timeout, tls, ..client::Config::default() },
            read_timeout: settings.read_timeout,
            write_timeout: settings.write_timeout,
        }
    }

    pub(super) async fn send(&self, outgoing: &Outgoing) -> Result<Response<Incoming>, ForwardError> {
        let is_repeatable = matches!(outgoing.method, Method::GET | Method::HEAD);
        let mut failures = Vec::new();
        for member in self.members.candidates() {
            let (reason, is_sent) = match self.send_to(&member, outgoing).await {
                // It may be cut off from the others, so that later requests should try them first.
                Ok(response) if matches!(response.status().as_u16(), 500 | 503) => {
                    member.fail(&format!("status {}", response.status()));
                    return Ok(response);
                }
                Ok(response) => {
                    member.succeed();
                    return Ok(response);
                }
                Err(failure) => failure,
            };
            self.failed.notify_one();
            let failure = member.fail(&reason);
            if is_sent && !is_repeatable {
                return Err(ForwardError::Unanswered(failure));
            }
            failures.push(failure);
        }
        Err(if failures.is_empty() { ForwardError::NoMembers } else { ForwardError::Unreachable(failures) })
    }

    /// The error is the reason, and whether the request may have been received.
    async fn send_to(
        &self,
        member: &Arc<Member<Idle>>,
        outgoing: &Outgoing,
    ) -> Result<Response<Incoming>, (String, bool)> {
        let mut request = Request::new(Full::new(outgoing.body.clone()));
        *request.method_mut() = outgoing.method.clone();
        *request.uri_mut() = outgoing.target.parse().map_err(|error| (stdx::chain(&error), false))?;
        request.headers_mut().clone_from(&outgoing.headers);
        if let Ok(host) = member.endpoint().authority().parse() {
            request.headers_mut().entry(HOST).or_insert(host);
        }
        loop {
            let idle = {
                let mut idle = member.connections.lock();
                idle.retain(|(sender, since)| sender.is_ready() && since.elapsed() < IDLE_TIME_MAX);
                idle.pop()
            };
            let is_new = idle.is_none();
            let mut sender = match idle {
                Some((sender, _)) => sender,
                None => self.connect(member).await.map_err(|reason| (reason, false))?,
            };
            match sender.try_send_request(request).await {
                Ok(response) => {
                    tokio::spawn(keep(Arc::clone(member), sender));
                    return Ok(response);
                }
                Err(mut error) => match error.take_message() {
                    Some(unsent) if !is_new => request = unsent,
                    unsent => return Err((stdx::chain(&error.into_error()), unsent.is_none())),
                },
            }
        }
    }

    async fn connect(&self, member: &Member<Idle>) -> Result<SendRequest<Full<Bytes>>, String> {
        let stream = client::open_http1(member.endpoint(), &self.config).await?;
        let stream = TokioIo::new(Deadlines::new(stream, self.read_timeout, self.write_timeout));
        let (sender, connection) = http1::handshake(stream).await.map_err(|error| stdx::chain(&error))?;
        // If the connection fails, its request returns the error.
        tokio::spawn(async move { drop(connection.await) });
        Ok(sender)
    }
}

/// Keeps a connection for another request, once its response is complete.
async fn keep(member: Arc<Member<Idle>>, mut sender: SendRequest<Full<Bytes>>) {
    if sender.ready().await.is_ok() {
        let mut idle = member.connections.lock();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push((sender, Instant::now()));
        }
    }
}
