//! The responses of the peer port to each [`Route`], apart from streams.
//!
//! INVARIANT: a route needs a member's proof unless [`respond`] lists it as public.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, HeaderName, HeaderValue, ORIGIN};
use http::{Method, Response, StatusCode, Uri, request};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;
use types::{ClusterId, Index, MemberId, MemberRecord};

use crate::Route;
use crate::fetch::MemberJson;
use crate::frame::FrameEncoder;
use crate::join::JoinResponse;
use crate::peer_headers::{self, HandshakeError};
use crate::port::InboundConn;
use crate::response_body::{ResponseBody, WRITE_TIMEOUT};
use crate::state::TransportState;

/// Files are read and sent in chunks of this size, in bytes.
const CHUNK_BYTES: usize = 1 << 20;
/// Maximum number of chunks that are read ahead.
const CHUNKS_MAX: usize = 2;

/// Maximum size of an inquiry and of its response, in bytes.
pub const INQUIRY_BYTES_MAX: usize = 256 << 10;
const JSON: &str = "application/json";
const PLAIN: &str = "text/plain; charset=utf-8";

/// A successful response of a member that is still starting, and so has no transport yet.
pub struct RouteResponse {
    /// The cluster that it belongs to, or would bootstrap.
    pub cluster: ClusterId,
    /// The media type of the body.
    pub content_type: &'static str,
    /// The body.
    pub body: Bytes,
}

/// Answers a request. Only HTTP/1 passes on a body.
pub(crate) async fn respond(
    shared: &Arc<TransportState>,
    conn: &InboundConn,
    request: &request::Parts,
    body: Option<Incoming>,
) -> Response<ResponseBody> {
    let Some(route) = Route::find(&request.method, request.uri.path()) else {
        return unknown_route_response(shared, request);
    };
    match (route, body) {
        (Route::Version, _) => version_response(shared, conn, request),
        (Route::Members, _) => with_cluster_id_header(
            shared,
            text_response(StatusCode::OK, JSON, members_json(shared.peer_api.members())),
        ),
        (Route::Status, _) => status_response(shared),
        (Route::Announcement, Some(body)) => handle_announcement(shared, request, body).await,
        (Route::Conversion, _) => conversion_response(shared),
        (Route::Join, Some(body)) => handle_join(shared, conn, request, body).await,
        (route, body) => match shared.authenticate(conn, request).await {
            Ok(sender) => respond_to_member(shared, sender.member, route, &request.uri, body).await,
            Err(error) => reject_response(shared, &error),
        },
    }
}

fn unknown_route_response(shared: &TransportState, request: &request::Parts) -> Response<ResponseBody> {
    match request.uri.path() {
        "/version" | "/members" => method_not_allowed("GET"),
        "/raft" if request.method != Method::POST => method_not_allowed("POST"),
        path if path == "/raft" || path.starts_with("/raft/") => reject_etcd_peer(shared, request),
        _ => not_found("404 page not found"),
    }
}

fn status_response(shared: &TransportState) -> Response<ResponseBody> {
    match shared.peer_api.status() {
        Some(json) => text_response(StatusCode::OK, JSON, json),
        None => not_found("404 page not found"),
    }
}

fn conversion_response(shared: &TransportState) -> Response<ResponseBody> {
    let (id, awaited) = shared.peer_api.etcd_conversion_status().unzip();
    let awaited: Vec<u64> = awaited.into_iter().flatten().map(|member| member.0).collect();
    let converted = shared.peer_api.converted().map(|index| index.0);
    let json = serde_json::json!({ "converted": converted, "id": id, "awaited": awaited });
    with_cluster_id_header(shared, text_response(StatusCode::OK, JSON, json.to_string()))
}

async fn handle_inquiry(shared: &TransportState, body: Incoming) -> Response<ResponseBody> {
    let Ok(inquiry) = Limited::new(body, INQUIRY_BYTES_MAX).collect().await else {
        return error_response(StatusCode::BAD_REQUEST, "the body is not valid, or too long");
    };
    match shared.peer_api.inquire(inquiry.to_bytes()).await {
        Some(response) => text_response(StatusCode::OK, "application/octet-stream", response),
        None => error_response(StatusCode::SERVICE_UNAVAILABLE, "this member cannot answer now"),
    }
}

/// Passes on the status in the body, and answers with this member's.
async fn handle_announcement(
    shared: &TransportState,
    request: &request::Parts,
    body: Incoming,
) -> Response<ResponseBody> {
    const STATUS_BYTES_MAX: usize = 128 << 10;
    let Some(status) = read_anonymous_body(request, body, STATUS_BYTES_MAX).await else {
        return error_response(StatusCode::BAD_REQUEST, "the body is not valid, or too long");
    };
    let signature = request.uri.query().and_then(|query| query_param(query, "proof"));
    shared.peer_api.receive_announcement(&status, signature.unwrap_or_default());
    status_response(shared)
}

