//! etcd's "gateway": forwards each TCP connection to one member, without reading it. TLS ends at the member.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use client::Transport;
use telemetry::Counter;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional_with_sizes};
use tokio::time::timeout;

use crate::body;
use crate::discovery::{Endpoints, EndpointsError};
use crate::members::{self, Members};
use crate::server::{Accepted, Port, Server};

/// The buffer of a connection in each direction.
const BUFFER_BYTES: usize = 16 * 1024;
/// How long a connection without a member is answered with errors. Then the client has to connect again.
const REFUSAL_TIME: Duration = Duration::from_secs(1);
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;
/// A fatal TLS alert, `internal_error`.
const TLS_ALERT: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 80];

/// The settings of the TCP proxy.
#[derive(Debug)]
#[non_exhaustive]
pub struct TcpProxy {
    endpoints: Endpoints,
    retry_delay: Duration,
}

struct Forwarder {
    members: Members<()>,
    server: Server,
    forwarded: Counter,
    refused: Counter,
}

impl TcpProxy {
    /// A member that has failed is tried last for `retry_delay`.
    pub fn new(endpoints: Endpoints, retry_delay: Duration) -> Self {
        Self { endpoints, retry_delay }
    }

    /// Serves `port`, and metrics and health on `monitor`, until the server stops.
    pub async fn start(
        self,
        server: &Server,
        port: Port,
        monitor: Option<Port>,
    ) -> Result<(), EndpointsError> {
        let counter = |result| {
            let help = "Connections that were forwarded, or refused because no member was reachable.";
            server.registry().counter("kvorum_proxy_tcp_connections_total", help, &[("result", result)])
        };
        let forwarder = Arc::new(Forwarder {
            members: Members::new(self.retry_delay),
            server: server.clone(),
            forwarded: counter("forwarded"),
            refused: counter("refused"),
        });
        forwarder.members.set(self.endpoints.find().await?);
        if let Some(monitor) = monitor {
            let forwarder = Arc::clone(&forwarder);
            server.serve_monitors(monitor, move |path| {
                let forwarder = Arc::clone(&forwarder);
                async move {
                    match path.as_str() {
                        "/metrics" => body::own_metrics(forwarder.server.registry()),
                        "/health" => body::health(forwarder.connect().await.map(drop)),
                        _ => body::not_found(),
                    }
                }
            });
        }
        let followed = Arc::clone(&forwarder);
        tokio::spawn(async move { self.endpoints.follow(&followed.members).await });
        server.accept(port, move |accepted| {
            let forwarder = Arc::clone(&forwarder);
            // If one side fails, both are closed, which is all that a client can be told.
            async move { drop(forwarder.forward(accepted).await) }
        });
        Ok(())
    }
}

impl Forwarder {
    async fn connect(&self) -> Result<Box<dyn Transport>, String> {
        let mut failures = Vec::new();
        for member in self.members.candidates() {
            match client::open_socket(member.endpoint(), &client::Config::default()).await {
                Ok(stream) => {
                    member.succeed();
                    return Ok(stream);
                }
                Err(reason) => failures.push(member.fail(&reason)),
            }
        }
        Err(members::unreachable(&failures))
    }

    async fn forward(&self, accepted: Accepted) -> io::Result<()> {
        let (mut client, _) = accepted.register()?;
        match self.connect().await {
            Ok(mut member) => {
                self.forwarded.increment(1);
                copy_bidirectional_with_sizes(&mut client, &mut member, BUFFER_BYTES, BUFFER_BYTES).await?;
            }
            Err(text) => {
                self.refused.increment(1);
                let mut client = BufReader::new(client);
                if timeout(REFUSAL_TIME, client.fill_buf()).await??.first() == Some(&TLS_HANDSHAKE) {
                    return client.write_all(&TLS_ALERT).await;
                }
                self.server.refuse(client, text, REFUSAL_TIME).await;
            }
        }
        Ok(())
    }
}
