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
use crate::grpc::pool::Pool;
use crate::grpc::upstream::{self, HAS_LEADER, Messages, NO_LEADER, Reply};
use crate::grpc::watch::feed::{Change, End, Feed, FeedId};
use crate::grpc::watch::hub::{Credentials, FEEDS_MAX, Hub, Sharing};
use crate::grpc::watch::progress::REPEAT_INTERVAL;
use crate::grpc::watch::session::{Notice, Session, not_resumed};
use crate::members::{Health, Member};

/// More than the changes that can wait: a source takes all at once, and meanwhile a feed tells each of three kinds once.
const CHANGES_MAX: usize = 4 * FEEDS_MAX;
/// Maximum number of frames with requests that the connection has not taken.
const FRAMES_MAX: usize = 16;
/// A member that is silent for this long while it owes the answer to a creation has failed.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);
/// Without a member for this long, creations fail, and so do streams that require a leader. Longer than an election.
const OUTAGE_TIME_MAX: Duration = Duration::from_secs(3);
/// How often a stream looks whether its member has been without a leader for that long.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before the members are tried again. It doubles each time, from the minimum to the maximum.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(25);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);
/// A source that is paused for this long closes its stream, which frees what the member has sent ahead.
const PAUSED_TIME_MAX: Duration = Duration::from_secs(2);
/// The largest message of gRPC. The session applies the proxy's own limit, so that it ends only one feed.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

pub(super) struct Source {
    hub: Arc<Hub>,
    credentials: Credentials,
    sharing: Sharing,
    changes: mpsc::Receiver<Change>,
    feeds: HashMap<FeedId, Arc<Feed>>,
    session: Session,
}

/// Why the stream at one member has ended.
enum Stop {
    /// No feed is left.
    Done,
    Paused,
    /// The member does not serve these feeds.
    Refused(RpcError),
    Failed(String),
}

impl Source {
    /// Starts a source, which ends when it has no feed. Returns the way to it.
    pub(super) fn spawn(
        hub: &Arc<Hub>,
        credentials: &Credentials,
        sharing: Sharing,
        first: &Arc<Feed>,
    ) -> mpsc::Sender<Change> {
        let (sender, changes) = mpsc::channel(CHANGES_MAX);
        first.attach(&sender);
        let (hub, credentials) = (Arc::clone(hub), Arc::clone(credentials));
        let source =
            Self { hub, credentials, sharing, changes, feeds: HashMap::new(), session: Session::default() };
        tokio::spawn(source.run());
        sender
    }

    async fn run(mut self) {
        let upstream = Arc::clone(&self.hub.upstream);
        let (mut outage, mut pause) = (Instant::now(), RETRY_PAUSE_MIN);
        while self.has_feeds() {
            if self.is_paused() {
                self.wait_for_change().await;
                outage = Instant::now();
                continue;
            }
            let mut failures = Vec::new();
            // The member that also takes the writes: a watch from now on must not get an event that was acknowledged before.
            for member in upstream.members.sticky() {
                let stop = tokio::select! {
                    Err(stop) = self.follow(&member) => stop,
                    () = upstream.members.left(&member) => Stop::Failed("it is not healthy".to_owned()),
                };
                let session = std::mem::take(&mut self.session);
                match stop {
                    Stop::Done => return,
                    Stop::Paused => {}
                    Stop::Refused(error) => self.refuse_all(&error, session.has_worked),
                    Stop::Failed(reason) => {
                        session.created().for_each(Feed::interrupt);
                        if !session.has_worked {
                            failures.push(format!("{}: {reason}", member.endpoint()));
                            continue;
                        }
                    }
                }
                (outage, pause) = (Instant::now(), RETRY_PAUSE_MIN);
                break;
            }
            if outage.elapsed() >= OUTAGE_TIME_MAX {
                let verdict = Err(upstream::unreachable(&failures));
                for feed in self.feeds.values() {
                    feed.answer(usize::MAX, &verdict);
                    feed.set_lost(true);
                }
            }
            sleep(pause).await;
            pause = (pause * 2).min(RETRY_PAUSE_MAX);
        }
    }

