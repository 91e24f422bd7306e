//! Fills a feed from a watch stream at one member after the other.
//!
//! A watch that joins the feed is checked on the same stream: the source creates a second watch without events, and
//! cancels it at once. The answer tells whether the token is still good for the range, and the current revision.

use std::convert::Infallible;
use std::time::Duration;

use api::Code;
use bytes::Bytes;
use gateway::wire::{self, RpcError};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::StreamBody;
use hyper::body::Frame;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use crate::body;
use crate::grpc::namespace::Namespace;
use crate::grpc::relay::framed;
use crate::grpc::upstream::{self, Connection, HAS_LEADER, Messages, Reply, Upstream};
use crate::grpc::watch::entry::{Batch, Entry};
use crate::grpc::watch::feed::{End, Feed};
use crate::grpc::watch::hub::Key;
use crate::members::Member;

/// The ids of the feed's watch, of a check, and of the answer to a progress request.
const WATCH: i64 = 1;
const CHECK: i64 = 2;
const ALL_WATCHES: i64 = -1;

/// Maximum number of requests that the member has not taken.
const REQUESTS_MAX: usize = 64;
/// A member that is silent for this long while it owes the answer to a creation has failed.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);
/// Without a member for this long, creations fail, and so do streams that require a leader. Longer than an election.
const OUTAGE_TIME_MAX: Duration = Duration::from_secs(3);
/// The pause after all members have failed. It doubles each time, from the minimum to the maximum.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(25);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);
/// A feed that is paused for this long closes its stream, which frees what the member has sent ahead.
const PAUSED_TIME_MAX: Duration = Duration::from_secs(2);
/// The interval for checking these times. A progress request that is older may have been ignored by the member.
const TICK: Duration = Duration::from_millis(250);

pub(super) struct Source<'a> {
    pub(super) upstream: &'a Upstream,
    pub(super) namespace: Option<&'a Namespace>,
    pub(super) key: &'a Key,
    pub(super) feed: &'a Feed,
}

/// Why the stream at one member has ended.
enum Stop {
    End(End),
    Paused,
    Failed(String),
}

/// The requests of one stream, and which of them are not answered.
struct Session {
    requests: mpsc::Sender<Result<Frame<Bytes>, Infallible>>,
    is_created: bool,
    /// The number of checks that the next answer to a creation is for, if one is owed.
    checking: Option<usize>,
    /// The ticket of the last progress request, and when it was sent unless it is answered.
    progress: u64,
    progress_sent: Option<Instant>,
}

impl Session {
    fn send(&self, request: RequestUnion) -> Result<(), Stop> {
        let frame = Frame::data(framed(&WatchRequest { request_union: Some(request) }));
        match self.requests.try_send(Ok(frame)) {
            Err(mpsc::error::TrySendError::Full(_)) => {
                Err(Stop::Failed("it does not read requests".to_owned()))
            }
            // If the stream is closed, its response tells why.
            _ => Ok(()),
        }
    }
}

