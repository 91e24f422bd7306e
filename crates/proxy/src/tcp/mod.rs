//! etcd's "gateway": forwards each TCP connection to one member, without reading it. TLS ends at the member.

mod drain;
mod probe;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use client::Transport;
use telemetry::Counter;
use tls::AcceptedSocket;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy_buf, split};
use tokio::time::timeout;

use crate::body;
use crate::discovery::{Endpoints, EndpointsError};
use crate::loop_detection;
use crate::members::{self, Health, Member, Members, PROBE_TIME_MAX};
use crate::scrape::MetricsRequest;
use crate::server::{Port, Server};
use crate::tcp::drain::ClientSocket;
use crate::tcp::probe::{ConnectionTracker, Prober};

/// The buffer of a connection in each direction.
const BUFFER_BYTES: usize = 16 * 1024;
/// How long a connection without a member is answered with errors. Then the client has to connect again.
const UNAVAILABLE_TIME: Duration = Duration::from_secs(1);
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;
/// A fatal TLS alert, `internal_error`.
const TLS_ALERT: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 80];

/// The settings of the TCP proxy.
#[derive(Debug)]
pub struct TcpProxy {
    endpoints: Endpoints,
    retry_delay: Duration,
}

struct Forwarder {
    members: Members<ConnectionTracker>,
    prober: Prober,
    server: Server,
    forwarded: Counter,
    refused: Counter,
}

impl TcpProxy {
    /// A member that has failed, and is back, is tried after the others for `retry_delay`.
    pub fn new(endpoints: Endpoints, retry_delay: Duration) -> Self {
        Self { endpoints, retry_delay }
    }

    /// Serves `port`, and metrics and health on `monitor`, until the server stops.
    pub fn start(
        self,
        server: &Server,
        port: Port,
        monitor: Option<Port>,
    ) -> stdx::BoxFuture<'_, Result<(), EndpointsError>> {
        Box::pin(async move {
            let counter = |result| {
                let help = "Connections that were forwarded, or refused because no member was reachable.";
                server.registry().counter("kvorum_proxy_tcp_connections_total", help, &[("result", result)])
            };
            let forwarder = Arc::new(Forwarder {
                members: Members::new(self.retry_delay),
                prober: Prober::new(),
                server: server.clone(),
                forwarded: counter("forwarded"),
                refused: counter("refused"),
            });
            forwarder.members.set_endpoints(self.endpoints.resolve_and_validate().await?);
            if let Some(monitor) = monitor {
                let forwarder = Arc::clone(&forwarder);
                server.serve_metrics(monitor, move |request| {
                    let forwarder = Arc::clone(&forwarder);
                    async move {
                        let scrape = MetricsRequest::new(&request);
                        match request.uri().path() {
                            "/metrics" => scrape.respond_with_registry(forwarder.server.registry()).await,
                            "/health" => body::health_response(forwarder.check_health().await),
                            _ => body::not_found_response(),
                        }
                    }
                });
            }
            let followed = Arc::clone(&forwarder);
            tokio::spawn(async move { self.endpoints.refresh_loop(&followed.members).await });
            let probed = Arc::clone(&forwarder);
            tokio::spawn(async move {
                let forwarder = Arc::clone(&probed);
                let probe = move |member: Arc<Member<ConnectionTracker>>| {
                    let forwarder = Arc::clone(&forwarder);
                    async move { forwarder.prober.probe(&member).await }
                };
                probed.members.run_probes(probe).await;
            });
            server.accept(port, move |accepted| {
                let forwarder = Arc::clone(&forwarder);
                async move { forwarder.serve_connection(accepted).await }
            });
            Ok(())
        })
    }
}

impl Forwarder {
    async fn check_health(&self) -> Result<(), String> {
        let mut failures = Vec::new();
        for member in self.members.in_failover_order() {
            let checked = timeout(PROBE_TIME_MAX, probe::check_port(member.endpoint())).await;
            match checked.unwrap_or_else(|late| Err(late.into())) {
                Ok(()) => return Ok(()),
                Err(error) => failures.push(format!("{}: connect: {error}", member.endpoint())),
            }
        }
        Err(Self::unreachable_message(failures))
    }