    async fn follow(&mut self, member: &Arc<Member<Pool>>) -> Result<Infallible, Stop> {
        let silent = || Stop::Failed(format!("no answer within {ANSWER_TIME_MAX:?}"));
        self.session = Session::default();
        for feed in self.feeds.values() {
            self.session.add(feed);
        }
        let (requests, receiver) = mpsc::channel(FRAMES_MAX);
        // etcd sends the headers only with its first response.
        self.send(&requests, Instant::now());
        let body = body::boxed(StreamBody::new(ReceiverStream::new(receiver)));
        let credentials = self.credentials.iter();
        let mut headers: HeaderMap =
            credentials.map(|(name, value)| (HeaderName::from_static(name), value.clone())).collect();
        // Behind a single endpoint, probes may reach other members, so this one has to say if it is cut off. Otherwise
        // the stream outlasts a lost quorum: its token may have expired, and its revision may be compacted.
        if self.hub.upstream.members.targets().len() == 1 {
            headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
        }
        let method = upstream::method_at("/etcdserverpb.Watch/Watch").expect("it is in the .proto files");
        let response =
            timeout(ANSWER_TIME_MAX, Box::pin(self.hub.upstream.send(member, method, headers, body))).await;
        let response = response.map_err(|_| silent())?.map_err(|error| Stop::Failed(error.reason))?;
        let mut messages = Messages::new(Reply { response, first: None }, RESPONSE_BYTES_MAX);
        let (mut active, mut healthy, mut is_lost) = (Instant::now(), Instant::now(), false);
        let mut checks = interval(HEALTH_CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.has_feeds() {
            let (now, is_paused) = (Instant::now(), self.is_paused());
            if !is_paused && !self.session.awaits_creation() {
                active = now;
            } else if is_paused && now - active >= PAUSED_TIME_MAX {
                return Err(Stop::Paused);
            } else if now - active >= ANSWER_TIME_MAX {
                return Err(silent());
            }
            let is_blocked = !self.send(&requests, now);
            let has_deadline = is_paused || self.session.awaits_creation() || self.session.awaits_progress();
            tokio::select! {
                biased;
                _ = checks.tick() => {
                    if member.health() <= Health::Unknown {
                        healthy = Instant::now();
                    }
                    let was_lost = std::mem::replace(&mut is_lost, healthy.elapsed() >= OUTAGE_TIME_MAX);
                    if is_lost || was_lost {
                        self.feeds.values().for_each(|feed| feed.set_lost(is_lost));
                    }
                }
                message = messages.next(), if !is_paused => {
                    let notice = message.and_then(|message| self.session.receive(message, &self.hub));
                    if let Some((feed, notice)) = notice.map_err(|error| self.stop(member, error))? {
                        self.react(feed, notice);
                    }
                    active = Instant::now();
                    // Readers on this thread get their turn during a long history.
                    tokio::task::coop::consume_budget().await;
                }
                Some(change) = self.changes.recv() => self.apply(change),
                Ok(_) = requests.reserve(), if is_blocked => {}
                () = sleep(REPEAT_INTERVAL), if has_deadline => {}
            }
        }
        Err(Stop::Done)
    }

    /// Sends the requests that are due. Returns `false` if they have to wait. If the stream is closed, its response tells why.
    fn send(&mut self, requests: &mpsc::Sender<Result<Frame<Bytes>, Infallible>>, now: Instant) -> bool {
        let Ok(place) = requests.try_reserve() else { return false };
        if let Some(due) = self.session.take_requests(now) {
            place.send(Ok(Frame::data(due)));
        }
        true
    }

    /// Takes the changes. After `false`, this source gets no more feeds.
    fn has_feeds(&mut self) -> bool {
        loop {
            while let Ok(change) = self.changes.try_recv() {
                self.apply(change);
            }
            if !self.feeds.is_empty() {
                return true;
            }
            if self.sharing == Sharing::Dedicated || self.hub.retire(&self.credentials, &self.changes) {
                return false;
            }
        }
    }

    fn is_paused(&self) -> bool {
        self.sharing == Sharing::Dedicated && self.feeds.values().all(|feed| feed.can_wait())
    }

    async fn wait_for_change(&mut self) {
        // A feed reports its next change only after this. The next session starts with all that the feed needs.
        self.session = Session::default();
        for feed in self.feeds.values() {
            feed.take_demand();
        }
        if self.is_paused()
            && let Some(change) = self.changes.recv().await
        {
            self.apply(change);
        }
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Added(feed) if feed.is_abandoned() => self.hub.remove(&feed),
            Change::Added(feed) => {
                self.session.add(&feed);
                self.feeds.insert(feed.id, feed);
            }
            Change::Demand(feed) => self.session.update(feed),
            Change::Abandoned(feed) => {
                if let Some(feed) = self.detach(feed) {
                    self.hub.remove(&feed);
                }
            }
        }
    }

    fn react(&mut self, feed: FeedId, notice: Notice) {
        let sharing = match notice {
            Notice::Ended(end) => return self.finish(feed, end),
            Notice::Behind => Sharing::Dedicated,
            Notice::Idle => self.feeds.get(&feed).map_or(self.sharing, |feed| feed.key.sharing()),
        };
        if sharing != self.sharing
            && let Some(feed) = self.detach(feed)
        {
            self.hub.assign(&feed, sharing);
        }
    }

    fn detach(&mut self, feed: FeedId) -> Option<Arc<Feed>> {
        self.session.remove(feed);
        self.feeds.remove(&feed)
    }

    fn finish(&mut self, feed: FeedId, end: End) {
        if let Some(feed) = self.detach(feed) {
            feed.finish(end);
            self.hub.remove(&feed);
        }
    }

    fn refuse_all(&mut self, error: &RpcError, has_worked: bool) {
        let end = if has_worked { End::Failed(error.clone()) } else { not_resumed(&error.text) };
        for (id, feed) in self.feeds.clone() {
            feed.answer(usize::MAX, &Err(error.clone()));
            self.finish(id, end.clone());
        }
    }

    /// Decides whether an error concerns the feeds or the member.
    fn stop(&self, member: &Member<Pool>, error: RpcError) -> Stop {
        if error.text == NO_LEADER {
            member.fail_as(Health::NoLeader, NO_LEADER);
        }
        let concerns_all = match error.code {
            Code::InvalidArgument | Code::Unauthenticated => true,
            // One watch may be the cause. On the next stream, the member judges each by itself.
            Code::PermissionDenied | Code::ResourceExhausted => self.sharing == Sharing::Dedicated,
            _ => false,
        };
        if concerns_all { Stop::Refused(error) } else { Stop::Failed(error.text.into_owned()) }
    }
}
