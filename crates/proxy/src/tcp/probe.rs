//! The gateway's probes. It has no certificate, and does not know whether a member uses TLS.
//!
//! A member with TLS logs each connection without a handshake. So the regular probe opens a connection that the member's
//! process never sees. A request follows only if the member is new, has failed, or leaves connections unanswered. It finds
//! a process that hangs, and an endpoint that leads back to the gateway.
//!
//! INVARIANT: an endpoint that answers nothing gets a limited number of connections. That ends every loop.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::{Duration, Instant};

use client::Endpoint;
use http::HeaderMap;
use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::loop_detection::{LOOP_ERROR, ViaHeader};
use crate::members::{Health, Member, ProbeResult};

/// After this many connections without an answer, later ones wait until the member answers one of them, or a probe.
const UNANSWERED_MAX: usize = 8;
/// How long they wait.
const HOLD_TIME_MAX: Duration = Duration::from_secs(2);
/// If the member answers a connection within this time, it needs no request.
const REQUEST_DELAY: Duration = Duration::from_millis(200);
/// Maximum size of the part of a response that is read.
const RESPONSE_BYTES_MAX: u64 = 4096;

/// What is known about the connections to a member.
#[derive(Default)]
pub(super) struct ConnectionTracker {
    /// How many were forwarded since the member last began to answer one. Only its return to zero is announced.
    unanswered: watch::Sender<usize>,
    /// Whether they would hang. A member that only refuses new ones, as during its stop, ends them itself.
    pub(super) are_lost: watch::Sender<bool>,
}

impl ConnectionTracker {
    /// Counts a new connection, once it may be forwarded.
    pub(super) async fn admit_connection(&self) -> Result<(), String> {
        let (mut answers, mut count) = (self.unanswered.subscribe(), 0);
        self.unanswered.send_if_modified(|unanswered| {
            *unanswered += 1;
            count = *unanswered;
            false
        });
        if count > UNANSWERED_MAX && timeout(HOLD_TIME_MAX, answers.changed()).await.is_err() {
            return Err(format!("no connection was answered within {HOLD_TIME_MAX:?}"));
        }
        Ok(())
    }

    pub(super) fn mark_all_answered(&self) {
        self.unanswered.send_replace(0);
    }

    async fn wait_all_answered(&self) -> bool {
        timeout(REQUEST_DELAY, self.unanswered.subscribe().wait_for(|count| *count == 0)).await.is_ok()
    }

    fn set_hanging(&self, are_lost: bool) {
        self.are_lost.send_if_modified(|before| std::mem::replace(before, are_lost) != are_lost);
    }
}

pub(super) struct Prober {
    /// The value of `ViaHeader` in its requests, and in its response to one of them.
    via: String,
}

impl Prober {
    pub(super) fn new() -> Self {
        let mut headers = HeaderMap::new();
        ViaHeader::new().add_to_headers(&mut headers);
        Self { via: headers.values().filter_map(|value| value.to_str().ok()).collect() }
    }

    /// The response to a connection that begins with `start`, if that is a probe of this gateway.
    pub(super) fn loop_detected_response(&self, start: &[u8]) -> Option<String> {
        let head = "HTTP/1.1 508 Loop Detected\r\nConnection: close\r\nContent-Length: 0";
        self.contains_own_via_header(start).then(|| format!("{head}\r\nVia: {}\r\n\r\n", self.via))
    }

    fn contains_own_via_header(&self, bytes: &[u8]) -> bool {
        bytes.windows(self.via.len()).any(|part| part == self.via.as_bytes())
    }

    pub(super) async fn probe(&self, member: &Member<ConnectionTracker>) -> ProbeResult {
        let connections = &member.connections;
        if tcp_port(member.endpoint()).is_some() {
            // A slow name server is no reason to close connections.
            net::prefetch(member.endpoint().host()).await;
        }
        let (began, time_max) = (Instant::now(), member.probe_time_max());
        let mut probing = pin!(async {
            if let Err(error) = check_port(member.endpoint()).await {
                let is_lost =
                    matches!(error.kind(), ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable);
                return (Err((Health::Unreachable, format!("connect: {error}"))), is_lost);
            }
            member.record_round_trip(began.elapsed());
            if member.health() == Health::Healthy && connections.wait_all_answered().await {
                return (Ok(()), false);
            }
            let probed = self.request_version(member.endpoint()).await;
            if probed.is_ok() {
                connections.mark_all_answered();
            }
            (probed, false)
        });
        let (probed, is_lost) = if let Ok(ended) = timeout(time_max * 9 / 10, &mut probing).await {
            ended
        } else {
            connections.set_hanging(true);
            probing.await
        };
        connections.set_hanging(is_lost);
        probed
    }

    async fn request_version(&self, endpoint: &Endpoint) -> ProbeResult {
        let opened = client::open_socket(endpoint, &client::Config::default()).await;
        let mut stream = opened.map_err(|failure| (Health::Unreachable, failure.reason))?;
        let (host, via, mut response) = (endpoint.authority(), &self.via, Vec::new());
        let request =
            format!("GET /version HTTP/1.1\r\nHost: {host}\r\nVia: {via}\r\nConnection: close\r\n\r\n");
        // A member with TLS closes or resets the connection, which also shows that it runs.
        drop(stream.write_all(request.as_bytes()).await);
        drop(stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await);
        match response.strip_prefix(b"HTTP/1.1 ").and_then(|rest| rest.get(..3)) {
            Some(b"508") if self.contains_own_via_header(&response) => {
                Err((Health::Loop, LOOP_ERROR.to_owned()))
            }
            Some(status @ [b'5', ..]) => Err((Health::NoLeader, format!("status {}", status.escape_ascii()))),
            _ => Ok(()),
        }
    }
}

/// Succeeds if one address of the endpoint accepts connections. The caller must limit the time.
pub(super) async fn check_port(endpoint: &Endpoint) -> io::Result<()> {
    let Some(port) = tcp_port(endpoint) else {
        let opened = client::open_socket(endpoint, &client::Config::default()).await;
        return opened
            .map(drop)
            .map_err(|failure| io::Error::other(failure.reason.trim_start_matches("connect: ")));
    };
    let addresses = net::resolve_host(endpoint.host()).await?;
    let mut attempts: JoinSet<_> =
        addresses.into_iter().map(|ip| connect_half_open((ip, port).into())).collect();
    let mut error = io::Error::new(ErrorKind::NotFound, "the host name has no address");
    while let Some(ended) = attempts.join_next().await {
        match ended? {
            Ok(()) => return Ok(()),
            Err(_) if error.kind() == ErrorKind::ConnectionRefused => {}
            Err(later) => error = later,
        }
    }
    Err(error)
}

/// `None` for a Unix socket, and for an IPv6 address with a scope.
fn tcp_port(endpoint: &Endpoint) -> Option<u16> {
    let is_unix = ["unix://", "unixs://"].iter().any(|scheme| endpoint.as_str().starts_with(scheme));
    let (_, port) =
        endpoint.authority().rsplit_once(':').filter(|(host, _)| !is_unix && !host.contains('%'))?;
    port.parse().ok()
}

/// The kernel delays the last step of TCP's handshake, and sends a reset instead of it. So there is nothing to accept.
async fn connect_half_open(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    SockRef::from(&socket).set_tcp_quickack(false)?;
    SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    socket.connect(address).await.map(drop)
}
