//! The HTTP requests that the peer port answers: `/version` and `/members` as in etcd, and fingerprints and snapshots
//! for members of this cluster.
//!
//! | path | response |
//! |---|---|
//! | `/kvorum/fingerprint?index=N` | the fingerprint at index N, as a decimal number |
//! | `/kvorum/conversion` | for anybody: whether the data was converted from etcd's, and who is awaited |
//! | `POST /kvorum/leases` | the leader's response to the inquiry in the body |
//! | `/kvorum/snapshot/ID` | the manifest of a snapshot |
//! | `/kvorum/snapshot/ID/FILE?offset=N` | a file from offset N on, in frames |

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode, request};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;
use types::{Index, MemberId, MemberRecord};

use crate::frame::Packer;
use crate::peer_headers::{self, Refusal};
use crate::port::Visit;
use crate::reply::{Reply, TAKE_TIME_MAX};
use crate::transport::Shared;

/// Files are read and sent in pieces of this size, in bytes.
const PIECE_BYTES: usize = 1 << 20;
/// Maximum number of pieces that are read ahead.
const PIECES_MAX: usize = 2;

/// Maximum size of an inquiry and of its response, in bytes.
pub const INQUIRY_BYTES_MAX: usize = 256 << 10;
/// The path for inquiries.
pub(crate) const INQUIRIES: &str = "/kvorum/leases";

/// The path at which members that start on etcd's data find out whether it was converted.
pub const CONVERSION_PATH: &str = "/kvorum/conversion";
const JSON: &str = "application/json";
const PLAIN: &str = "text/plain; charset=utf-8";

/// A member in the JSON format of etcd's peer port.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MemberJson {
    pub(crate) id: u64,
    #[serde(rename = "peerURLs", default)]
    pub(crate) peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) learner: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) name: String,
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) client_urls: Vec<String>,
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

/// Answers a GET request.
pub(crate) async fn answer(shared: &Arc<Shared>, visit: &Visit, request: &request::Parts) -> Response<Reply> {
    let path = request.uri.path();
    let is_get = request.method == Method::GET;
    match path {
        "/version" | "/members" if !is_get => not_allowed("GET"),
        "/version" => version(shared, visit, request),
        "/members" => {
            with_cluster(shared, text(StatusCode::OK, JSON, members_json(shared.peer_api.members())))
        }
        CONVERSION_PATH => {
            let (id, awaited) = shared.peer_api.conversion().unzip();
            let awaited: Vec<u64> = awaited.into_iter().flatten().map(|member| member.0).collect();
            let converted = shared.peer_api.converted().map(|index| index.0);
            let json = serde_json::json!({ "converted": converted, "id": id, "awaited": awaited });
            with_cluster(shared, text(StatusCode::OK, JSON, json.to_string()))
        }
        "/raft" if request.method != Method::POST => not_allowed("POST"),
        _ if path == "/raft" || path.starts_with("/raft/") => etcd(shared, request),
        _ => match path.strip_prefix("/kvorum/") {
            None => not_found("404 page not found"),
            Some(_) if !is_get => fault(StatusCode::BAD_REQUEST, "a stream needs HTTP/2 and a lane"),
            Some(path) => {
                let visitor = match shared.check(request) {
                    Ok(visitor) => visitor.member,
                    Err(refusal) => return refused(shared, &refusal),
                };
                visit.is_member();
                to_member(shared, visitor, path, request.uri.query().unwrap_or_default()).await
            }
        },
    }
}

/// Answers an inquiry.
pub(crate) async fn inquiry(
    shared: &Arc<Shared>,
    visit: &Visit,
    request: &request::Parts,
    body: Incoming,
) -> Response<Reply> {
    if let Err(refusal) = shared.check(request) {
        return refused(shared, &refusal);
    }
    visit.is_member();
    let Ok(question) = Limited::new(body, INQUIRY_BYTES_MAX).collect().await else {
        return fault(StatusCode::BAD_REQUEST, "the body is not valid, or too long");
    };
    match shared.peer_api.inquire(question.to_bytes()).await {
        Some(answer) => text(StatusCode::OK, "application/octet-stream", answer),
        None => fault(StatusCode::SERVICE_UNAVAILABLE, "this member cannot answer now"),
    }
}

/// An error response with the cluster id, as in etcd.
pub(crate) fn refused(shared: &Shared, refusal: &Refusal) -> Response<Reply> {
    with_cluster(shared, fault(refusal.status(), &refusal.to_string()))
}

fn version(shared: &Shared, visit: &Visit, request: &request::Parts) -> Response<Reply> {
    let mut response = text(StatusCode::OK, JSON, shared.peer_api.version());
    if peer_headers::check(request, &shared.config, |member| shared.peer_api.is_removed(member)).is_ok() {
        visit.is_member();
        response.headers_mut().insert(peer_headers::TIME, crate::clock_probe::wall_ms().into());
    }
    response
}

/// The response at `/members`.
pub fn members_json(members: Vec<MemberRecord>) -> String {
    let members: Vec<MemberJson> = members.into_iter().map(MemberJson::from).collect();
    serde_json::to_string(&members).unwrap_or_default() + "\n"
}

/// Answers a member that runs etcd, with the only two errors that it understands.
fn etcd(shared: &Shared, request: &request::Parts) -> Response<Reply> {
    let is_foreign =
        peer_headers::cluster(&request.headers).is_some_and(|cluster| cluster != shared.config.cluster);
    // Only to log the reason.
    let _ = shared.check(request);
    let sentence = if is_foreign { "cluster ID mismatch" } else { "incompatible version" };
    with_cluster(shared, fault(StatusCode::PRECONDITION_FAILED, sentence))
}

