//! Keep-alives that a client sends without waiting for earlier answers.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use proto::etcdserverpb::LeaseKeepAliveRequest;
use proto::etcdserverpb::lease_client::LeaseClient;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

use crate::Transport;
use crate::client::{lazy_channel, runtime};
use crate::wait::TIMEOUT;

/// The maximum number of requests that are not sent, and of answers that are not taken.
const QUEUE_MAX: usize = 1 << 16;

/// The pause before a keep-alive is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a keep-alive in JSON first waits for its answer. The time doubles, so that attempts do not overload the machine.
const JSON_TIMEOUT: Duration = Duration::from_millis(500);

/// So many repetitions are sent at once, so that a gateway does not pass all of them to a lost member.
const JSON_REPETITIONS: usize = 3;

/// The stream. Dropping it ends the call.
#[derive(Debug)]
pub struct KeepAliveStream {
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    answers: std::sync::mpsc::Receiver<(i64, i64)>,
}

impl KeepAliveStream {
    /// Opens the stream in the background.
    pub fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let mut client = LeaseClient::new(lazy_channel(address, Duration::from_hours(1))?);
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

    /// Like etcd's client, this one opens another stream when one ends, but stays with one that is silent.
    pub fn open_reconnecting(address: SocketAddr) -> anyhow::Result<Self> {
        let channel = lazy_channel(address, Duration::from_hours(1))?;
        let ((requests, mut requested), (answer, answers)) =
            (mpsc::channel(QUEUE_MAX), std::sync::mpsc::sync_channel(QUEUE_MAX));
        runtime().spawn(async move {
            let mut unanswered = VecDeque::new();
            loop {
                let ((sender, sent), (response, mut responses)) =
                    (mpsc::channel(QUEUE_MAX), mpsc::channel(1));
                let outgoing = tokio_stream::iter(unanswered.clone()).chain(ReceiverStream::new(sent));
                let mut client = LeaseClient::new(channel.clone());
                tokio::spawn(async move {
                    let mut stream = client.lease_keep_alive(outgoing).await.ok()?.into_inner();
                    while response.send(stream.message().await.ok()??).await.is_ok() {}
                    Some(())
                });
                loop {
                    tokio::select! {
                        request = requested.recv() => {
                            let request: LeaseKeepAliveRequest = request?;
                            unanswered.push_back(request);
                            // If the stream has ended, the next one sends it.
                            let _ = sender.try_send(request);
                        }
                        response = responses.recv() => {
                            let Some(response) = response else { break };
                            unanswered.pop_front();
                            if answer.send((response.id, response.ttl)).is_err() {
                                return Some(());
                            }
                        }
                    }
                }
                // Reason to sleep: a server that fails is not called too often.
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        });
        Ok(Self { requests, answers })
    }

    /// Sends each keep-alive in JSON on a connection of its own, and repeats it until it is answered.
    pub fn open_json(address: SocketAddr) -> Self {
        let ((requests, mut requested), (answer, answers)) =
            (mpsc::channel(QUEUE_MAX), std::sync::mpsc::sync_channel(QUEUE_MAX));
        let (started, mut calls) = mpsc::channel(QUEUE_MAX);
        runtime().spawn(async move {
            while started
                .send(tokio::spawn(keep_alive_via_json_api(address, requested.recv().await?)))
                .await
                .is_ok()
            {}
            Some(())
        });
        runtime().spawn(async move {
            while answer.send(calls.recv().await?.await.ok()?).is_ok() {}
            Some(())
        });
        Self { requests, answers }
    }

    /// Sends a keep-alive.
    pub fn send(&self, id: i64) -> anyhow::Result<()> {
        self.requests.try_send(LeaseKeepAliveRequest { id }).context("the stream of keep-alives has ended")
    }

    /// The lease and the TTL of the next answer.
    pub fn receive(&self) -> anyhow::Result<(i64, i64)> {
        self.answers.recv_timeout(TIMEOUT).context("no answer to a keep-alive")
    }
}

async fn keep_alive_via_json_api(address: SocketAddr, request: LeaseKeepAliveRequest) -> (i64, i64) {
    let (mut timeout, mut count) = (JSON_TIMEOUT, 1);
    loop {
        let attempt = |_| {
            let mut client = LeaseClient::new(Transport::json(address, timeout));
            tokio::time::timeout(timeout, async move {
                client.lease_keep_alive(tokio_stream::once(request)).await?.into_inner().message().await
            })
        };
        let mut attempts: JoinSet<_> = (0..count).map(attempt).collect();
        while let Some(ended) = attempts.join_next().await {
            if let Ok(Ok(Ok(Some(response)))) = ended {
                return (response.id, response.ttl);
            }
        }
        (timeout, count) = (TIMEOUT.min(2 * timeout), JSON_REPETITIONS);
        // Reason to sleep: a server that fails is not called too often.
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
