//! A watch that resumes after its connection is lost.
//!
//! INVARIANT: a new stream starts after the last revision that was delivered completely.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codec::Streaming;
use tonic::{Code, Status};

use crate::client::Client;
use crate::error::{AttemptError, ClientError};

const PATH: &str = "/etcdserverpb.Watch/Watch";

/// The id in the answer to a progress request.
const ALL_WATCHES: i64 = -1;

/// The size of the queue of responses. When it is full, the stream is not read.
const RESPONSES_MAX: usize = 64;

/// The size of the queue of progress requests. Further ones are dropped, because those in the queue have the same
/// effect.
const REQUESTS_MAX: usize = 16;

/// The pause before a broken stream is reopened.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// How often in a row a watch logs in again, because a token can end between the login and the creation of the watch.
/// If more tokens are refused, the watch reports that instead of repeating forever.
const TOKEN_RENEWALS_MAX: usize = 3;

/// The responses of a watch, in order. Unless it does not resume, the last one is an error or has `canceled` set.
#[derive(Debug)]
pub struct Watch {
    responses: mpsc::Receiver<Result<WatchResponse, ClientError>>,
    requests: RequestQueue,
    connected: Arc<AtomicBool>,
}

/// The request queue of the current stream.
type RequestQueue = Arc<Mutex<Option<mpsc::Sender<WatchRequest>>>>;

/// Sends progress requests for a watch.
#[derive(Clone, Debug)]
pub struct WatchProgress(RequestQueue);

impl Watch {
    /// Starts a watch.
    pub fn open(client: &Client, create: WatchCreateRequest) -> Self {
        Self::spawn(client, create, ResumePolicy::All)
    }

    /// Starts a watch that resumes after a progress response only if that cannot have overtaken events.
    pub fn open_checking_progress(client: &Client, create: WatchCreateRequest) -> Self {
        Self::spawn(client, create, ResumePolicy::OrderedProgress)
    }

    /// Starts a watch that ends with its stream, for a caller that must know of each new connection. Its first response
    /// is the one that confirms the creation.
    pub fn open_without_resuming(client: &Client, create: WatchCreateRequest) -> Self {
        Self::spawn(client, create, ResumePolicy::Never)
    }

    fn spawn(client: &Client, create: WatchCreateRequest, resume_after: ResumePolicy) -> Self {
        let (sender, responses) = mpsc::channel(RESPONSES_MAX);
        let requests = RequestQueue::default();
        let connected = Arc::new(AtomicBool::new(false));
        let shared = StreamState { requests: Arc::clone(&requests), connected: Arc::clone(&connected) };
        let run = run(client.clone(), create, resume_after, shared, sender.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = run => {}
                () = sender.closed() => {}
            }
        });
        Self { responses, requests, connected }
    }

    /// The next response, or `None` after the last one.
    pub async fn next(&mut self) -> Option<Result<WatchResponse, ClientError>> {
        self.responses.recv().await
    }

    /// Whether the watch is connected to a member.
    pub fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Relaxed)
    }

    /// A handle for progress requests that can be used while waiting for responses.
    pub fn progress(&self) -> WatchProgress {
        WatchProgress(Arc::clone(&self.requests))
    }
}

impl WatchProgress {
    /// Requests a response without events.
    pub fn request(&self) {
        if let Some(requests) = self.0.lock().as_ref() {
            // If the queue is full, the requests in it have the same effect.
            let _full = requests.try_send(request(RequestUnion::ProgressRequest(WatchProgressRequest {})));
        }
    }
}

fn request(union: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(union) }
}

/// State shared by the stream and its reader.
struct StreamState {
    requests: RequestQueue,
    connected: Arc<AtomicBool>,
}

/// Which responses determine where a new stream starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResumePolicy {
    /// Events and progress responses.
    All,
    /// Events, periodic notifications, and answers of members with [`Client::orders_progress_after_events`].
    OrderedProgress,
    /// There is no new stream.
    Never,
}

