//! A gRPC stream of keep-alives, on which a client sends without waiting for earlier answers.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use proto::etcdserverpb::LeaseKeepAliveRequest;
use proto::etcdserverpb::lease_client::LeaseClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::client::{channel, runtime};
use crate::wait::PATIENCE;

/// The maximum number of requests that are not sent, and of answers that are not taken.
const QUEUE_MAX: usize = 1 << 16;

/// The stream. Dropping it ends the call.
#[derive(Debug)]
pub struct KeepAlives {
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    answers: std::sync::mpsc::Receiver<(i64, i64)>,
}

impl KeepAlives {
    /// Opens the stream in the background.
    pub fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let mut client = LeaseClient::new(channel(address, Duration::from_hours(1))?);
        let ((requests, requested), (answer, answers)) =
            (mpsc::channel(QUEUE_MAX), std::sync::mpsc::sync_channel(QUEUE_MAX));
        runtime().spawn(async move {
            let mut stream = client.lease_keep_alive(ReceiverStream::new(requested)).await.ok()?.into_inner();
            while let Some(response) = stream.message().await.ok()? {
                answer.send((response.id, response.ttl)).ok()?;
            }
            Some(())
        });
        Ok(Self { requests, answers })
    }

    /// Sends a keep-alive.
    pub fn send(&self, id: i64) -> anyhow::Result<()> {
        self.requests.try_send(LeaseKeepAliveRequest { id }).context("the stream of keep-alives has ended")
    }

    /// The lease and the TTL of the next answer.
    pub fn answer(&self) -> anyhow::Result<(i64, i64)> {
        self.answers.recv_timeout(PATIENCE).context("no answer to a keep-alive")
    }
}
