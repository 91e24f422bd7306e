//! The HTTP requests that the peer port answers: `/version` and `/members` as in etcd, and fingerprints and snapshots
//! for members of this cluster.
//!
//! | path | response |
//! |---|---|
//! | `/kvorum/fingerprint?index=N` | the fingerprint at index N, as a decimal number |
//! | `/kvorum/conversion` | for anybody: whether the data was converted from etcd's, and who is awaited |
//! | `/kvorum/status` | for anybody: what the decision about a start needs to know. A `POST` has the sender's |
//! | `POST /kvorum/join` | for anybody: adds a member that has no data |
//! | `POST /kvorum/leases` | the leader's response to the inquiry in the body |
//! | `/kvorum/tokens?QUERY` | a page of the hashes of simple tokens |
//! | `/kvorum/snapshot/ID` | the manifest of a snapshot |
//! | `/kvorum/snapshot/ID/FILE?offset=N` | a file from offset N on, in frames |

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, HeaderName, HeaderValue, ORIGIN};
use http::{Method, Response, StatusCode, request};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;
use types::{ClusterId, Index, MemberId, MemberRecord};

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
/// The path for inquiries.
pub(crate) const INQUIRY_PATH: &str = "/kvorum/leases";

/// The path at which members that start on etcd's data find out whether it was converted.
pub const CONVERSION_PATH: &str = "/kvorum/conversion";
/// The path at which every process says who it is, and what data it has.
pub const STATUS_PATH: &str = "/kvorum/status";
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

/// Answers a GET request.
pub(crate) async fn handle_get(
    shared: &Arc<TransportState>,
    conn: &InboundConn,
    request: &request::Parts,
) -> Response<ResponseBody> {
    let path = request.uri.path();
    let is_get = request.method == Method::GET;
    match path {
        "/version" | "/members" if !is_get => method_not_allowed("GET"),
        "/version" => version_response(shared, conn, request),
        "/members" => with_cluster_id_header(
            shared,
            text_response(StatusCode::OK, JSON, members_json(shared.peer_api.members())),
        ),
        STATUS_PATH => match shared.peer_api.status() {
            Some(json) => text_response(StatusCode::OK, JSON, json),
            None => not_found("404 page not found"),
        },
        CONVERSION_PATH => {
            let (id, awaited) = shared.peer_api.etcd_conversion_status().unzip();
            let awaited: Vec<u64> = awaited.into_iter().flatten().map(|member| member.0).collect();
            let converted = shared.peer_api.converted().map(|index| index.0);
            let json = serde_json::json!({ "converted": converted, "id": id, "awaited": awaited });
            with_cluster_id_header(shared, text_response(StatusCode::OK, JSON, json.to_string()))
        }
        "/raft" if request.method != Method::POST => method_not_allowed("POST"),
        _ if path == "/raft" || path.starts_with("/raft/") => reject_etcd_peer(shared, request),
        _ => match path.strip_prefix("/kvorum/") {
            None => not_found("404 page not found"),
            Some(_) if !is_get => error_response(StatusCode::BAD_REQUEST, "a stream needs HTTP/2 and a lane"),
            Some(path) => {
                let member = match shared.check_request(request) {
                    Ok(member) => member.member,
                    Err(error) => return reject_response(shared, &error),
                };
                conn.authenticate();
                handle_authenticated_get(shared, member, path, request.uri.query().unwrap_or_default()).await
            }
        },
    }
}

/// Answers an inquiry.
pub(crate) async fn handle_peer_query(
    shared: &Arc<TransportState>,
    conn: &InboundConn,
    request: &request::Parts,
    body: Incoming,
) -> Response<ResponseBody> {
    if let Err(error) = shared.check_request(request) {
        return reject_response(shared, &error);
    }
    conn.authenticate();
    let Ok(inquiry) = Limited::new(body, INQUIRY_BYTES_MAX).collect().await else {
        return error_response(StatusCode::BAD_REQUEST, "the body is not valid, or too long");
    };
    match shared.peer_api.inquire(inquiry.to_bytes()).await {
        Some(response) => text_response(StatusCode::OK, "application/octet-stream", response),
        None => error_response(StatusCode::SERVICE_UNAVAILABLE, "this member cannot answer now"),
    }
}

