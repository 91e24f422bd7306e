//! The progress requests on a stream to a member. One request serves all feeds that wait for a progress reply.
//!
//! etcd ignores a request while a watch of the stream lags, so it is repeated. An answer does not name its request, and
//! after a repetition a late one may be taken for that of a later request. While that is possible, a progress reply
//! counts only if it reaches the revision that the member had when the feed asked.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::grpc::watch::feed::FeedId;

/// A request without an answer is repeated after this time. etcd lets watches catch up every 100 ms.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_millis(50);
/// So long after the last repetition, no late answer is expected any more.
const LATE_TIME_MAX: Duration = Duration::from_secs(5);
/// The length of etcd's queue of responses, which the answer to a creation can overtake.
const OVERTAKEN_MAX: u64 = 128;

/// The feeds that wait for a progress reply, each with its last ticket.
type WaitingFeeds = HashMap<FeedId, u64>;

#[derive(Default)]
pub(super) struct ProgressTracker {
    /// For the next round.
    waiting: WaitingFeeds,
    round: Option<ProgressRound>,
    answers: u64,
    /// Requests that were ignored, or whose answers are on their way.
    unanswered: u64,
    repeated_at: Option<Instant>,
}

struct ProgressRound {
    tickets: WaitingFeeds,
    /// The lowest revision of an answer; `None` while the member is asked for it.
    revision: Option<i64>,
    sent_at: Option<Instant>,
}

/// What the session has to send.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NextProgressRequest {
    /// A creation, whose revision goes to [`ProgressTracker::set_revision`].
    Revision,
    Progress,
}

impl ProgressTracker {
    pub(super) fn enqueue(&mut self, feed: FeedId, ticket: u64) {
        self.waiting.insert(feed, ticket);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.round.is_none()
    }

    pub(super) fn next_request(&mut self, now: Instant) -> Option<NextProgressRequest> {
        if self.round.is_none() && !self.waiting.is_empty() {
            if self.repeated_at.is_none_or(|at| now - at >= LATE_TIME_MAX) {
                self.unanswered = 0;
            }
            let revision = (self.unanswered == 0).then_some(0);
            self.round =
                Some(ProgressRound { tickets: std::mem::take(&mut self.waiting), revision, sent_at: None });
            if revision.is_none() {
                return Some(NextProgressRequest::Revision);
            }
        }
        let round = self.round.as_mut().filter(|round| round.revision.is_some())?;
        match round.sent_at {
            Some(at) if now - at < REPEAT_INTERVAL => return None,
            Some(_) => self.repeated_at = Some(now),
            None => {}
        }
        round.sent_at = Some(now);
        self.unanswered += 1;
        Some(NextProgressRequest::Progress)
    }

    /// Counts a request for which no feed waits. Like a repetition, it may get a late answer.
    pub(super) fn record_probe(&mut self, now: Instant) {
        self.unanswered += 1;
        self.repeated_at = Some(now);
    }

    pub(super) fn set_revision(&mut self, revision: i64) {
        self.round.iter_mut().for_each(|round| round.revision = Some(revision));
    }

    /// Takes an answer. Returns its number, and the feeds that it is for.
    pub(super) fn on_response(&mut self, revision: i64) -> (u64, WaitingFeeds) {
        self.answers += 1;
        self.unanswered = self.unanswered.saturating_sub(1);
        let round = self.round.take_if(|round| round.revision.is_some_and(|lowest| lowest <= revision));
        (self.answers, round.map_or_default(|round| round.tickets))
    }

    /// The number of the last answer that the member may have given before the creation that it answers now.
    pub(super) fn last_response_before_create(&self) -> u64 {
        self.answers + self.unanswered.min(OVERTAKEN_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_progress_response_does_not_answer_next_request() {
        let (mut progress, now) = (ProgressTracker::default(), Instant::now());
        progress.enqueue(1, 1);
        assert_eq!(progress.next_request(now), Some(NextProgressRequest::Progress));
        progress.enqueue(2, 1);
        assert_eq!(progress.next_request(now), None);
        let now = now + REPEAT_INTERVAL;
        assert_eq!(progress.next_request(now), Some(NextProgressRequest::Progress));
        assert_eq!(progress.on_response(5), (1, WaitingFeeds::from([(1, 1)])));

        assert_eq!(progress.last_response_before_create(), 2);
        assert_eq!(progress.next_request(now), Some(NextProgressRequest::Revision));
        assert_eq!(progress.next_request(now), None);
        progress.set_revision(6);
        assert_eq!(progress.next_request(now), Some(NextProgressRequest::Progress));
        assert_eq!(progress.on_response(5), (2, WaitingFeeds::new()));
        assert_eq!(progress.on_response(6), (3, WaitingFeeds::from([(2, 1)])));

        progress.enqueue(1, 2);
        assert_eq!(progress.next_request(now), Some(NextProgressRequest::Progress));
    }
}
