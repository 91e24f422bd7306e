//! Requests to other members over HTTP/1.1: GET, or POST for inquiries.
//!
//! INVARIANT: every response has a maximum size, and ends when nothing arrives for a limited time.

use std::collections::VecDeque;
use std::error::Error;
use std::io::ErrorKind;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use http::header::HeaderMap;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use serde::{Deserialize, Serialize};
use stdx::SyncBoxFuture;
use tls::{Client, ConnectError, RejectionKind};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use types::{ClusterId, MemberId, MemberRecord};

use crate::config::transfer_time_max;
use crate::frame::{FrameDecoder, FrameError};
use crate::peer_conn::{Address, AddressError};
use crate::peer_headers;
use crate::pool::ConnectionPool;
use crate::remote_peer::RemotePeer;
use crate::state::TransportState;

/// A response is aborted if no data arrives for this long.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for establishing a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a response to [`get_url`], in bytes.
pub(crate) const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Maximum size of an error text, in bytes. The rest is ignored.
const ERROR_BYTES_MAX: usize = 1024;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The member is not a known peer.
    #[error("member {0} is not a peer")]
    Unknown(MemberId),
    /// Its URL is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The connection could not be established.
    #[error("cannot reach {url}")]
    Dial {
        /// The URL.
        url: String,
        /// What kind of reason it is.
        kind: DialFailure,
        /// The reason.
        #[source]
        source: std::io::Error,
    },
    /// The connection broke, or the response is not HTTP.
    #[error("the connection broke before the response was complete")]
    Broken(#[from] hyper::Error),
    /// The path is invalid.
    #[error("the request is malformed")]
    Malformed(#[from] http::Error),
    /// Nothing was received within the time limit.
    #[error("no response within {0:?}")]
    Silence(Duration),
    /// A response with another status than 200.
    #[error("refused ({status}): {reason}")]
    Refused {
        /// The status.
        status: u16,
        /// The error text.
        reason: String,
    },
    /// The response exceeds the size limit.
    #[error("the response is longer than {0} bytes")]
    Long(usize),
    /// A frame is damaged.
    #[error("the response is damaged")]
    Corrupt(#[from] FrameError),
    /// The response ends within a frame.
    #[error("the response is incomplete")]
    Unfinished,
    /// The response is not valid JSON.
    #[error("the response is not a valid member list")]
    Members(#[from] serde_json::Error),
}

/// How a request has failed before its response began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialFailure {
    /// Nothing listens at the address.
    ConnectionRefused,
    /// TLS has ended the connection.
    Tls(RejectionKind),
    /// The peer has closed the established connection, without saying why.
    Closed,
    /// Any other way.
    Other,
}

impl DialFailure {
    fn of(error: &(dyn Error + 'static)) -> Self {
        let causes = || std::iter::successors(Some(error), |&error| error.source());
        let Some(cause) = causes().find_map(|cause| cause.downcast_ref::<std::io::Error>()) else {
            let mut http = causes().filter_map(|cause| cause.downcast_ref::<hyper::Error>());
            let is_closed = http.any(|error| error.is_incomplete_message() || error.is_canceled());
            return if is_closed { Self::Closed } else { Self::Other };
        };
        match (cause.get_ref().and_then(|inner| inner.downcast_ref::<ConnectError>()), cause.kind()) {
            (Some(ConnectError::Refused(_, kind)), _) => Self::Tls(*kind),
            (None, ErrorKind::ConnectionRefused) => Self::ConnectionRefused,
            (None, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {
                Self::Closed
            }
            _ => Self::Other,
        }
    }
}

/// A response to [`get_url`].
#[derive(Clone, Debug)]
pub struct FullResponse {
    /// The HTTP status.
    pub status: u16,
    /// The cluster id in the response, if there is one.
    pub cluster: Option<ClusterId>,
    /// The body.
    pub body: Bytes,
}

/// The members of a cluster, as reported by one of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberList {
    /// The cluster id, if the member reports it.
    pub cluster: Option<ClusterId>,
    /// All members.
    pub members: Vec<MemberRecord>,
}

/// A member in the JSON format of etcd's peer port.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MemberJson {
    id: u64,
    #[serde(rename = "peerURLs", default)]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    learner: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
}

impl From<MemberRecord> for MemberJson {
    fn from(member: MemberRecord) -> Self {
        Self {
            id: member.id.0,
            peer_urls: Some(member.peer_urls),
            learner: member.learner,
            name: member.name,
            client_urls: member.client_urls,
        }
    }
}

/// Requests `path` from `url`, of which only scheme, host and port are used. This works without a transport, and does
/// not identify the sender. `tls` is needed for https. `time_max` applies to each step after the lookup: the connection
/// with its TLS handshake, the head of the response, and the body, which gets more time while it arrives.
pub async fn get_url(
    url: &str,
    path: &str,
    tls: Option<&Client>,
    time_max: Duration,
) -> Result<FullResponse, FetchError> {
    request_url(url, path, None, tls, time_max).await
}

/// Like [`get_url`], with a POST.
pub async fn post_url(
    url: &str,
    path: &str,
    body: Bytes,
    tls: Option<&Client>,
    time_max: Duration,
) -> Result<FullResponse, FetchError> {
    request_url(url, path, Some(body), tls, time_max).await
}

/// Like [`get_url`]. With a body, it is a POST.
pub(crate) fn request_url<'a>(
    url: &'a str,
    path: &'a str,
    body: Option<Bytes>,
    tls: Option<&'a Client>,
    time_max: Duration,
) -> SyncBoxFuture<'a, Result<FullResponse, FetchError>> {
    Box::pin(async move {
        let address = Address::parse(url)?;
        if !address.is_unix {
            net::prefetch(address.host()).await;
        }
        let pool = ConnectionPool::new(&Handle::current(), tls.cloned(), DIAL_TIMEOUT.min(time_max));
        let step_max = time_max.min(READ_TIMEOUT);
        let mut request = pin!(Response::send_request(&pool, url, path, body, HeaderMap::new()));
        let mut response = loop {
            tokio::select! {
                biased;
                response = &mut request => break response?,
                () = pool.connected() => {}
                () = sleep(step_max) => return Err(FetchError::Silence(step_max)),
            }
        };
        let (status, cluster) = (response.status.as_u16(), response.cluster);
        let body = response.collect_body(RESPONSE_BYTES_MAX, Some(time_max)).await?;
        Ok(FullResponse { status, cluster, body })
    })
}

