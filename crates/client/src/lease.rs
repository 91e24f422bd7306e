//! Keeps a lease alive through any endpoint that responds. The lease is renewed after a third of its TTL.

use std::time::Duration;

use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::client::Client;
use crate::error::ClientError;
use crate::renewer::{LeaseRenewer, PATH};

/// The size of the queue of results. Further ones are dropped.
const EVENTS_MAX: usize = 16;

/// The result of a renewal.
#[derive(Clone, Debug, PartialEq)]
pub enum KeepAliveEvent {
    /// The lease has its full TTL again.
    Kept(LeaseKeepAliveResponse),
    /// The lease has expired, or no member responded for the length of its TTL.
    Ended,
}

/// The renewals of a lease, which is kept alive until this value is dropped.
#[derive(Debug)]
pub struct KeepAlive {
    events: mpsc::Receiver<Result<KeepAliveEvent, ClientError>>,
}

impl KeepAlive {
    /// Starts to keep a lease alive.
    pub fn start(client: &Client, lease: i64) -> Self {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let client = client.clone();
        tokio::spawn(async move {
            tokio::select! {
                last = keep_alive_loop(client, lease, &sender) => drop(sender.send(last).await),
                () = sender.closed() => {}
            }
        });
        Self { events }
    }

    /// The next result, or `None` after the last one.
    pub async fn next(&mut self) -> Option<Result<KeepAliveEvent, ClientError>> {
        self.events.recv().await
    }
}

/// Renews a lease once.
pub async fn keep_alive_once(
    client: &Client,
    lease: i64,
    timeout: Option<Duration>,
) -> Result<LeaseKeepAliveResponse, ClientError> {
    let outgoing = || tokio_stream::once(LeaseKeepAliveRequest { id: lease });
    let mut stream = client
        .open_stream::<LeaseKeepAliveRequest, LeaseKeepAliveResponse, _>(PATH, true, outgoing, timeout)
        .await?;
    match stream.message().await {
        Ok(Some(answer)) => Ok(answer),
        Ok(None) => Ok(LeaseKeepAliveResponse::default()),
        Err(status) => Err(ClientError::Refused(status)),
    }
}

/// Keeps a lease alive until it ends. Returns the last result.
async fn keep_alive_loop(
    client: Client,
    lease: i64,
    events: &mpsc::Sender<Result<KeepAliveEvent, ClientError>>,
) -> Result<KeepAliveEvent, ClientError> {
    let mut renewer = LeaseRenewer::new(&client, lease);
    let mut renewal = renewer.renew().await?;
    while renewal.response.ttl > 0 {
        let (now, lasts) = (Instant::now(), Duration::from_secs(renewal.response.ttl.unsigned_abs()));
        // Results are dropped if nobody reads them.
        let _unread = events.try_send(Ok(KeepAliveEvent::Kept(renewal.response)));
        sleep_until(now + lasts / 3).await;
        let Ok(next) = timeout_at(now + lasts, renewer.renew()).await else { break };
        renewal = next?;
    }
    Ok(KeepAliveEvent::Ended)
}
