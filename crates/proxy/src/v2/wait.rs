//! Passes the events of a wait to the client. If its member is lost or cut off, the wait continues at another one.
//!
//! INVARIANT: only complete events are passed, and a wait continues at the index after the last one.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;

use crate::body::{self, Body, BoxError};
use crate::members::Health;
use crate::v2::upstream::{OutgoingRequest, Upstream, UpstreamResponse};

/// Maximum number of events that wait for the client. Later ones stay with the member.
const QUEUED_EVENTS_MAX: usize = 1;
/// Maximum size of an event: two values, with every byte escaped.
const EVENT_BYTES_MAX: usize = 128 << 20;
/// The pause before a wait continues, and the time after which it fails if no member takes it.
const RESUME_DELAY: Duration = Duration::from_millis(100);
const RESUME_TIME_MAX: Duration = Duration::from_secs(3);

type EventSender = mpsc::Sender<Result<Frame<Bytes>, BoxError>>;

pub(super) struct ResumableWatch {
    request: OutgoingRequest,
    /// The target of the request without `waitIndex`.
    target: String,
    pub(super) is_stream: bool,
    /// The lowest index of the next event.
    next: u64,
}

impl ResumableWatch {
    /// The wait that `response` has begun, if it has.
    pub(super) fn from_response(request: OutgoingRequest, response: &Response<Incoming>) -> Option<Self> {
        let (path, query) = (request.target.path(), request.target.query()?);
        let value = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        let is_set = |name| matches!(value(name), Some("1" | "t" | "T" | "true" | "TRUE" | "True"));
        let is_wait = request.method == Method::GET && path.starts_with("/v2/keys") && is_set("wait");
        if !is_wait || response.status() != StatusCode::OK {
            return None;
        }
        let next = match value("waitIndex").filter(|index| !index.is_empty()).map(str::parse::<u64>) {
            None | Some(Ok(0)) => member_index(response)? + 1,
            Some(index) => index.ok()?,
        };
        let others: Vec<&str> = query.split('&').filter(|pair| !pair.starts_with("waitIndex=")).collect();
        let (target, is_stream) = (format!("{path}?{}", others.join("&")), is_set("stream"));
        Some(Self { request, target, is_stream, next })
    }

    /// The body for the client. If the wait cannot continue, the transfer breaks, and the client's next request gets the
    /// reason.
    pub(super) fn into_response_body(mut self, upstream: Arc<Upstream>, first: UpstreamResponse) -> Body {
        let (events, receiver) = mpsc::channel(QUEUED_EVENTS_MAX);
        tokio::spawn(async move {
            tokio::select! {
                () = events.closed() => {}
                ended = self.run(&upstream, first, &events) => if let Err(error) = ended {
                    drop(events.send(Err(error)).await);
                },
            }
        });
        body::into_boxed_body(StreamBody::new(ReceiverStream::new(receiver)))
    }

    async fn run(
        &mut self,
        upstream: &Upstream,
        mut reply: UpstreamResponse,
        events: &EventSender,
    ) -> Result<(), BoxError> {
        // The index of the member when the wait continued there.
        let mut resumed_at = None;
        loop {
            let mut is_from_history = false;
            let (mut buffer, mut body) = (BytesMut::new(), reply.response.into_body());
            let (mut left, mut moved) = (Box::pin(upstream.members.wait_for_failover(&reply.member)), None);
            let (mut lost, mut must_stay) =
                (Box::pin(upstream.wait_until_member_fails(&reply.member, Health::NoLeader)), false);
            loop {
                let frame = tokio::select! {
                    biased;
                    frame = body.frame() => frame,
                    () = &mut left, if !must_stay => {
                        moved = self.resume(upstream).await.ok();
                        if moved.is_some() {
                            break;
                        }
                        // The others no longer have the index of an old wait in their history. It should still outlast an
                        // election.
                        must_stay = true;
                        continue;
                    }
                    () = &mut lost, if must_stay => None,
                    // etcd sends nothing more on a stream that it has answered from its history.
                    () = sleep(RESUME_DELAY), if is_from_history && buffer.is_empty() => None,
                };
                let Some(Ok(frame)) = frame else { break };
                let chunk = frame.into_data().unwrap_or_default();
                for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                    buffer.extend_from_slice(part);
                    if buffer.len() > EVENT_BYTES_MAX {
                        return Err("the event is too large".into());
                    }
                    if !part.ends_with(b"\n") {
                        continue;
                    }
                    let event = buffer.split().freeze();
                    if self.is_stream {
                        self.next = modified_index(&event).map_or(self.next, |index| index + 1);
                        is_from_history = resumed_at.is_some_and(|index: u64| self.next - 1 <= index);
                    }
                    if events.send(Ok(Frame::data(event))).await.is_err() {
                        return Ok(());
                    }
                    if !self.is_stream {
                        // Only a connection whose response was read to its end can be used again.
                        drop(tokio::time::timeout(RESUME_DELAY, body.frame()).await);
                        return Ok(());
                    }
                }
            }
            drop((left, lost, body));
            reply = match moved {
                Some(moved) => moved,
                None => self.resume(upstream).await?,
            };
            resumed_at = member_index(&reply.response);
        }
    }

    async fn resume(&mut self, upstream: &Upstream) -> Result<UpstreamResponse, BoxError> {
        self.request.target = format!("{}&waitIndex={}", self.target, self.next).parse()?;
        let deadline = Instant::now() + RESUME_TIME_MAX;
        while Instant::now() < deadline {
            sleep(RESUME_DELAY).await;
            match upstream.send(&self.request).await {
                Ok(reply) if reply.response.status() == StatusCode::OK => return Ok(reply),
                Ok(reply) if reply.response.status().is_client_error() => break,
                _ => {}
            }
        }
        Err("no member continues the wait".into())
    }
}

fn member_index(response: &Response<Incoming>) -> Option<u64> {
    response.headers().get("x-etcd-index")?.to_str().ok()?.parse().ok()
}

fn modified_index(event: &[u8]) -> Option<u64> {
    serde_json::from_slice::<serde_json::Value>(event).ok()?.pointer("/node/modifiedIndex")?.as_u64()
}
