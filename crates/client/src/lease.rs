//! Keeps a lease alive through any endpoint that responds. The lease is renewed after a third of its TTL.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::client::Client;
use crate::error::{AttemptError, ClientError};

const PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The size of the queue of results. Further ones are dropped.
const EVENTS_MAX: usize = 16;

/// The pause before a broken stream is reopened.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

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
    let mut expires_at: Option<Instant> = None;
    loop {
        let requests: Mutex<Option<mpsc::Sender<LeaseKeepAliveRequest>>> = Mutex::default();
        let requests = Arc::new(requests);
        let outgoing = || {
            let (sender, receiver) = mpsc::channel(1);
            let _first = sender.try_send(LeaseKeepAliveRequest { id: lease });
            *requests.lock() = Some(sender);
            ReceiverStream::new(receiver)
        };
        let left = expires_at.map(|expires_at| expires_at.saturating_duration_since(Instant::now()));
        let opened = client
            .open_stream::<LeaseKeepAliveRequest, LeaseKeepAliveResponse, _>(PATH, true, outgoing, left)
            .await;
        let mut stream = match opened {
            Ok(stream) => stream,
            Err(ClientError::Deadline { .. }) => return Ok(KeepAliveEvent::Ended),
            Err(error) => return Err(error),
        };
        loop {
            let answer = match expires_at {
                Some(expires_at) => timeout_at(expires_at, stream.message()).await,
                None => Ok(stream.message().await),
            };
            let answer = match answer {
                Err(_) => return Ok(KeepAliveEvent::Ended),
                Ok(Ok(Some(answer))) if answer.ttl <= 0 => return Ok(KeepAliveEvent::Ended),
                Ok(Ok(Some(answer))) => answer,
                Ok(Ok(None)) => break,
                Ok(Err(status)) => match AttemptError::from(status) {
                    // The stream keeps the token with which it was opened, and the next one gets a new one.
                    AttemptError::Refused(status) if client.should_renew_token(&status) => break,
                    AttemptError::Refused(status) if status.code() != Code::Unavailable => {
                        return Err(ClientError::Refused(status));
                    }
                    _ => break,
                },
            };
            let lasts = Duration::from_secs(answer.ttl.unsigned_abs());
            expires_at = Some(Instant::now() + lasts);
            // Results are dropped if nobody reads them.
            let _unread = events.try_send(Ok(KeepAliveEvent::Kept(answer)));
            sleep_until(Instant::now() + lasts / 3).await;
            let sender = requests.lock().clone();
            let Some(sender) = sender else { break };
            if sender.send(LeaseKeepAliveRequest { id: lease }).await.is_err() {
                break;
            }
        }
        sleep(RECONNECT_DELAY).await;
    }
}
