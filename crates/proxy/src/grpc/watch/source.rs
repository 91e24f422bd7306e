//! Fills feeds from a watch stream at one member after the other.
//!
//! A source is either shared by the feeds with the same credentials, or dedicated to one feed. A feed that falls behind
//! moves to a dedicated source, which reads only as fast as the feed's readers. It moves back when it is idle.
//!
//! INVARIANT: a shared source never waits for a reader.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use api::Code;
use bytes::Bytes;
use gateway::wire::RpcError;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::StreamBody;
use hyper::body::Frame;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use crate::body;
use crate::grpc::leader_stream::LeaderStream;
use crate::grpc::pool::Pool;
use crate::grpc::upstream::{self, HAS_LEADER, MessageReader, NO_LEADER, UpstreamResponse};
use crate::grpc::watch::feed::{EndReason, FeedId, FeedNotification, WatchFeed};
use crate::grpc::watch::hub::{Credentials, FEEDS_MAX, Hub, SourceSharing};
use crate::grpc::watch::progress::REPEAT_INTERVAL;
use crate::grpc::watch::session::{FeedStatus, UpstreamWatchSession, resume_error};
use crate::members::{Health, Member};

/// More than the changes that can wait: a source takes all at once, and meanwhile a feed sends each of three kinds once.
const CHANGES_MAX: usize = 4 * FEEDS_MAX;
/// Maximum number of frames with requests that the connection has not taken.
const FRAMES_MAX: usize = 16;
/// A member that is silent for this long while a creation is pending has failed.
const CREATE_TIME_MAX: Duration = Duration::from_secs(5);
/// After this part of that time it is probed, because giving up the stream would interrupt all its feeds.
const PROBE_AFTER: Duration = Duration::from_secs(2);
/// Without a member for this long, creations fail, and so do streams that require a leader. A member that answers
/// can extend that for an election, see [`LeaderStream`].
const OUTAGE_TIME_MAX: Duration = Duration::from_secs(3);
/// How often a stream checks whether its member has been without a leader for that long.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before the members are tried again. It doubles each time, from the minimum to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// A source that is paused for this long closes its stream, which frees what the member has sent ahead.
const PAUSED_TIME_MAX: Duration = Duration::from_secs(2);
/// How long the stream of a failed member is still read. A stopping member ends it within this time.
const DRAIN_TIME_MAX: Duration = Duration::from_millis(500);
/// The largest message of gRPC. The session applies the proxy's own limit, so that it ends only one feed.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

pub(super) struct WatchSource {
    hub: Arc<Hub>,
    credentials: Credentials,
    kind: SourceSharing,
    changes: mpsc::Receiver<FeedNotification>,
    feeds: HashMap<FeedId, Arc<WatchFeed>>,
    session: UpstreamWatchSession,
    /// At every member, because the stream may move there during an election.
    leader_streams: Vec<Arc<LeaderStream>>,
}

/// Why the stream at one member has ended.
enum StreamEnd {
    /// No feed is left.
    Done,
    Paused,
    /// The member does not serve these feeds.
    Refused(RpcError),
    Failed(String),
}

impl WatchSource {
    /// Starts a source, which ends when it has no feed. Returns the sender of its changes.
    pub(super) fn spawn(
        hub: &Arc<Hub>,
        credentials: &Credentials,
        kind: SourceSharing,
        first: &Arc<WatchFeed>,
    ) -> mpsc::Sender<FeedNotification> {
        let (sender, changes) = mpsc::channel(CHANGES_MAX);
        first.attach_to_source(&sender);
        let (hub, credentials) = (Arc::clone(hub), Arc::clone(credentials));
        let source = Self {
            hub,
            credentials,
            kind,
            changes,
            feeds: HashMap::new(),
            session: UpstreamWatchSession::default(),
            leader_streams: Vec::new(),
        };
        tokio::spawn(source.run());
        sender
    }

