//! The peer port: accepts connections, detects their protocol, and limits unauthenticated ones.
//!
//! INVARIANT: unauthenticated connections are limited in number and duration.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use hyper::Request;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderMap, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tls::{AcceptedSocket, Listener, PortKind, Server};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use types::MemberId;

use crate::peer_conn::{ByteCounters, PeerConn};
use crate::response_body::WRITE_TIMEOUT;
use crate::state::TransportState;
use crate::{handlers, peer_headers, receiver};

/// Maximum number of connections that are not yet authenticated as a member's. Further ones wait to be accepted, and
/// are closed if TLS is used.
const UNAUTHENTICATED_MAX: usize = 64;
/// Maximum duration of a connection that is not authenticated.
const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection gets this much longer if the leader works on its request to join, which takes up to eight round trips.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A member's connection is closed if it transfers nothing for this long. Members send pings far more often.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);

/// An incoming connection.
#[derive(Debug)]
pub(crate) struct InboundConn {
    /// Its slot among the unauthenticated connections.
    slot: Mutex<Option<OwnedSemaphorePermit>>,
    is_member: AtomicBool,
    /// The last proof that was verified. It is still compared in each request, because a proxy may share the connection.
    proof: Mutex<Option<(MemberId, HeaderValue)>>,
    /// Whether it has asked to join. The leader works on one such request at a time, and refuses the others at once.
    pub(crate) is_joining: AtomicBool,
    pub(crate) stop: CancellationToken,
}

impl InboundConn {
    /// Whether a request of `member` with the same proof was accepted before.
    pub(crate) fn has_proven(&self, member: MemberId, headers: &HeaderMap) -> bool {
        let proven = self.proof.lock();
        proven.as_ref().zip(headers.get(peer_headers::PROOF)).is_some_and(|((id, known), proof)| {
            *id == member && verify_slices_are_equal(known.as_bytes(), proof.as_bytes()).is_ok()
        })
    }

    /// A request of `member` with these headers was accepted, so the connection releases its slot.
    pub(crate) fn authenticate(&self, member: MemberId, headers: &HeaderMap) {
        let proof = headers.get(peer_headers::PROOF).filter(|_| peer_headers::proof(headers).is_some());
        *self.proof.lock() = proof.map(|proof| (member, proof.clone()));
        self.is_member.store(true, Ordering::Relaxed);
        drop(self.slot.lock().take());
    }
}

/// Accepts connections forever.
pub(crate) async fn serve(shared: &Arc<TransportState>, listener: Listener, tls: Option<Arc<Server>>) {
    let slots = Arc::new(Semaphore::new(UNAUTHENTICATED_MAX));
    loop {
        let slot = match &tls {
            // The semaphore is never closed.
            None => match Arc::clone(&slots).acquire_owned().await {
                Ok(slot) => Some(slot),
                Err(_) => return,
            },
            // With TLS, a connection takes its slot after the handshake. The number of handshakes is limited
            // separately.
            Some(_) => None,
        };
        let socket = listener.accept(PortKind::Peer).await;
        let state = AcceptState { slots: Arc::clone(&slots), slot, tls: tls.clone() };
        shared.tasks.spawn_on(accept_connection(Arc::clone(shared), socket, state), &shared.handle);
    }
}

/// The listener's state for a new connection.
struct AcceptState {
    slots: Arc<Semaphore>,
    slot: Option<OwnedSemaphorePermit>,
    tls: Option<Arc<Server>>,
}

async fn accept_connection(shared: Arc<TransportState>, socket: AcceptedSocket, state: AcceptState) {
    let Some(Some(socket)) = shared.stop.run_until_cancelled(socket.open(state.tls.as_deref())).await else {
        return;
    };
    match PeerConn::new(socket.stream, socket.revoked, shared.config.peer_timeout()) {
        Ok(stream) => {
            // The connection is closed if there is no free slot. The client will try again.
            let Some(slot) = state.slot.or_else(|| state.slots.try_acquire_owned().ok()) else { return };
            let conn = Arc::new(InboundConn {
                slot: Mutex::new(Some(slot)),
                is_member: AtomicBool::new(false),
                proof: Mutex::default(),
                is_joining: AtomicBool::new(false),
                stop: shared.stop.child_token(),
            });
            let watch = close_on_timeout(Arc::clone(&conn), Arc::clone(stream.counters()));
            shared.tasks.spawn_on(watch, &shared.handle);
            let stop = conn.stop.clone();
            stop.run_until_cancelled(serve_connection(&shared, stream, &conn)).await;
            stop.cancel();
        }
        Err(error) => tracing::debug!(%error, "a peer connection ended before it was set up"),
    }
}

async fn serve_connection(shared: &Arc<TransportState>, mut stream: PeerConn, conn: &Arc<InboundConn>) {
    match timeout(AUTH_TIMEOUT, stream.is_http2()).await {
        Ok(Ok(true)) => receiver::serve_http2_connection(shared, stream, conn).await,
        Ok(Ok(false)) => serve_http1(shared, stream, conn).await,
        Ok(Err(_)) | Err(_) => {}
    }
}

async fn serve_http1(shared: &Arc<TransportState>, stream: PeerConn, conn: &Arc<InboundConn>) {
    // A client that fetches a snapshot may have to wait for its disk.
    if stream.set_tcp_user_timeout(WRITE_TIMEOUT).is_err() {
        return;
    }
    let service = service_fn(|request: Request<Incoming>| async {
        let checked = cors::check_internal_port(&request);
        let (parts, body) = request.into_parts();
        let mut response = match checked {
            Ok(()) => handlers::respond(shared, conn, &parts, Some(body)).await,
            Err(error) => handlers::error_response(error.status(), &error.to_string()),
        };
        if !conn.is_member.load(Ordering::Relaxed) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok::<_, Infallible>(response)
    });
    let mut server = http1::Builder::new();
    // `watch` limits the time. This limit would also close connections between two requests.
    server.header_read_timeout(None);
    // Go writes header names this way.
    server.title_case_headers(true);
    if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "a peer connection ended early");
    }
}

/// Closes a connection that exceeds its time limit.
async fn close_on_timeout(conn: Arc<InboundConn>, counters: Arc<ByteCounters>) {
    let too_long = async {
        sleep(AUTH_TIMEOUT).await;
        if conn.is_joining.load(Ordering::Relaxed) {
            sleep(JOIN_TIMEOUT).await;
        }
        let mut seen = 0;
        while conn.is_member.load(Ordering::Relaxed)
            && seen != counters.bytes_read() + counters.bytes_written()
        {
            seen = counters.bytes_read() + counters.bytes_written();
            sleep(IDLE_TIME_MAX).await;
        }
    };
    conn.stop.run_until_cancelled(too_long).await;
    conn.stop.cancel();
}