/// Requests the member list from `url`. `tls` is needed for https.
pub async fn get_members(
    url: &str,
    tls: Option<&Client>,
    time_max: Duration,
) -> Result<MemberList, FetchError> {
    let response = get_url(url, "/members", tls, time_max).await?;
    if response.status != StatusCode::OK {
        return Err(response.to_refusal());
    }
    let members: Vec<MemberJson> = serde_json::from_slice(&response.body)?;
    Ok(MemberList {
        cluster: response.cluster,
        members: members.into_iter().map(MemberRecord::from).collect(),
    })
}

impl FullResponse {
    pub(crate) fn to_refusal(&self) -> FetchError {
        let reason = String::from_utf8_lossy(&self.body).trim().chars().take(ERROR_BYTES_MAX).collect();
        FetchError::Refused { status: self.status, reason }
    }
}

impl From<MemberJson> for MemberRecord {
    fn from(member: MemberJson) -> Self {
        Self {
            id: MemberId(member.id),
            name: member.name,
            peer_urls: member.peer_urls.unwrap_or_default(),
            client_urls: member.client_urls,
            learner: member.learner,
        }
    }
}

/// Sends a request to a peer, trying its URLs in turn. With a body, it is a POST.
pub(crate) async fn request_peer(
    shared: &TransportState,
    peer: &RemotePeer,
    path: &str,
    inquiry: Option<Bytes>,
) -> Result<Response, FetchError> {
    let mut last = FetchError::Unknown(peer.id);
    let config = &shared.config;
    let pool = peer.get_or_create_pool(|| {
        ConnectionPool::new(&shared.handle, config.tls.as_deref().cloned(), config.dial_timeout())
    });
    for url in &peer.urls() {
        let send = || Response::send_request(&pool, url, path, inquiry.clone(), shared.request_headers(peer));
        let request = async {
            let response = send().await?;
            peer.answer_challenge(config, response.challenge);
            if response.status == StatusCode::UNAUTHORIZED { send().await } else { Ok(response) }
        };
        match timeout(READ_TIMEOUT, request).await.unwrap_or(Err(FetchError::Silence(READ_TIMEOUT))) {
            Ok(response) => return response.error_for_status().await,
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// The cause of an error of the pool, whose own text says nothing.
fn source_as_io_error(error: &(dyn Error + 'static)) -> std::io::Error {
    let cause = error.source().unwrap_or(error);
    let kind = cause.downcast_ref().map_or(ErrorKind::Other, std::io::Error::kind);
    std::io::Error::new(kind, stdx::error_chain(cause))
}

/// A response whose body has not been read yet.
#[derive(Debug)]
pub struct Response {
    status: StatusCode,
    cluster: Option<ClusterId>,
    challenge: Option<u64>,
    body: Incoming,
    decoder: FrameDecoder,
    ready: VecDeque<Bytes>,
    /// The wall clock of a member when it answered, in milliseconds since 1970.
    pub(crate) wall_ms: Option<i64>,
}

impl Response {
    async fn send_request(
        pool: &ConnectionPool,
        url: &str,
        path: &str,
        inquiry: Option<Bytes>,
        headers: HeaderMap,
    ) -> Result<Self, FetchError> {
        let address = Address::parse(url)?;
        let uri = format!("{}://{}{path}", address.scheme(), address.authority);
        let request = if inquiry.is_some() { Request::post(uri) } else { Request::get(uri) };
        let mut request = request.body(Full::new(inquiry.unwrap_or_default()))?;
        *request.headers_mut() = headers;
        let response = pool.request(request).await;
        let unreachable = |error| FetchError::Dial {
            url: url.to_owned(),
            kind: DialFailure::of(&error),
            source: source_as_io_error(&error),
        };
        let (parts, body) = response.map_err(unreachable)?.into_parts();
        Ok(Self {
            status: parts.status,
            cluster: peer_headers::cluster_id(&parts.headers),
            challenge: peer_headers::challenge(parts.status, &parts.headers),
            body,
            decoder: FrameDecoder::default(),
            ready: VecDeque::new(),
            wall_ms: parts.headers.get(peer_headers::TIME).and_then(|time| time.to_str().ok()?.parse().ok()),
        })
    }

    /// Turns a response with an error status into an error.
    async fn error_for_status(mut self) -> Result<Self, FetchError> {
        if self.status == StatusCode::OK {
            return Ok(self);
        }
        let body = self.collect_body(ERROR_BYTES_MAX, None).await.unwrap_or_default();
        let reason = String::from_utf8_lossy(&body).trim().to_owned();
        Err(FetchError::Refused { status: self.status.as_u16(), reason })
    }

    /// Reads the next frame of a body that consists of frames, such as a snapshot file. `None` at the end.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, FetchError> {
        loop {
            if let Some(chunk) = self.ready.pop_front() {
                return Ok(Some(chunk));
            }
            match self.next_http_data_frame().await? {
                Some(data) => {
                    let mut ready = Vec::new();
                    self.decoder.push(data, &mut ready)?;
                    self.ready.extend(ready);
                }
                None if self.decoder.has_partial_frame() => return Err(FetchError::Unfinished),
                None => return Ok(None),
            }
        }
    }

    /// Reads the whole body, without frames. Fails if it is longer than `bytes_max`.
    pub async fn read_to_end(mut self, bytes_max: usize) -> Result<Bytes, FetchError> {
        self.collect_body(bytes_max, None).await
    }

    /// The bytes that have arrived extend `time_max` by their time on the slowest link. So a sender that trickles is still cut off.
    async fn collect_body(
        &mut self,
        bytes_max: usize,
        time_max: Option<Duration>,
    ) -> Result<Bytes, FetchError> {
        let (began, mut body) = (Instant::now(), Vec::new());
        loop {
            let data = match time_max {
                Some(time_max) => {
                    let left = time_max
                        .saturating_add(transfer_time_max(body.len()))
                        .saturating_sub(began.elapsed());
                    let next = timeout(left.min(time_max), self.next_http_data_frame());
                    next.await.map_err(|_| FetchError::Silence(time_max))??
                }
                None => self.next_http_data_frame().await?,
            };
            let Some(data) = data else { break };
            if body.len() + data.len() > bytes_max {
                return Err(FetchError::Long(bytes_max));
            }
            body.extend_from_slice(&data);
        }
        Ok(body.into())
    }

    async fn next_http_data_frame(&mut self) -> Result<Option<Bytes>, FetchError> {
        loop {
            let frame = timeout(READ_TIMEOUT, self.body.frame()).await;
            match frame.map_err(|_| FetchError::Silence(READ_TIMEOUT))? {
                None => return Ok(None),
                Some(frame) => {
                    if let Ok(data) = frame?.into_data() {
                        return Ok(Some(data));
                    }
                }
            }
        }
    }
}
