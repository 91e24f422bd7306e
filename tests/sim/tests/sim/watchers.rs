//! Watches: each member has a hub that receives applied changes with a delay, as in the real program. Watchers are
//! connected to members, read from time to time, and continue at another member if theirs stops.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use mvcc::{Changes, Mvcc};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use stdx::error_chain;
use types::{KeyRange, RangeEnd, Revision, WatchId, WatchSpec};
use watch::{Body, FetchedHistory, HistoryFetch, Hub, Limits, Outbox, Reply, StreamId, TakeResult};

use crate::invariants::watches::WatchMessage;
use crate::invariants::{CheckResult, Violation};
use crate::member::MemberState;
use crate::plan::TICK;
use crate::planted_bugs::PlantedBug;
use crate::random::pick_one;
use crate::world::{SimEvent, World};

/// Number of watchers, each with a stream of two watches.
const WATCHERS: usize = 4;

/// Limits that are so low that watches are always behind.
fn low_watch_limits() -> Limits {
    Limits {
        replies_max: 2,
        bytes_max: 600,
        piece_changes_max: 3,
        piece_bytes_max: 200,
        join_revisions_max: 2,
        ..Limits::default()
    }
}

/// A message on its way to a hub.
enum WatchHubInput {
    Changes(Changes),
    Replace(Arc<Mvcc>),
    Fetched(FetchedHistory),
    Drained(StreamId),
}

/// A member's hub, and the messages on their way to it.
pub(crate) struct SimWatchHub {
    hub: Hub,
    inbox: VecDeque<WatchHubInput>,
    fetch: Option<HistoryFetch>,
    clock: Instant,
}

impl SimWatchHub {
    /// Creates a hub without watches.
    pub(crate) fn new(mvcc: &Arc<Mvcc>) -> Self {
        let hub = Hub::new(Arc::clone(mvcc), low_watch_limits());
        Self { hub, inbox: VecDeque::new(), fetch: None, clock: Instant::now() }
    }

    /// Sends applied changes to the hub.
    pub(crate) fn queue_changes(&mut self, mut changes: Changes, planted: Option<PlantedBug>) {
        if planted == Some(PlantedBug::WatchLosesChange) && self.fetch.is_some() {
            changes.list.pop();
        }
        if planted == Some(PlantedBug::WatchLosesKey)
            && let [.., one, last] = changes.list.as_slice()
            && one.revision() == last.revision()
        {
            changes.list.pop();
        }
        if changes.after < changes.until && self.hub.counts().streams > 0 {
            self.inbox.push_back(WatchHubInput::Changes(changes));
        }
    }

    /// Reports the installation of a snapshot to the hub.
    pub(crate) fn on_snapshot_installed(&mut self, mvcc: &Arc<Mvcc>, planted: Option<PlantedBug>) {
        if planted == Some(PlantedBug::WatchForgetsInstall) {
            let until = mvcc.revision();
            self.inbox.push_back(WatchHubInput::Changes(Changes {
                after: Revision(0),
                until,
                list: Vec::new(),
            }));
        }
        self.inbox.push_back(WatchHubInput::Replace(Arc::clone(mvcc)));
    }

    /// Processes the next message.
    fn step(&mut self) -> CheckResult {
        let failed = |error: mvcc::ReadError| Violation::new("store", error_chain(&error));
        match self.inbox.pop_front() {
            Some(WatchHubInput::Changes(changes)) => self.hub.apply(changes).map_err(failed)?,
            Some(WatchHubInput::Replace(mvcc)) => self.hub.replace_mvcc(mvcc),
            Some(WatchHubInput::Fetched(fetched)) => self.hub.on_history_fetched(fetched).map_err(failed)?,
            Some(WatchHubInput::Drained(stream)) => self.hub.unblock(stream),
            None => {}
        }
        self.hub.flush_progress();
        if self.fetch.is_none() {
            self.fetch = self.hub.next_fetch();
        }
        Ok(())
    }

    fn read_history(&mut self) {
        if let Some(fetch) = self.fetch.take() {
            self.inbox.push_back(WatchHubInput::Fetched(fetch.run()));
        }
    }

    fn is_idle(&self) -> bool {
        self.inbox.is_empty() && self.fetch.is_none()
    }
}

/// One watch of a watcher, across all its connections.
struct WatchState {
    range: KeyRange,
    prev_kv: bool,
    /// The next revision that it needs; `None` before it was created for the first time.
    next: Option<u64>,
    received: Vec<WatchMessage>,
}

/// A client that watches.
pub(crate) struct WatchClient {
    /// The index and process number of the member that it is connected to.
    member: Option<(usize, u64)>,
    stream: StreamId,
    outbox: Arc<Outbox>,
    watches: [WatchState; 2],
}

