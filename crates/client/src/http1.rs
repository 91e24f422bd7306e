//! Plain HTTP requests, as used for the v2 API. Each request uses its own connection, unless its caller keeps one for a series.
//!
//! hyper speaks the protocol. The pooled client of hyper-util is not used: a write must go over a new connection, so that
//! a failure tells whether it may have been received.
//!
//! INVARIANT: responses larger than the configured limit are rejected.

use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderMap, Method, Request};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use stdx::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::client::{HAS_LEADER, REASON};
use crate::endpoint::Endpoint;
use crate::error::{ClientError, Failure};
use crate::race::ConnectionRace;
use crate::{Client, Config, connection};

/// An HTTP response.
#[derive(Debug)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The complete body.
    pub body: Bytes,
}

/// An HTTP request.
#[derive(Clone, Debug)]
pub struct HttpRequest {
    /// The method. Requests other than `GET` may change data.
    pub method: Method,
    /// The path with the query.
    pub path: String,
    /// The value of the `Authorization` header.
    pub authorization: Option<String>,
    /// The type of the body, if any.
    pub content_type: Option<&'static str>,
    /// The body; may be empty.
    pub body: Bytes,
}

impl HttpRequest {
    /// A `GET` request.
    pub fn get(path: &str) -> Self {
        Self {
            method: Method::GET,
            path: path.to_owned(),
            authorization: None,
            content_type: None,
            body: Bytes::new(),
        }
    }
}

/// The connection of the last request of a series, for the next one. Without it, a long series would use up the local ports.
#[derive(Debug, Default)]
pub struct KeptConnection(Option<Connection>);

#[derive(Debug)]
struct Connection {
    requests: http1::SendRequest<Full<Bytes>>,
    endpoint: Endpoint,
    /// Only the last endpoint is asked to wait until its member serves.
    is_last: bool,
    is_used: bool,
    /// The task that drives it, which is aborted on drop.
    _task: JoinSet<hyper::Result<()>>,
}

/// Why an endpoint did not respond.
struct SendError {
    failure: Failure,
    /// Whether the request may have been received.
    sent: bool,
}

impl Client {
    /// Sends a `GET` request for `path` (including the query), trying each endpoint once until one responds.
    /// `authorization` is the value of the `Authorization` header.
    pub async fn http_get(
        &self,
        path: &str,
        authorization: Option<&str>,
        timeout: Option<Duration>,
    ) -> Result<HttpResponse, ClientError> {
        let request =
            HttpRequest { authorization: authorization.map(str::to_owned), ..HttpRequest::get(path) };
        self.http_request(&request, timeout).await
    }

    /// Like [`Self::http_get`], with the token of an earlier call, if there is one. It does not log in.
    pub async fn http_get_with_token(
        &self,
        path: &str,
        timeout: Option<Duration>,
    ) -> Result<HttpResponse, ClientError> {
        match self.token().state() {
            crate::token::TokenState::Valid(token) => self.http_get(path, token.to_str().ok(), timeout).await,
            _ => self.http_get(path, None, timeout).await,
        }
    }

    /// Sends a request, trying each endpoint once until one responds. If it responds to a `GET` with a server error, the others
    /// are tried as well. A request other than `GET` is not repeated if it
    /// may have been received.
    pub async fn http_request(
        &self,
        request: &HttpRequest,
        time_max: Option<Duration>,
    ) -> Result<HttpResponse, ClientError> {
        self.http_request_in_series(&mut KeptConnection::default(), request, time_max).await
    }