    fn unreachable_message(mut failures: Vec<String>) -> String {
        // Only loops are not tried.
        if failures.is_empty() {
            failures.push(loop_detection::LOOP_ERROR.to_owned());
        }
        members::unreachable_message(&failures)
    }

    async fn connect(&self) -> Result<(Arc<Member<ConnectionTracker>>, Box<dyn Transport>), String> {
        let (mut failures, mut untried) = (Vec::new(), self.members.in_failover_order());
        while !untried.is_empty() {
            let member = untried.remove(0);
            let opening = async {
                let admitted = member.connections.admit_connection().await;
                admitted.map_err(|reason| format!("{}: {reason}", member.endpoint()))?;
                let opened = client::open_socket(member.endpoint(), &client::Config::default()).await;
                opened.map_err(|failure| member.mark_unreachable(&failure.reason))
            };
            let left = self.members.wait_for_untried_failover(&member, |other| {
                untried.iter().any(|one| Arc::ptr_eq(one, other))
            });
            let opened = tokio::select! {
                biased;
                opened = opening => opened,
                () = left => Err(format!("{}: it is not healthy", member.endpoint())),
            };
            match opened {
                Ok(stream) => return Ok((member, stream)),
                Err(failure) => failures.push(failure),
            }
            untried.retain(|member| member.health() != Health::Loop);
            untried.sort_by_cached_key(|member| member.health());
        }
        Err(Self::unreachable_message(failures))
    }

    async fn serve_connection(&self, accepted: AcceptedSocket) {
        let Some(socket) = accepted.open(None).await else { return };
        let client = ClientSocket::new(socket.stream);
        tokio::select! {
            biased;
            // If one side fails, both are closed, which is all that a client can be told.
            _ = self.forward(client.clone()) => {}
            () = async { self.server.wait_for_stop().await; client.wait_until_quiet().await } => {}
        }
    }

    async fn forward(&self, client: ClientSocket) -> io::Result<()> {
        let (from_client, mut to_client) = (client.clone(), client.clone());
        let mut from_client = BufReader::with_capacity(BUFFER_BYTES, from_client);
        // Clients speak first in TLS and in HTTP.
        let start = timeout(self.server.limits().idle_time_max, from_client.fill_buf()).await??;
        let Some(&first) = start.first() else { return Ok(()) };
        if let Some(response) = self.prober.loop_detected_response(start) {
            return to_client.write_all(response.as_bytes()).await;
        }
        let (member, stream) = match self.connect().await {
            Ok(connected) => connected,
            Err(text) => {
                self.refused.increment(1);
                if first == TLS_HANDSHAKE {
                    return to_client.write_all(&TLS_ALERT).await;
                }
                self.server
                    .serve_unavailable(tokio::io::join(from_client, to_client), text, UNAVAILABLE_TIME)
                    .await;
                return Ok(());
            }
        };
        self.forwarded.increment(1);
        let (from_member, mut to_member) = split(stream);
        let requests = async {
            copy_buf(&mut from_client, &mut to_member).await?;
            to_member.shutdown().await
        };
        let responses = async {
            let mut from_member = BufReader::with_capacity(BUFFER_BYTES, from_member);
            if !from_member.fill_buf().await?.is_empty() {
                member.connections.mark_all_answered();
            }
            copy_buf(&mut from_member, &mut to_client).await?;
            to_client.shutdown().await
        };
        tokio::select! {
            biased;
            copied = async { tokio::try_join!(requests, responses) } => copied.map(drop),
            () = self.wait_until_member_hangs(&member, &client) => Ok(()),
        }
    }

    /// Returns when the connections to `member` hang, and their clients would get a healthy one.
    async fn wait_until_member_hangs(&self, member: &Member<ConnectionTracker>, client: &ClientSocket) {
        let mut are_lost = member.connections.are_lost.subscribe();
        while are_lost.wait_for(|are_lost| *are_lost).await.is_ok() {
            self.members.wait_for_failover(member).await;
            // Probes also fail on a slow link that this connection fills.
            client.wait_until_member_is_silent().await;
            if *are_lost.borrow() {
                return;
            }
        }
    }
}