/// All watchers, with separate random numbers, so that they do not affect the rest of the run.
pub(crate) struct WatchClients {
    all: Vec<WatchClient>,
    rng: StdRng,
    streams: u64,
}

impl WatchClients {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x7761_7463_6865_7273);
        let all = (0..WATCHERS).map(|_| WatchClient::new(&mut rng)).collect();
        Self { all, rng, streams: 0 }
    }

    /// The messages that each watch received, in order.
    pub(crate) fn received_messages(&self) -> impl Iterator<Item = (&KeyRange, bool, &[WatchMessage])> {
        let parts = self.all.iter().flat_map(|watcher| &watcher.watches);
        parts.map(|part| (&part.range, part.prev_kv, part.received.as_slice()))
    }
}

impl WatchClient {
    fn new(rng: &mut StdRng) -> Self {
        let mut part = || {
            // The clients' keys are k0, k1 and so on.
            let start = vec![b'k', b'0' + rng.random_range(0..4)];
            let range = match rng.random_range(0..3) {
                0 => KeyRange::all(),
                1 => KeyRange { start: start.into(), end: RangeEnd::Single },
                _ => KeyRange { start: start.into(), end: RangeEnd::Before("k5".into()) },
            };
            WatchState { range, prev_kv: rng.random_bool(0.5), next: None, received: Vec::new() }
        };
        let watches = [part(), part()];
        Self { member: None, stream: StreamId(0), outbox: Arc::default(), watches }
    }

    fn connect(&mut self, watches: &mut SimWatchHub) {
        self.outbox = Arc::default();
        watches.hub.open(self.stream, Arc::clone(&self.outbox), false);
        for part in &self.watches {
            let spec = WatchSpec {
                range: part.range.clone(),
                start: part.next.map(Revision),
                progress_notify: false,
                without_puts: false,
                without_deletes: false,
                prev_kv: part.prev_kv,
                fragment: false,
                id: None,
            };
            watches.hub.create(self.stream, &spec, watches.clock);
        }
    }

    fn handle_reply(&mut self, reply: Reply) -> CheckResult {
        let Reply { id, revision, body } = reply;
        if let (Body::Progress, WatchId::NONE) = (&body, id) {
            for part in &mut self.watches {
                part.received.push(WatchMessage::Progress(revision.0));
                part.next = part.next.max(Some(revision.0 + 1));
            }
            return Ok(());
        }
        let part = usize::try_from(id.0).ok().and_then(|at| self.watches.get_mut(at));
        let Some(part) = part else { return Err(watch_violation(&format!("a reply for {id:?}"))) };
        match body {
            Body::Created => {
                let next = *part.next.get_or_insert(revision.0 + 1);
                part.received.push(WatchMessage::Created(next));
            }
            Body::Canceled { compacted: Some(compacted) } => {
                part.received.push(WatchMessage::Compacted(compacted.0));
                part.next = Some(compacted.0);
                // The watcher reconnects, with both its watches.
                self.member = None;
            }
            Body::Events { events, .. } => {
                let events: Vec<_> = events.iter().map(|event| event.event.clone()).collect();
                part.next = events.last().map(|last| last.kv.mod_revision.0 + 1);
                part.received.push(WatchMessage::Events(events));
            }
            other => return Err(watch_violation(&format!("{other:?}"))),
        }
        Ok(())
    }
}

fn watch_violation(what: &str) -> Violation {
    Violation::new("watches", format!("unexpected: {what}"))
}

/// Planted fault: the last event of a response is sent separately.
fn split_last_event(reply: Reply) -> Vec<Reply> {
    let Body::Events { events, fragment } = &reply.body else { return vec![reply] };
    let Some((last, before)) = events.split_last().filter(|(_, before)| !before.is_empty()) else {
        return vec![reply];
    };
    let part = |events| Reply { body: Body::Events { events, fragment: *fragment }, ..reply.clone() };
    vec![part(before.into()), part([Arc::clone(last)].into())]
}

impl World {
    /// Hubs process their messages, and watchers read.
    pub(crate) fn step_watches(&mut self) -> CheckResult {
        let delay = self.watchers.rng.random_range(1..=2 * TICK);
        self.schedule(delay, SimEvent::Watch);
        for member in &mut self.members {
            let Some(process) = &mut member.process else { continue };
            for _ in 0..self.watchers.rng.random_range(0..5) {
                process.watches.step()?;
            }
            if self.watchers.rng.random_bool(0.5) {
                process.watches.read_history();
            }
        }
        for at in 0..self.watchers.all.len() {
            self.step_watcher(at)?;
        }
        Ok(())
    }