    /// Like [`Self::http_request`], but it first tries the connection of the previous request. If the member closes that just then, a
    /// write fails with [`ClientError::Broken`] although it was not received.
    pub async fn http_request_in_series(
        &self,
        kept: &mut KeptConnection,
        request: &HttpRequest,
        time_max: Option<Duration>,
    ) -> Result<HttpResponse, ClientError> {
        if let Some(mut connection) = kept.0.take() {
            match limit_time(time_max, connection.send(self.config(), request)).await {
                Ok(page) if !may_try_elsewhere(request, &page) => {
                    kept.0 = Some(connection);
                    return Ok(page);
                }
                Err(error) if error.sent && request.method != Method::GET => {
                    return Err(ClientError::Broken {
                        failure: error.failure.at(connection.endpoint.to_string()),
                    });
                }
                _ => {}
            }
        }
        let (mut failures, mut broken) = (Vec::new(), None);
        let endpoints: Vec<_> = self.endpoints().collect();
        let (mut untried, mut race) = (0..endpoints.len(), ConnectionRace::new(endpoints.len()));
        while !untried.is_empty() || !race.pending.is_empty() {
            if let Some(number) = untried.next() {
                let (client, endpoint) = (self.clone(), endpoints[number].clone());
                race.start(number, async move {
                    connection::prefetch_dns(&endpoint).await;
                    let time_max = time_max.unwrap_or(Duration::MAX);
                    let opened = timeout(time_max, connection::open_http1(&endpoint, client.config())).await;
                    opened.unwrap_or_else(|_| Err(Failure::other(format!("no answer within {time_max:?}"))))
                });
            }
            let Some((number, stream)) = race.next().await else { continue };
            let (endpoint, is_last) = (endpoints[number], untried.is_empty() && race.pending.is_empty());
            let asked = async {
                let mut connection = Connection::start(stream, endpoint.clone(), is_last).await?;
                Ok((connection.send(self.config(), request).await?, connection))
            };
            match limit_time(time_max, asked).await {
                Ok((page, _)) if may_try_elsewhere(request, &page) => {
                    // 507 says that a smaller request would work. Older members answer 500 for every cause.
                    if broken.is_none() || page.status == 507 {
                        broken = Some(page);
                    }
                }
                Ok((page, connection)) => {
                    kept.0 = Some(connection);
                    return Ok(page);
                }
                Err(error) => {
                    let failure = error.failure.at(endpoint.to_string());
                    if error.sent && request.method != Method::GET {
                        return Err(ClientError::Broken { failure });
                    }
                    failures.push(failure);
                }
            }
        }
        broken.ok_or(ClientError::Deadline { failures, may_have_happened: false })
    }
}

/// As in Go's v2 client: another member may be healthy.
fn may_try_elsewhere(request: &HttpRequest, page: &HttpResponse) -> bool {
    page.status >= 500 && (request.method == Method::GET || page.headers.contains_key(REASON))
}

async fn limit_time<T>(
    time_max: Option<Duration>,
    exchange: impl Future<Output = Result<T, SendError>>,
) -> Result<T, SendError> {
    let Some(time_max) = time_max else { return exchange.await };
    let late = |_| Err(SendError::lost(Failure::other(format!("no answer within {time_max:?}"))));
    timeout(time_max, exchange).await.unwrap_or_else(late)
}

impl SendError {
    fn unsent(failure: Failure) -> Self {
        Self { failure, sent: false }
    }

    fn lost(failure: Failure) -> Self {
        Self { failure, sent: true }
    }
}

impl Connection {
    fn start(
        stream: Result<Box<dyn connection::Transport>, Failure>,
        endpoint: Endpoint,
        is_last: bool,
    ) -> BoxFuture<'static, Result<Self, SendError>> {
        Box::pin(async move {
            let handshake = http1::handshake(TokioIo::new(stream.map_err(SendError::unsent)?)).await;
            let (requests, connection) =
                handshake.map_err(|error| SendError::unsent(Failure::of_root_cause(&error)))?;
            let mut task = JoinSet::new();
            task.spawn(connection);
            Ok(Self { requests, endpoint, is_last, is_used: false, _task: task })
        })
    }

    fn send<'a>(
        &'a mut self,
        config: &'a Config,
        wanted: &'a HttpRequest,
    ) -> BoxFuture<'a, Result<HttpResponse, SendError>> {
        Box::pin(async move {
            let mut request = Request::builder()
                .method(wanted.method.clone())
                .uri(wanted.path.as_str())
                .header(HOST, self.endpoint.authority());
            if let Some(authorization) = &wanted.authorization {
                request = request.header(AUTHORIZATION, authorization);
            }
            if !self.is_last {
                request = request.header(HAS_LEADER, "true");
            }
            if let Some(kind) = wanted.content_type {
                request = request.header(CONTENT_TYPE, kind);
            }
            let request = request
                .body(Full::new(wanted.body.clone()))
                .map_err(|error| SendError::unsent(Failure::other(error.to_string())))?;
            // A new connection takes its request at once, so that the response tells why it has failed.
            if std::mem::replace(&mut self.is_used, true) {
                self.requests
                    .ready()
                    .await
                    .map_err(|error| SendError::unsent(Failure::of_root_cause(&error)))?;
            }
            let response = self.requests.send_request(request).await;
            let (head, body) =
                response.map_err(|error| SendError::lost(Failure::of_root_cause(&error)))?.into_parts();
            let body = Limited::new(body, config.reply_bytes_max).collect().await;
            let body = body.map_err(|error| SendError::lost(Failure::other(error.to_string())))?.to_bytes();
            Ok(HttpResponse { status: head.status.as_u16(), headers: head.headers, body })
        })
    }
}