/// Passes on the status of a recovered member, and answers with this member's.
pub(crate) async fn handle_announcement(
    shared: &Arc<TransportState>,
    conn: &InboundConn,
    request: &request::Parts,
    body: Incoming,
) -> Response<ResponseBody> {
    const STATUS_BYTES_MAX: usize = 128 << 10;
    let Some(status) = read_anonymous_body(request, body, STATUS_BYTES_MAX).await else {
        return error_response(StatusCode::BAD_REQUEST, "the body is not valid, or too long");
    };
    shared.peer_api.receive_announcement(&status);
    handle_get(shared, conn, request).await
}

/// The body of a request whose sender need not be a member. `None` if it is too long, or comes from a browser, which
/// would send it for any page within a trusted network.
async fn read_anonymous_body(request: &request::Parts, body: Incoming, bytes_max: usize) -> Option<Bytes> {
    let body = Limited::new(body, bytes_max).collect().await.ok()?;
    (!request.headers.contains_key(ORIGIN)).then(|| body.to_bytes())
}

/// Answers a member that has no data.
pub(crate) async fn handle_join(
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

/// An error response with the cluster id, as in etcd.
pub(crate) fn reject_response(shared: &TransportState, error: &HandshakeError) -> Response<ResponseBody> {
    with_cluster_id_header(shared, error_response(error.status(), &error.to_string()))
}

fn version_response(
    shared: &TransportState,
    conn: &InboundConn,
    request: &request::Parts,
) -> Response<ResponseBody> {
    let mut response = text_response(StatusCode::OK, JSON, shared.peer_api.version());
    if peer_headers::check(request, &shared.config, |member| shared.peer_api.is_removed(member)).is_ok() {
        conn.authenticate();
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
    // Only to log the reason.
    let _ = shared.check_request(request);
    let message = if is_foreign { "cluster ID mismatch" } else { "incompatible version" };
    with_cluster_id_header(shared, error_response(StatusCode::PRECONDITION_FAILED, message))
}

async fn handle_authenticated_get(
    shared: &Arc<TransportState>,
    member: MemberId,
    path: &str,
    query: &str,
) -> Response<ResponseBody> {
    let mut steps = path.splitn(3, '/');
    match (steps.next(), steps.next(), steps.next()) {
        (Some(kind @ ("fingerprint" | "hash")), None, None) => {
            let fingerprint = numeric_query_param(query, "index").map(Index).and_then(|index| match kind {
                "hash" => shared.peer_api.content_hash(index),
                _ => shared.peer_api.fingerprint(index),
            });
            match fingerprint {
                Some(fingerprint) => text_response(StatusCode::OK, PLAIN, format!("{fingerprint}\n")),
                None => not_found("no fingerprint at this index"),
            }
        }
        (Some("tokens"), None, None) => match shared.peer_api.token_hashes(query) {
            Some(page) => text_response(StatusCode::OK, "application/octet-stream", page),
            None => not_found("404 page not found"),
        },
        (Some("snapshot"), Some(id), file) => {
            let Ok(permit) = Arc::clone(&shared.fetches).try_acquire_owned() else {
                return error_response(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "too many concurrent requests for snapshots",
                );
            };
            match file {
                None => snapshot_manifest_response(shared, member, id.to_owned()).await,
                Some(file) => {
                    let offset = numeric_query_param(query, "offset").unwrap_or(0);
                    let (shared, id, file) = (Arc::clone(shared), id.to_owned(), file.to_owned());
                    let source = SnapshotFile { shared, member, id, file };
                    self::file_response(source, offset, permit).await
                }
            }
        }
        _ => not_found("404 page not found"),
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

/// The value of a numeric query parameter.
fn numeric_query_param(query: &str, name: &str) -> Option<u64> {
    let value = query.split('&').filter_map(|pair| pair.split_once('=')).find(|(key, _)| *key == name);
    value.and_then(|(_, value)| value.parse().ok())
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