    /// Continues until every watcher has received everything from its member.
    pub(crate) fn drain_watches(&mut self, current: &[usize]) -> CheckResult {
        for at in 0..self.watchers.all.len() {
            // A member that was removed without knowing it is no longer up to date.
            if self.watchers.all[at].member.is_some_and(|(node, _)| !current.contains(&node)) {
                self.disconnect_watcher(at);
            }
        }
        let mut quiet = 0;
        while quiet < 3 {
            quiet += 1;
            for node in 0..self.members.len() {
                let Some(process) = &mut self.members[node].process else { continue };
                quiet = if process.watches.is_idle() { quiet } else { 0 };
                process.watches.step()?;
                process.watches.read_history();
            }
            for at in 0..self.watchers.all.len() {
                if self.connect_watcher(at, current) || self.poll_watcher(at)? {
                    quiet = 0;
                }
            }
        }
        Ok(())
    }

    fn step_watcher(&mut self, at: usize) -> CheckResult {
        let rng = &mut self.watchers.rng;
        // Half of them stay with their member, so that they are still there when it has fallen behind and installs a snapshot.
        if rng.random_bool(0.01) && at.is_multiple_of(2) {
            self.disconnect_watcher(at);
        }
        let anywhere: Vec<usize> = (0..self.members.len()).collect();
        self.connect_watcher(at, &anywhere);
        if self.watchers.rng.random_bool(0.15) {
            self.request_progress(at);
        }
        if self.watchers.rng.random_bool(0.3) {
            self.poll_watcher(at)?;
        }
        Ok(())
    }

    /// Connects a watcher that has no running member to one of `nodes`. Returns whether it connected.
    fn connect_watcher(&mut self, at: usize, nodes: &[usize]) -> bool {
        let processes = |&node: &usize| {
            let member = &self.members[node];
            member
                .process
                .as_ref()
                .filter(|_| member.state != MemberState::Removed)
                .map(|process| (node, process.number))
        };
        let homes: Vec<(usize, u64)> = nodes.iter().filter_map(processes).collect();
        let watchers = &mut self.watchers;
        if watchers.all[at].member.is_some_and(|home| homes.contains(&home)) || homes.is_empty() {
            return false;
        }
        let home = pick_one(&mut watchers.rng, &homes);
        watchers.streams += 1;
        let watcher = &mut watchers.all[at];
        (watcher.member, watcher.stream) = (Some(home), StreamId(watchers.streams));
        if let Some(process) = &mut self.members[home.0].process {
            watcher.connect(&mut process.watches);
        }
        self.trace.log(self.now, || format!("{}    watcher {at} connects", home.0));
        true
    }

    fn disconnect_watcher(&mut self, at: usize) {
        let watcher = &mut self.watchers.all[at];
        if let Some((node, number)) = watcher.member.take()
            && let Some(process) = &mut self.members[node].process
            && process.number == number
        {
            process.watches.hub.close(watcher.stream);
        }
    }

    fn request_progress(&mut self, at: usize) {
        let watcher = &mut self.watchers.all[at];
        let Some((node, number)) = watcher.member else { return };
        let Some(process) = self.members[node].process.as_mut().filter(|process| process.number == number)
        else {
            return;
        };
        if self.planted == Some(PlantedBug::WatchProgressEarly)
            && watcher.watches.iter().all(|part| part.next.is_some())
        {
            let revision = process.machine.mvcc().revision();
            let reply = Reply { id: WatchId::NONE, revision, body: Body::Progress };
            // This notification was requested.
            let _ = watcher.handle_reply(reply);
            return;
        }
        process.watches.hub.request_progress(watcher.stream);
    }

    /// A watcher reads the available responses. Returns whether there were any.
    fn poll_watcher(&mut self, at: usize) -> Result<bool, Violation> {
        let watcher = &mut self.watchers.all[at];
        let Some((node, number)) = watcher.member else { return Ok(false) };
        let Some(process) = self.members[node].process.as_mut().filter(|process| process.number == number)
        else {
            return Ok(false);
        };
        let mut replies = VecDeque::new();
        match watcher.outbox.poll_take(&mut Context::from_waker(Waker::noop()), &mut replies) {
            Poll::Pending => return Ok(false),
            Poll::Ready(TakeResult::Ended(end)) => {
                return Err(watch_violation(&format!("the end of a stream: {end:?}")));
            }
            Poll::Ready(TakeResult::Replies { room }) => {
                if room {
                    process.watches.inbox.push_back(WatchHubInput::Drained(watcher.stream));
                }
            }
        }
        if self.planted == Some(PlantedBug::WatchTellsTwice)
            && replies.len() > 3
            && let Some(last) = replies.back().cloned()
        {
            replies.push_back(last);
        }
        if self.planted == Some(PlantedBug::WatchSplitsRevision) {
            replies = replies.into_iter().flat_map(split_last_event).collect();
        }
        for reply in replies {
            self.stats.watch_replies += 1;
            watcher.handle_reply(reply)?;
            if watcher.member.is_none() {
                process.watches.hub.close(watcher.stream);
                break;
            }
        }
        Ok(true)
    }
}
