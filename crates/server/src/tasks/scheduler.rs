//! Work that depends on the time. On the leader: removing expired v2 nodes, raising the cluster's level, comparing the
//! members regularly, and compacting old history. On every member: publishing its name and URLs, comparing its data after the start, and
//! stopping after it was removed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use command::{Command, Outcome, Refused};
use consensus::{Kind, Mailbox, ProposeError};
use quota::{Forgetting, Retention};
use stdx::Clock;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use types::v2::{Timestamp, Write};
use types::{LEVEL, MemberId, MemberRecord, Revision};

use crate::node::Node;
use crate::raft::job::BackgroundJob;
use crate::state::status::End;
use crate::state::ticket::WriteTicket;
use crate::tasks::corrupt_check::HASH_LEVEL;

/// The interval between two rounds, unless a v2 node expires earlier. etcd checks v2 nodes twice a second.
const ROUND: Duration = Duration::from_millis(250);
/// The interval while nodes are being removed.
const ROUND_EXPIRING: Duration = Duration::from_millis(2);
/// v2 nodes that are removed by one log entry. Other requests get their turn between two entries.
const EXPIRED_NODES_MAX: usize = 4096;
/// Such entries in flight: while one is applied, the next is on its way to the other members and their disks.
const EXPIRING_MAX: usize = 3;
/// The interval until this member is published, so that a start waits no longer than that.
const ROUND_BEFORE: Duration = Duration::from_millis(10);
/// A proposal without an outcome after this time is made again.
const PROPOSE_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long a removed member keeps running, as in etcd: the others learn from it that its removal is committed.
const REMOVAL_GRACE: Duration = Duration::from_secs(1);

/// The configuration of the timekeeper.
pub(crate) struct Duties {
    pub(crate) clock: Arc<dyn Clock>,
    /// What is published about this member.
    pub(crate) this_member: MemberRecord,
    pub(crate) background_jobs: Arc<Mailbox<BackgroundJob>>,
    /// How often the leader compares the members' fingerprints.
    pub(crate) compare_every: Duration,
    /// How often it has them compare their content.
    pub(crate) hash_every: Duration,
    /// How much history is kept.
    pub(crate) retention: Retention,
}

/// Runs until `stop` is closed. Nothing is ever sent to it.
pub(crate) fn run(core: &Node, duties: &Duties, stop: &Mailbox<()>) {
    let born = duties.clock.now();
    let mut keeper = Keeper {
        core,
        born,
        forgetting: Forgetting::new(duties.retention, Duration::ZERO, core.state.load().mvcc.revision()),
        compacting: None,
        duties,
        this_member: &duties.this_member,
        publishing: None,
        expiring: Vec::new(),
        departed: None,
        compared: None,
        stepped: None,
    };
    let mut nothing = Vec::new();
    let mut next = Instant::now();
    while stop.take(&mut nothing, Some(next)) {
        let is_known = keeper.publish();
        let due_in = keeper.expire().min(keeper.forget());
        keeper.leave();
        if is_known {
            keeper.upgrade_or_hash();
            keeper.compare();
        }
        next = Instant::now() + due_in.min(if is_known { ROUND } else { ROUND_BEFORE });
    }
}

/// The time of a proposal, and the channel for its outcome.
type Proposed = (Instant, oneshot::Receiver<Result<Outcome, ProposeError>>);

struct Keeper<'a> {
    core: &'a Node,
    born: Instant,
    forgetting: Forgetting,
    // The revision of the current compaction, and its proposal.
    compacting: Option<(Revision, Proposed)>,
    duties: &'a Duties,
    this_member: &'a MemberRecord,
    publishing: Option<Proposed>,
    expiring: Vec<Proposed>,
    departed: Option<Instant>,
    compared: Option<Instant>,
    // When a higher level or a hash check was last asked for.
    stepped: Option<Instant>,
}

