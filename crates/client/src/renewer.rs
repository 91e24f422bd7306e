//! One renewal of a lease, through whichever endpoint answers first.
//!
//! A member that hangs does not close its connections, and the lease would expire before a ping notices that. So a
//! renewal without an answer is sent again on a new stream, while the first one stays open for a member that is only slow.
//!
//! INVARIANT: [`Renewal::sent_at`] is not later than the moment when the acknowledged request was sent.

use std::time::Duration;

use parking_lot::Mutex;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::codec::Streaming;

use crate::client::Client;
use crate::error::{AttemptError, ClientError};

pub(crate) const PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The pause before a broken stream is reopened.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// How long a renewal waits for an answer before it also tries the next endpoint.
const HEDGE_DELAY: Duration = Duration::from_millis(500);

/// When an attempt is given up, which limits how many are open. A member that works answers or fails before that.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// An acknowledged renewal.
#[derive(Clone, Copy, Debug)]
pub struct Renewal {
    /// The answer. Its TTL is not positive if the lease has ended.
    pub response: LeaseKeepAliveResponse,
    /// The lease lasts at least for its TTL from this moment.
    pub sent_at: Instant,
}

/// Renews one lease on request, and keeps its stream open in between.
#[derive(Debug)]
pub struct LeaseRenewer {
    client: Client,
    lease: i64,
    stream: Option<RenewalStream>,
}

/// A stream without an unanswered request.
#[derive(Debug)]
struct RenewalStream {
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    responses: Streaming<LeaseKeepAliveResponse>,
}

impl LeaseRenewer {
    /// Sends nothing yet.
    pub fn new(client: &Client, lease: i64) -> Self {
        Self { client: client.clone(), lease, stream: None }
    }

    /// Tries until a member answers or refuses, without a timeout.
    pub async fn renew(&mut self) -> Result<Renewal, ClientError> {
        let mut attempts = JoinSet::new();
        loop {
            attempts.spawn(timeout(
                ATTEMPT_TIMEOUT,
                attempt(self.client.clone(), self.lease, self.stream.take()),
            ));
            let Ok(Some(Ok(Ok(outcome)))) = timeout(HEDGE_DELAY, attempts.join_next()).await else {
                continue;
            };
            if let Some((renewal, stream)) = outcome? {
                self.stream = Some(stream);
                return Ok(renewal);
            }
            sleep(RECONNECT_DELAY).await;
        }
    }
}

/// Sends one renewal on this stream, or else on a new one. `None` if another stream may succeed.
async fn attempt(
    client: Client,
    lease: i64,
    stream: Option<RenewalStream>,
) -> Result<Option<(Renewal, RenewalStream)>, ClientError> {
    let request = LeaseKeepAliveRequest { id: lease };
    let now = Instant::now();
    let (sent_at, mut stream) = match stream {
        Some(stream) if stream.requests.try_send(request).is_ok() => (now, stream),
        _ => open(&client, request).await?,
    };
    match stream.responses.message().await.map_err(AttemptError::from) {
        Ok(Some(response)) => Ok(Some((Renewal { response, sent_at }, stream))),
        // A stream keeps the token with which it was opened.
        Err(AttemptError::Refused(status)) if client.should_renew_token(&status) => {
            client.discard_token();
            Ok(None)
        }
        Err(AttemptError::Refused(status)) if status.code() != Code::Unavailable => {
            Err(ClientError::Refused(status))
        }
        _ => Ok(None),
    }
}

/// Opens a stream that begins with `request`. Also returns when that was sent.
async fn open(
    client: &Client,
    request: LeaseKeepAliveRequest,
) -> Result<(Instant, RenewalStream), ClientError> {
    let last = Mutex::new(None);
    let outgoing = || {
        let (sender, receiver) = mpsc::channel(1);
        let _has_room = sender.try_send(request);
        *last.lock() = Some((Instant::now(), sender));
        ReceiverStream::new(receiver)
    };
    let responses = client.open_stream_with_current_token(PATH, true, outgoing, None).await?;
    let (sent_at, requests) = last.into_inner().expect("an open stream has its requests");
    Ok((sent_at, RenewalStream { requests, responses }))
}