impl Source<'_> {
    pub(super) async fn run(&self) -> End {
        let (mut outage, mut pause) = (Instant::now(), RETRY_PAUSE_MIN);
        'paused: loop {
            while self.feed.demand().is_paused {
                self.feed.changed.notified().await;
                outage = Instant::now();
            }
            let mut failures = Vec::new();
            for member in self.upstream.members.candidates() {
                let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
                let mut session =
                    Session { requests, is_created: false, checking: None, progress: 0, progress_sent: None };
                let requests = body::boxed(StreamBody::new(ReceiverStream::new(receiver)));
                let Err(stop) = self.follow(&member, &mut session, requests).await;
                if session.is_created {
                    (outage, pause) = (Instant::now(), RETRY_PAUSE_MIN);
                }
                match stop {
                    Stop::End(end) => return end,
                    Stop::Paused => continue 'paused,
                    Stop::Failed(reason) => failures.push(member.fail(&reason)),
                }
            }
            if outage.elapsed() >= OUTAGE_TIME_MAX {
                self.feed.answer(usize::MAX, &Err(upstream::unreachable(&failures)));
                self.feed.lose();
            }
            sleep(pause).await;
            pause = (pause * 2).min(RETRY_PAUSE_MAX);
        }
    }

    async fn follow(
        &self,
        member: &Member<Connection>,
        session: &mut Session,
        requests: body::Body,
    ) -> Result<Infallible, Stop> {
        let silent = || Stop::Failed(format!("no answer within {ANSWER_TIME_MAX:?}"));
        let demand = self.feed.demand();
        session.checking = Some(demand.checks);
        session.send(RequestUnion::CreateRequest(WatchCreateRequest {
            watch_id: WATCH,
            start_revision: demand.next,
            // Notifications keep the revision at which an idle watch continues ahead of compactions.
            progress_notify: true,
            filters: self.key.filters.clone(),
            prev_kv: self.key.prev_kv,
            ..self.range()
        }))?;
        let credentials = self.key.credentials.iter();
        let mut headers: HeaderMap =
            credentials.map(|(name, value)| (HeaderName::from_static(name), value.clone())).collect();
        // A member that is cut off from the others has no more events, and ends the stream.
        headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
        let method = upstream::method_at("/etcdserverpb.Watch/Watch").expect("it is in the .proto files");
        let response =
            timeout(ANSWER_TIME_MAX, Box::pin(self.upstream.send(member, method, headers, requests))).await;
        let response = response.map_err(|_| silent())?.map_err(|error| Stop::Failed(error.reason))?;
        let mut messages =
            Messages::new(Reply { response, first: None }, self.upstream.config.reply_bytes_max);
        let mut active = Instant::now();
        loop {
            let demand = self.feed.demand();
            if session.checking.is_none() && demand.checks > 0 {
                (session.checking, active) = (Some(demand.checks), Instant::now());
                let filters = vec![FilterType::Noput.into(), FilterType::Nodelete.into()];
                session.send(RequestUnion::CreateRequest(WatchCreateRequest {
                    watch_id: CHECK,
                    filters,
                    ..self.range()
                }))?;
                session.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: CHECK }))?;
            }
            if demand.progress > session.progress
                && session.progress_sent.is_none_or(|at| at.elapsed() >= TICK)
            {
                (session.progress, session.progress_sent) = (demand.progress, Some(Instant::now()));
                session.send(RequestUnion::ProgressRequest(WatchProgressRequest {}))?;
            }
            let has_deadline =
                demand.is_paused || session.checking.is_some() || demand.progress > session.progress;
            tokio::select! {
                biased;
                message = messages.next(), if !demand.is_paused => {
                    let response = message.and_then(wire::decode).map_err(|error| self.stop(session, error))?;
                    if !session.is_created {
                        member.succeed();
                    }
                    self.receive(session, response).map_err(Stop::End)?;
                    active = Instant::now();
                    // Readers on this thread get their turn during a long history.
                    tokio::task::coop::consume_budget().await;
                }
                () = self.feed.changed.notified() => {}
                () = sleep(TICK), if has_deadline => {}
            }
            if demand.is_paused && active.elapsed() >= PAUSED_TIME_MAX {
                return Err(Stop::Paused);
            }
            if session.checking.is_some() && active.elapsed() >= ANSWER_TIME_MAX {
                return Err(silent());
            }
        }
    }

    fn range(&self) -> WatchCreateRequest {
        WatchCreateRequest {
            key: self.key.range_start.clone(),
            range_end: self.key.range_end.clone(),
            ..Default::default()
        }
    }

    fn receive(&self, session: &mut Session, mut response: WatchResponse) -> Result<(), End> {
        let header = response.header.unwrap_or_default();
        if response.created {
            let count = session.checking.take().unwrap_or_default();
            if !session.is_created && response.canceled {
                let end = not_resumed(&response.cancel_reason);
                self.feed.answer(usize::MAX, &Ok(response));
                return Err(end);
            }
            if !std::mem::replace(&mut session.is_created, true) {
                self.feed.created(header);
            }
            self.feed.answer(count, &Ok(response));
            return Ok(());
        }
        match response.watch_id {
            ALL_WATCHES => {
                session.progress_sent = None;
                self.feed.push(Entry::Mark(session.progress, header), header);
            }
            WATCH if response.canceled || response.compact_revision != 0 => {
                return Err(End::Canceled(response));
            }
            WATCH if response.events.is_empty() => self.feed.push(Entry::Progress(header), header),
            WATCH => {
                if let Some(namespace) = self.namespace {
                    let events = response.events.iter_mut();
                    namespace
                        .strip_all(events.flat_map(|event| event.kv.iter_mut().chain(&mut event.prev_kv)));
                }
                self.feed.push(Entry::Events(Batch::new(&response)), header);
            }
            _ => {}
        }
        Ok(())
    }

    /// Decides whether an error concerns the caller or the member.
    fn stop(&self, session: &Session, error: RpcError) -> Stop {
        use Code::{InvalidArgument, PermissionDenied, ResourceExhausted, Unauthenticated};
        if !matches!(error.code, InvalidArgument | PermissionDenied | ResourceExhausted | Unauthenticated) {
            return Stop::Failed(error.text.into_owned());
        }
        self.feed.answer(usize::MAX, &Err(error.clone()));
        Stop::End(if session.is_created { End::Failed(error) } else { not_resumed(&error.text) })
    }
}

/// The token may have expired while the watch ran. After this error, clients get a new one and create the watch again.
fn not_resumed(reason: &str) -> End {
    End::Failed(RpcError::new(
        Code::Unavailable,
        format!("proxy: the watch cannot continue at a member: {reason}"),
    ))
}