async fn to_member(shared: &Arc<Shared>, visitor: MemberId, path: &str, query: &str) -> Response<Reply> {
    let mut steps = path.splitn(3, '/');
    match (steps.next(), steps.next(), steps.next()) {
        (Some(kind @ ("fingerprint" | "hash")), None, None) => {
            let fingerprint = number(query, "index").map(Index).and_then(|index| match kind {
                "hash" => shared.peer_api.content_hash(index),
                _ => shared.peer_api.fingerprint(index),
            });
            match fingerprint {
                Some(fingerprint) => text(StatusCode::OK, PLAIN, format!("{fingerprint}\n")),
                None => not_found("no fingerprint at this index"),
            }
        }
        (Some("snapshot"), Some(id), file) => {
            let Ok(place) = Arc::clone(&shared.fetches).try_acquire_owned() else {
                return fault(StatusCode::SERVICE_UNAVAILABLE, "too many concurrent requests for snapshots");
            };
            match file {
                None => manifest(shared, visitor, id.to_owned()).await,
                Some(file) => {
                    let offset = number(query, "offset").unwrap_or(0);
                    let (shared, id, file) = (Arc::clone(shared), id.to_owned(), file.to_owned());
                    let source = Source { shared, visitor, id, file };
                    self::file(source, offset, place).await
                }
            }
        }
        _ => not_found("404 page not found"),
    }
}

async fn manifest(shared: &Arc<Shared>, visitor: MemberId, id: String) -> Response<Reply> {
    let peer_api = Arc::clone(&shared.peer_api);
    match settled(shared.handle.spawn_blocking(move || peer_api.snapshot(visitor, &id)).await) {
        Ok(Some(manifest)) => text(StatusCode::OK, "application/octet-stream", manifest),
        Ok(None) => not_found("no such snapshot"),
        Err(error) => fault(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

struct Source {
    shared: Arc<Shared>,
    visitor: MemberId,
    id: String,
    file: String,
}

impl Source {
    async fn read(self, offset: u64) -> (Self, io::Result<Option<Bytes>>) {
        let handle = self.shared.handle.clone();
        let (peer_api, id, file) = (Arc::clone(&self.shared.peer_api), self.id.clone(), self.file.clone());
        let visitor = self.visitor;
        let read = move || peer_api.snapshot_piece(visitor, &id, &file, offset, PIECE_BYTES);
        (self, settled(handle.spawn_blocking(read).await))
    }
}

async fn file(source: Source, offset: u64, place: OwnedSemaphorePermit) -> Response<Reply> {
    let (source, first) = source.read(offset).await;
    match first {
        Ok(Some(first)) => {
            let (pieces, receiver) = mpsc::channel(PIECES_MAX);
            let shared = Arc::clone(&source.shared);
            let stop = shared.stop.child_token();
            let task = async move {
                stop.run_until_cancelled(send_file(source, offset, first, pieces)).await;
                drop(place);
            };
            shared.tasks.spawn_on(task, &shared.handle);
            answer_with("application/octet-stream", Reply::Pieces(receiver))
        }
        Ok(None) => not_found("no such file"),
        Err(error) => fault(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

/// Sends a file in frames of one piece each, until its end or until the client is gone.
async fn send_file(
    mut source: Source,
    mut offset: u64,
    mut piece: Bytes,
    pieces: mpsc::Sender<io::Result<Bytes>>,
) {
    let mut packer = Packer::default();
    while !piece.is_empty() {
        offset += piece.len() as u64;
        packer.push(piece);
        for packed in packer.pieces() {
            if !matches!(timeout(TAKE_TIME_MAX, pieces.send(Ok(packed))).await, Ok(Ok(()))) {
                return;
            }
        }
        let (back, next) = source.read(offset).await;
        source = back;
        piece = match next {
            Ok(next) => next.unwrap_or_default(),
            Err(error) => {
                tracing::warn!(%error, snapshot = source.id, file = source.file, "cannot read a snapshot");
                // This fails if the client is gone.
                let _ = pieces.try_send(Err(error));
                return;
            }
        };
    }
}

/// The value of a numeric query parameter.
fn number(query: &str, name: &str) -> Option<u64> {
    let value = query.split('&').filter_map(|pair| pair.split_once('=')).find(|(key, _)| *key == name);
    value.and_then(|(_, value)| value.parse().ok())
}

fn settled<T>(outcome: Result<io::Result<T>, tokio::task::JoinError>) -> io::Result<T> {
    outcome.unwrap_or_else(|error| Err(io::Error::other(error)))
}

fn not_allowed(allowed: &'static str) -> Response<Reply> {
    let mut response = fault(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

fn not_found(what: &str) -> Response<Reply> {
    fault(StatusCode::NOT_FOUND, what)
}

/// An error in the format of Go's HTTP server.
fn fault(status: StatusCode, sentence: &str) -> Response<Reply> {
    let mut response = text(status, PLAIN, format!("{sentence}\n"));
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(HeaderName::from_static("x-content-type-options"), nosniff);
    response
}

fn text(status: StatusCode, kind: &'static str, text: impl Into<Bytes>) -> Response<Reply> {
    let mut response = answer_with(kind, Reply::text(text));
    *response.status_mut() = status;
    response
}

fn answer_with(kind: &'static str, reply: Reply) -> Response<Reply> {
    let mut response = Response::new(reply);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

fn with_cluster(shared: &Shared, mut response: Response<Reply>) -> Response<Reply> {
    let cluster = HeaderValue::from_str(&shared.config.cluster.to_string()).expect("hexadecimal");
    response.headers_mut().insert(peer_headers::CLUSTER, cluster);
    response
}