    async fn run(mut self) {
        let upstream = Arc::clone(&self.hub.upstream);
        let (mut outage, mut pause) = (Instant::now(), BACKOFF_MIN);
        while self.has_feeds() {
            if self.is_paused() {
                self.wait_for_change().await;
                outage = Instant::now();
                continue;
            }
            let mut failures = Vec::new();
            // The member that also takes the writes: a watch from now on must not get an event that was acknowledged before.
            for member in upstream.members.in_sticky_order() {
                let mut messages = None;
                let stop = tokio::select! {
                    Err(stop) = self.stream_from_member(&member, &mut messages) => Some(stop),
                    () = upstream.members.wait_for_failover(&member) => None,
                };
                if let Some(messages) = messages.filter(|_| stop.is_none()) {
                    let _ = timeout(DRAIN_TIME_MAX, self.drain(messages)).await;
                }
                let stop = stop.unwrap_or_else(|| StreamEnd::Failed("it is not healthy".to_owned()));
                let session = std::mem::take(&mut self.session);
                match stop {
                    StreamEnd::Done => return,
                    StreamEnd::Paused => {}
                    StreamEnd::Refused(error) => self.fail_all_feeds(&error, session.has_worked),
                    StreamEnd::Failed(reason) => {
                        session.feeds_with_watch().for_each(WatchFeed::on_stream_failure);
                        if !session.has_worked {
                            failures.push(format!("{}: {reason}", member.endpoint()));
                            continue;
                        }
                    }
                }
                (outage, pause) = (Instant::now(), BACKOFF_MIN);
                break;
            }
            if outage.elapsed() >= OUTAGE_TIME_MAX {
                let result = Err(upstream::unreachable_error(&failures));
                for feed in self.feeds.values() {
                    feed.answer_trial_watches(usize::MAX, &result);
                    feed.set_leader_unreachable(true);
                }
            }
            sleep(pause).await;
            pause = (pause * 2).min(BACKOFF_MAX);
        }
    }

    /// A stopping member refuses other requests before its last progress responses have arrived. Without those, a quiet feed
    /// could be resumed at a compacted revision.
    async fn drain(&mut self, mut messages: MessageReader) {
        while !self.is_paused() {
            match messages.next().await.and_then(|message| self.session.dispatch_response(message, &self.hub))
            {
                Ok(Some((feed, notice))) => self.on_feed_status(feed, notice),
                Ok(None) => {}
                Err(_) => return,
            }
        }
    }