async fn run(
    client: Client,
    mut create: WatchCreateRequest,
    resume_after: ResumePolicy,
    shared: StreamState,
    answers: mpsc::Sender<Result<WatchResponse, ClientError>>,
) {
    let mut renewals = 0;
    loop {
        let outgoing = || {
            let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
            let _first = sender.try_send(request(RequestUnion::CreateRequest(create.clone())));
            *shared.requests.lock() = Some(sender);
            ReceiverStream::new(receiver)
        };
        let opened = client.open_stream::<WatchRequest, WatchResponse, _>(PATH, true, outgoing, None).await;
        let mut stream = match opened {
            Ok(stream) => stream,
            Err(error) => return drop(answers.send(Err(error)).await),
        };
        shared.connected.store(true, Ordering::Relaxed);
        let followed = deliver_responses(&client, &mut stream, &mut create, resume_after, &answers).await;
        shared.connected.store(false, Ordering::Relaxed);
        match followed {
            StreamEndReason::Done => return,
            StreamEndReason::Broken if resume_after == ResumePolicy::Never => return,
            StreamEndReason::Broken => renewals = 0,
            StreamEndReason::TokenRefused(_) if renewals < TOKEN_RENEWALS_MAX => renewals += 1,
            StreamEndReason::TokenRefused(answer) => return drop(answers.send(Ok(answer)).await),
            StreamEndReason::Refused(error) => return drop(answers.send(Err(error)).await),
        }
        sleep(RECONNECT_DELAY).await;
    }
}

enum StreamEndReason {
    Done,
    Broken,
    /// The watch was not created, and a new token may help.
    TokenRefused(WatchResponse),
    Refused(ClientError),
}

/// Delivers the responses of one stream.
async fn deliver_responses(
    client: &Client,
    stream: &mut Streaming<WatchResponse>,
    create: &mut WatchCreateRequest,
    resume_after: ResumePolicy,
    answers: &mpsc::Sender<Result<WatchResponse, ClientError>>,
) -> StreamEndReason {
    let (checks, mut trusts_progress) =
        (resume_after == ResumePolicy::OrderedProgress, resume_after == ResumePolicy::All);
    loop {
        let answer = match stream.message().await {
            Ok(Some(answer)) => answer,
            Ok(None) => return StreamEndReason::Broken,
            Err(status) => match AttemptError::from(status) {
                AttemptError::Refused(status) if status.code() != Code::Unavailable => {
                    return StreamEndReason::Refused(ClientError::Refused(status));
                }
                _ => return StreamEndReason::Broken,
            },
        };
        if answer.created
            && answer.canceled
            && client.should_renew_token(&Status::unknown(&answer.cancel_reason))
        {
            return StreamEndReason::TokenRefused(answer);
        }
        if checks && answer.created && !answer.canceled {
            trusts_progress =
                client.orders_progress_after_events(answer.header.unwrap_or_default().member_id).await;
        }
        let is_trusted = trusts_progress
            || checks && answer.watch_id != ALL_WATCHES
            || answer.created
            || !answer.events.is_empty();
        if let Some(next) = resume_revision(create, &answer).filter(|_| is_trusted) {
            create.start_revision = next;
        }
        let is_over = answer.canceled;
        let is_delivered = !answer.created || is_over || resume_after == ResumePolicy::Never;
        if is_delivered && answers.send(Ok(answer)).await.is_err() || is_over {
            return StreamEndReason::Done;
        }
    }
}

/// The revision at which a new stream must start, if this response changes it.
fn resume_revision(create: &WatchCreateRequest, answer: &WatchResponse) -> Option<i64> {
    let now = answer.header.as_ref().map_or(0, |header| header.revision);
    let last = answer.events.last().and_then(|event| event.kv.as_ref()).map(|pair| pair.mod_revision);
    match last {
        Some(_) if answer.fragment => None,
        Some(last) => Some(last + 1),
        // The watch starts after this revision, also if the stream is reopened.
        None if answer.created => (create.start_revision == 0).then_some(now + 1),
        // A progress response: all events up to this revision were sent.
        None => (now >= create.start_revision).then_some(now + 1),
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::ResponseHeader;
    use proto::mvccpb::{Event, KeyValue};

    use super::*;

    #[test]
    fn watch_resumes_after_last_delivered_revision() {
        let header = |revision| Some(ResponseHeader { revision, ..Default::default() });
        let create = |start_revision| WatchCreateRequest { start_revision, ..Default::default() };
        let kv = Some(KeyValue { mod_revision: 7, ..Default::default() });
        let events = vec![Event { kv, ..Default::default() }];
        let news = WatchResponse { header: header(9), events, ..Default::default() };
        assert_eq!(resume_revision(&create(3), &news), Some(8));
        let part = WatchResponse { fragment: true, ..news };
        assert_eq!(resume_revision(&create(3), &part), None);
        let created = WatchResponse { header: header(9), created: true, ..Default::default() };
        assert_eq!(
            [resume_revision(&create(0), &created), resume_revision(&create(3), &created)],
            [Some(10), None]
        );
        let progress = WatchResponse { header: header(9), ..Default::default() };
        assert_eq!(
            [resume_revision(&create(3), &progress), resume_revision(&create(20), &progress)],
            [Some(10), None]
        );
    }
}