impl Keeper<'_> {
    /// Publishes this member's name and client URLs through the leader. Returns whether the cluster knows them.
    fn publish(&mut self) -> bool {
        let is_told = |known: &MemberRecord| {
            known.name == self.this_member.name
                && known.client_urls == self.this_member.client_urls
                && !apply::ConversionMark::awaits(&self.core.state.load().store, known.id)
        };
        // A member that was removed, or is not added yet, publishes nothing.
        let known = self.core.state.load().members.get(self.this_member.id);
        if known.as_ref().is_none_or(is_told) {
            self.publishing = None;
            return known.is_some();
        }
        // A joining member only knows itself from its flags until it has heard from the cluster.
        if self.core.shared.leader() == MemberId(0) || is_under_way(&mut self.publishing) {
            return false;
        }
        let (reply, outcome) = oneshot::channel();
        let command = Command::SetMember(self.this_member.clone());
        self.core.propose_background(&command, Kind::Normal, WriteTicket::watched(reply));
        self.publishing = Some((Instant::now(), outcome));
        false
    }

    /// On the leader, tries to raise the cluster's level, and asks for a hash check when one is due.
    fn upgrade_or_hash(&mut self) {
        let (core, duties) = (self.core, self.duties);
        if !core.shared.confirmed()
            || self.stepped.is_some_and(|at| at.elapsed() < PROPOSE_RETRY_INTERVAL.min(duties.hash_every))
        {
            return;
        }
        let replicated = core.state.load();
        let level = replicated.level();
        if level < LEVEL
            && duties.background_jobs.is_empty()
            && core.transport.peers().iter().all(|peer| peer.connected_since.is_some())
        {
            // The queue is closed only when the member stops.
            let _ = duties.background_jobs.put(BackgroundJob::Negotiate);
            self.stepped = Some(Instant::now());
        }
        if level >= HASH_LEVEL
            && replicated.members.list().len() > 1
            && duties.background_jobs.is_empty()
            && core.content_hashes.is_due(duties.hash_every, replicated.mvcc.compacted())
        {
            core.propose_step(command::encode_hash_check());
            self.stepped = Some(Instant::now());
        }
    }

    /// Starts comparisons: of this member once there is a leader, and regularly of all while it is the leader.
    fn compare(&mut self) {
        if self.core.shared.leader() == MemberId(0) {
            return;
        }
        let job = match self.compared {
            None => BackgroundJob::CompareSelf,
            Some(last) if self.core.shared.confirmed() && last.elapsed() > self.duties.compare_every => {
                BackgroundJob::Compare
            }
            Some(_) => return,
        };
        self.compared = Some(Instant::now());
        // One at a time: the work that is already waiting may take long.
        if self.duties.background_jobs.is_empty() {
            // The queue is closed only when the member stops.
            let _ = self.duties.background_jobs.put(job);
        } else if matches!(job, BackgroundJob::CompareSelf) {
            self.compared = None;
        }
    }

    /// On the leader, removes expired nodes step by step. Returns when to check again.
    fn expire(&mut self) -> Duration {
        let shared = &self.core.shared;
        if !shared.confirmed() {
            self.expiring.clear();
            return Duration::MAX;
        }
        self.expiring.retain_mut(is_waited_for);
        let now = Timestamp(self.duties.clock.wall_ns());
        let replicated = self.core.state.load();
        // The entries in flight remove the first of the nodes that are counted here.
        let due = replicated.v2.count_due(now, EXPIRED_NODES_MAX * EXPIRING_MAX);
        let wanted = due.div_ceil(EXPIRED_NODES_MAX);
        let term = shared.term();
        for _ in self.expiring.len()..wanted {
            // Dropped if this member is no longer the leader when it reaches the log: the next leader does the same.
            let (reply, outcome) = oneshot::channel();
            let write = Write::Expire { now, nodes_max: EXPIRED_NODES_MAX as u64 };
            let command = Command::V2 { write, now };
            self.core.propose_background(&command, Kind::Chore(term), WriteTicket::watched(reply));
            self.expiring.push((Instant::now(), outcome));
        }
        if !self.expiring.is_empty() {
            return ROUND_EXPIRING;
        }
        let Some(next) = replicated.v2.next_expiry() else { return Duration::MAX };
        let left_ns = u64::try_from(next.0.saturating_sub(now.0)).unwrap_or(0);
        Duration::from_nanos(left_ns).max(ROUND_EXPIRING)
    }

    /// On the leader, compacts history that is old enough. Returns when to check again.
    fn forget(&mut self) -> Duration {
        let now = self.duties.clock.now().saturating_duration_since(self.born);
        let shared = &self.core.shared;
        if let Some((target, (since, outcome))) = &mut self.compacting {
            let told = match outcome.try_recv() {
                Err(TryRecvError::Empty) if since.elapsed() < PROPOSE_RETRY_INTERVAL => return ROUND_BEFORE,
                told => told,
            };
            let result = told.ok().and_then(Result::ok).map(|outcome| outcome.result);
            if let Some(Ok(_) | Err(Refused::Compacted)) = result {
                tracing::info!(revision = target.0, took = ?since.elapsed(), "completed auto compaction");
                self.forgetting.forgot(now, *target);
            } else {
                tracing::warn!(revision = target.0, "failed auto compaction; trying again");
            }
            self.compacting = None;
        }
        let revision = self.core.state.load().mvcc.revision();
        if let Some(target) = self.forgetting.look(now, revision, shared.confirmed()) {
            tracing::info!(revision = target.0, "starting auto compaction");
            let (reply, outcome) = oneshot::channel();
            // Dropped if this member is no longer the leader when it reaches the log: the next leader does the same.
            let kind = Kind::Chore(shared.term());
            self.core.propose_background(
                &Command::Compact(target.to_wire()),
                kind,
                WriteTicket::watched(reply),
            );
            self.compacting = Some((target, (Instant::now(), outcome)));
            return ROUND_BEFORE;
        }
        self.forgetting.due_in(now)
    }

    fn leave(&mut self) {
        if self.core.shared.has_departed()
            && self.departed.get_or_insert_with(Instant::now).elapsed() > REMOVAL_GRACE
        {
            self.core.shared.end(End::Removed);
        }
    }
}

fn is_under_way(proposed: &mut Option<Proposed>) -> bool {
    proposed.as_mut().is_some_and(is_waited_for)
}

fn is_waited_for((since, outcome): &mut Proposed) -> bool {
    matches!(outcome.try_recv(), Err(TryRecvError::Empty)) && since.elapsed() < PROPOSE_RETRY_INTERVAL
}