/// The body of a request whose sender need not be a member. `None` if it is too long, or comes from a browser, which
/// would send it for any page within a trusted network.
async fn read_anonymous_body(request: &request::Parts, body: Incoming, bytes_max: usize) -> Option<Bytes> {
    let body = Limited::new(body, bytes_max).collect().await.ok()?;
    (!request.headers.contains_key(ORIGIN)).then(|| body.to_bytes())
}

/// Answers a member that has no data.
async fn handle_join(
    shared: &TransportState,
    conn: &InboundConn,
    request: &request::Parts,
    body: Incoming,
) -> Response<ResponseBody> {
    const REQUEST_BYTES_MAX: usize = 16 << 10;
    let body = read_anonymous_body(request, body, REQUEST_BYTES_MAX).await;
    let Some(request) = body.and_then(|body| serde_json::from_slice(&body).ok()) else {
        return error_response(StatusCode::BAD_REQUEST, "the body is not valid, or too long");
    };
    let Some(joining) = shared.peer_api.join(request) else {
        return error_response(StatusCode::FORBIDDEN, "the leader runs without --auto-rejoin");
    };
    conn.is_joining.store(true, Ordering::Relaxed);
    match joining.await {
        Ok((id, members)) => {
            let joined = JoinResponse { id: id.0, members: members.into_iter().map(Into::into).collect() };
            let json = serde_json::to_string(&joined).unwrap_or_default();
            with_cluster_id_header(shared, text_response(StatusCode::OK, JSON, json))
        }
        Err(reason) => error_response(StatusCode::CONFLICT, &reason),
    }
}

/// An error response with the cluster id, as in etcd, and with the challenge.
pub(crate) fn reject_response(shared: &TransportState, error: &HandshakeError) -> Response<ResponseBody> {
    let mut response = error_response(error.status(), &error.to_string());
    response.headers_mut().insert(peer_headers::CHALLENGE, shared.challenge.into());
    with_cluster_id_header(shared, response)
}

fn version_response(
    shared: &TransportState,
    conn: &InboundConn,
    request: &request::Parts,
) -> Response<ResponseBody> {
    let mut response = text_response(StatusCode::OK, JSON, shared.peer_api.version());
    if shared.recognize_member(conn, request) {
        response.headers_mut().insert(peer_headers::TIME, crate::clock_probe::unix_now_ms().into());
    }
    response
}

/// The response at `/members`.
pub fn members_json(members: Vec<MemberRecord>) -> String {
    let members: Vec<MemberJson> = members.into_iter().map(MemberJson::from).collect();
    serde_json::to_string(&members).unwrap_or_default() + "\n"
}

/// Answers a member that runs etcd, with the only two errors that it understands.
fn reject_etcd_peer(shared: &TransportState, request: &request::Parts) -> Response<ResponseBody> {
    let is_foreign =
        peer_headers::cluster_id(&request.headers).is_some_and(|cluster| cluster != shared.config.cluster);
    if let Err(error) = shared.check_headers(request) {
        shared.log_rejection(&request.headers, &error);
    }
    let message = if is_foreign { "cluster ID mismatch" } else { "incompatible version" };
    with_cluster_id_header(shared, error_response(StatusCode::PRECONDITION_FAILED, message))
}

async fn respond_to_member(
    shared: &Arc<TransportState>,
    member: MemberId,
    route: Route,
    uri: &Uri,
    body: Option<Incoming>,
) -> Response<ResponseBody> {
    let query = uri.query().unwrap_or_default();
    match (route, body) {
        (Route::Leases, Some(body)) => handle_inquiry(shared, body).await,
        (Route::Fingerprint | Route::ContentHash, _) => {
            let fingerprint = numeric_query_param(query, "index").map(Index).and_then(|index| match route {
                Route::ContentHash => shared.peer_api.content_hash(index),
                _ => shared.peer_api.fingerprint(index),
            });
            match fingerprint {
                Some(fingerprint) => text_response(StatusCode::OK, PLAIN, format!("{fingerprint}\n")),
                None => not_found("no fingerprint at this index"),
            }
        }
        (Route::Tokens, _) => match shared.peer_api.token_hashes(query) {
            Some(page) => text_response(StatusCode::OK, "application/octet-stream", page),
            None => not_found("404 page not found"),
        },
        (Route::Snapshot, _) => {
            let Ok(permit) = Arc::clone(&shared.fetches).try_acquire_owned() else {
                return error_response(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "too many concurrent requests for snapshots",
                );
            };
            let name = uri.path().strip_prefix(route.path()).unwrap_or_default();
            match name.split_once('/') {
                None => snapshot_manifest_response(shared, member, name.to_owned()).await,
                Some((id, file)) => {
                    let offset = numeric_query_param(query, "offset").unwrap_or(0);
                    let (shared, id, file) = (Arc::clone(shared), id.to_owned(), file.to_owned());
                    let source = SnapshotFile { shared, member, id, file };
                    self::file_response(source, offset, permit).await
                }
            }
        }
        _ => {
            error_response(StatusCode::BAD_REQUEST, "a stream needs HTTP/2, and any other POST needs HTTP/1")
        }
    }
}