    /// Keeps the response in `messages`, so that it outlives this future.
    async fn stream_from_member(
        &mut self,
        member: &Arc<Member<Pool>>,
        messages: &mut Option<MessageReader>,
    ) -> Result<Infallible, StreamEnd> {
        let silent = || StreamEnd::Failed(format!("no answer within {CREATE_TIME_MAX:?}"));
        self.session = UpstreamWatchSession::default();
        for feed in self.feeds.values() {
            self.session.add_feed(feed);
        }
        let (requests, receiver) = mpsc::channel(FRAMES_MAX);
        // etcd sends the headers only with its first response.
        self.send_requests(&requests, Instant::now());
        let body = body::into_boxed_body(StreamBody::new(ReceiverStream::new(receiver)));
        let credentials = self.credentials.iter();
        let mut headers: HeaderMap =
            credentials.map(|(name, value)| (HeaderName::from_static(name), value.clone())).collect();
        // Behind a single endpoint, probes may reach other members, so this one has to say if it is cut off. Otherwise
        // the stream outlasts a lost quorum: its token may have expired, and its revision may be compacted.
        let is_single = self.hub.upstream.members.weighted_endpoints().len() == 1;
        if is_single {
            headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
        }
        let method = upstream::find_method("/etcdserverpb.Watch/Watch").expect("it is in the .proto files");
        let response =
            timeout(CREATE_TIME_MAX, Box::pin(self.hub.upstream.open_stream(member, method, headers, body)))
                .await;
        let response = response.map_err(|_| silent())?.map_err(|error| StreamEnd::Failed(error.reason))?;
        let messages = messages
            .insert(MessageReader::new(UpstreamResponse { response, first: None }, RESPONSE_BYTES_MAX));
        let (mut active, mut healthy, mut is_lost) = (Instant::now(), Instant::now(), false);
        let mut checks = interval(HEALTH_CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.has_feeds() {
            let (now, is_paused) = (Instant::now(), self.is_paused());
            if !is_paused && !self.session.awaits_creation() {
                active = now;
            } else if is_paused && now - active >= PAUSED_TIME_MAX {
                return Err(StreamEnd::Paused);
            } else if now - active >= CREATE_TIME_MAX {
                return Err(silent());
            }
            let is_blocked = !self.send_requests(&requests, now);
            let has_deadline = is_paused || self.session.awaits_creation() || self.session.awaits_progress();
            tokio::select! {
                biased;
                _ = checks.tick() => {
                    if self.session.has_worked && self.session.awaits_creation() && active.elapsed() >= PROBE_AFTER {
                        self.session.probe(Instant::now());
                    }
                    let health = member.health();
                    if health <= Health::Slow {
                        healthy = Instant::now();
                    }
                    if !is_single {
                        self.leader_streams = LeaderStream::share_all(&self.hub.upstream);
                    }
                    let is_electing = health == Health::NoLeader && (is_single || LeaderStream::is_open_at(member));
                    let was_lost = is_lost;
                    is_lost = !is_electing && healthy.elapsed() >= OUTAGE_TIME_MAX;
                    if is_lost || was_lost {
                        self.feeds.values().for_each(|feed| feed.set_leader_unreachable(is_lost));
                    }
                }
                message = messages.next(), if !is_paused => {
                    let notice = message.and_then(|message| self.session.dispatch_response(message, &self.hub));
                    if let Some((feed, notice)) = notice.map_err(|error| self.classify_error(member, error))? {
                        self.on_feed_status(feed, notice);
                    }
                    active = Instant::now();
                    // Readers on this thread get their turn during a long history.
                    tokio::task::coop::consume_budget().await;
                }
                Some(change) = self.changes.recv() => self.handle_feed_notification(change),
                Ok(_) = requests.reserve(), if is_blocked => {}
                () = sleep(REPEAT_INTERVAL), if has_deadline => {}
            }
        }
        Err(StreamEnd::Done)
    }

    /// Sends the requests that are due. Returns `false` if they have to wait. If the stream is closed, its response tells why.
    fn send_requests(
        &mut self,
        requests: &mpsc::Sender<Result<Frame<Bytes>, Infallible>>,
        now: Instant,
    ) -> bool {
        let Ok(permit) = requests.try_reserve() else { return false };
        if let Some(due) = self.session.take_requests(now) {
            permit.send(Ok(Frame::data(due)));
        }
        true
    }

    /// Takes the changes. After `false`, this source gets no more feeds.
    fn has_feeds(&mut self) -> bool {
        loop {
            while let Ok(change) = self.changes.try_recv() {
                self.handle_feed_notification(change);
            }
            if !self.feeds.is_empty() {
                return true;
            }
            if self.kind == SourceSharing::Dedicated
                || self.hub.retire_source(&self.credentials, &self.changes)
            {
                return false;
            }
        }
    }

    fn is_paused(&self) -> bool {
        self.kind == SourceSharing::Dedicated && self.feeds.values().all(|feed| feed.can_pause_source())
    }

    async fn wait_for_change(&mut self) {
        // A feed reports its next change only after this. The next session starts with all that the feed needs.
        self.session = UpstreamWatchSession::default();
        for feed in self.feeds.values() {
            feed.take_pending_work();
        }
        if self.is_paused()
            && let Some(change) = self.changes.recv().await
        {
            self.handle_feed_notification(change);
        }
    }

    fn handle_feed_notification(&mut self, change: FeedNotification) {
        match change {
            FeedNotification::Added(feed) if feed.is_abandoned() => self.hub.remove_feed(&feed),
            FeedNotification::Added(feed) => {
                self.session.add_feed(&feed);
                self.feeds.insert(feed.id, feed);
            }
            FeedNotification::PendingWork(feed) => self.session.mark_feed_changed(feed),
            FeedNotification::Abandoned(feed) => {
                if let Some(feed) = self.detach_feed(feed) {
                    self.hub.remove_feed(&feed);
                }
            }
        }
    }

    fn on_feed_status(&mut self, feed: FeedId, notice: FeedStatus) {
        let sharing = match notice {
            FeedStatus::Ended(end) => return self.finish_feed(feed, end),
            FeedStatus::Behind => SourceSharing::Dedicated,
            FeedStatus::Idle => self.feeds.get(&feed).map_or(self.kind, |feed| feed.key.source_sharing()),
        };
        if sharing != self.kind
            && let Some(feed) = self.detach_feed(feed)
        {
            self.hub.assign_source(&feed, sharing);
        }
    }

    fn detach_feed(&mut self, feed: FeedId) -> Option<Arc<WatchFeed>> {
        self.session.remove_feed(feed);
        self.feeds.remove(&feed)
    }

    fn finish_feed(&mut self, feed: FeedId, end: EndReason) {
        if let Some(feed) = self.detach_feed(feed) {
            feed.finish(end);
            self.hub.remove_feed(&feed);
        }
    }

    fn fail_all_feeds(&mut self, error: &RpcError, has_worked: bool) {
        let end = if has_worked { EndReason::Failed(error.clone()) } else { resume_error(&error.text) };
        for (id, feed) in self.feeds.clone() {
            feed.answer_trial_watches(usize::MAX, &Err(error.clone()));
            self.finish_feed(id, end.clone());
        }
    }

    /// Decides whether an error concerns the feeds or the member.
    fn classify_error(&self, member: &Member<Pool>, error: RpcError) -> StreamEnd {
        if error.text == NO_LEADER {
            member.mark_failed(Health::NoLeader, NO_LEADER);
        }
        let concerns_all = match error.code {
            Code::InvalidArgument | Code::Unauthenticated => true,
            // One watch may be the cause. On the next stream, the member judges each by itself.
            Code::PermissionDenied | Code::ResourceExhausted => self.kind == SourceSharing::Dedicated,
            _ => false,
        };
        if concerns_all { StreamEnd::Refused(error) } else { StreamEnd::Failed(error.text.into_owned()) }
    }
}