async fn snapshot_manifest_response(
    shared: &Arc<TransportState>,
    member: MemberId,
    id: String,
) -> Response<ResponseBody> {
    let peer_api = Arc::clone(&shared.peer_api);
    match flatten_join_result(shared.handle.spawn_blocking(move || peer_api.snapshot(member, &id)).await) {
        Ok(Some(manifest)) => text_response(StatusCode::OK, "application/octet-stream", manifest),
        Ok(None) => not_found("no such snapshot"),
        Err(error) => error_response(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

struct SnapshotFile {
    shared: Arc<TransportState>,
    member: MemberId,
    id: String,
    file: String,
}

impl SnapshotFile {
    async fn read(self, offset: u64) -> (Self, io::Result<Option<Bytes>>) {
        let handle = self.shared.handle.clone();
        let (peer_api, id, file) = (Arc::clone(&self.shared.peer_api), self.id.clone(), self.file.clone());
        let member = self.member;
        let read = move || peer_api.snapshot_piece(member, &id, &file, offset, CHUNK_BYTES);
        (self, flatten_join_result(handle.spawn_blocking(read).await))
    }
}

async fn file_response(
    source: SnapshotFile,
    offset: u64,
    permit: OwnedSemaphorePermit,
) -> Response<ResponseBody> {
    let (source, first) = source.read(offset).await;
    match first {
        Ok(Some(first)) => {
            let (chunks, receiver) = mpsc::channel(CHUNKS_MAX);
            let shared = Arc::clone(&source.shared);
            let stop = shared.stop.child_token();
            let task = async move {
                stop.run_until_cancelled(send_file(source, offset, first, chunks)).await;
                drop(permit);
            };
            shared.tasks.spawn_on(task, &shared.handle);
            response_with_content_type("application/octet-stream", ResponseBody::Chunks(receiver))
        }
        Ok(None) => not_found("no such file"),
        Err(error) => error_response(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

/// Sends a file in frames of one chunk each, until its end or until the client is gone.
async fn send_file(
    mut source: SnapshotFile,
    mut offset: u64,
    mut chunk: Bytes,
    chunks: mpsc::Sender<io::Result<Bytes>>,
) {
    let mut encoder = FrameEncoder::default();
    while !chunk.is_empty() {
        offset += chunk.len() as u64;
        encoder.push(chunk);
        for packed in encoder.chunks() {
            if !matches!(timeout(WRITE_TIMEOUT, chunks.send(Ok(packed))).await, Ok(Ok(()))) {
                return;
            }
        }
        let (back, next) = source.read(offset).await;
        source = back;
        chunk = match next {
            Ok(next) => next.unwrap_or_default(),
            Err(error) => {
                tracing::warn!(%error, snapshot = source.id, file = source.file, "cannot read a snapshot");
                // This fails if the client is gone.
                let _ = chunks.try_send(Err(error));
                return;
            }
        };
    }
}

fn query_param<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// The value of a numeric query parameter.
fn numeric_query_param(query: &str, name: &str) -> Option<u64> {
    query_param(query, name)?.parse().ok()
}

fn flatten_join_result<T>(outcome: Result<io::Result<T>, tokio::task::JoinError>) -> io::Result<T> {
    outcome.unwrap_or_else(|error| Err(io::Error::other(error)))
}

fn method_not_allowed(allowed: &'static str) -> Response<ResponseBody> {
    let mut response = error_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

fn not_found(what: &str) -> Response<ResponseBody> {
    error_response(StatusCode::NOT_FOUND, what)
}

/// An error in the format of Go's HTTP server.
pub(crate) fn error_response(status: StatusCode, message: &str) -> Response<ResponseBody> {
    let mut response = text_response(status, PLAIN, format!("{message}\n"));
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(HeaderName::from_static("x-content-type-options"), nosniff);
    response
}

fn text_response(status: StatusCode, kind: &'static str, text: impl Into<Bytes>) -> Response<ResponseBody> {
    let mut response = response_with_content_type(kind, ResponseBody::text(text));
    *response.status_mut() = status;
    response
}

fn response_with_content_type(kind: &'static str, reply: ResponseBody) -> Response<ResponseBody> {
    let mut response = Response::new(reply);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

fn with_cluster_id_header(
    shared: &TransportState,
    mut response: Response<ResponseBody>,
) -> Response<ResponseBody> {
    let cluster = HeaderValue::from_str(&shared.config.cluster.to_string()).expect("hexadecimal");
    response.headers_mut().insert(peer_headers::CLUSTER, cluster);
    response
}
