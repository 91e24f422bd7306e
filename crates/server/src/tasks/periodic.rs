//! Work that depends on the time. On the leader: removing expired v2 nodes, raising the cluster's level, comparing the
//! members regularly, and compacting old history. On every member: publishing its name and URLs, comparing its data after the start,
//! recording events, and stopping after it was removed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use command::{Command, CommandError, Outcome};
use consensus::{Mailbox, ProposalKind, ProposeError};
use quota::{Compactor, Retention};
use stdx::Clock;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use types::v2::{Timestamp, Write};
use types::{MemberId, MemberRecord, Revision};

use crate::node::Node;
use crate::raft::background_job::BackgroundJob;
use crate::state::events::Observation;
use crate::state::status::StopCause;
use crate::state::stop_signal::StopSignal;
use crate::state::ticket::WriteTicket;
use crate::tasks::corrupt_check::HASH_LEVEL;

/// The interval between two rounds, unless a v2 node expires earlier. etcd checks v2 nodes twice a second.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval while nodes are being removed.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(2);
/// v2 nodes that are removed by one log entry. Other requests get their turn between two entries.
const EXPIRED_NODES_MAX: usize = 4096;
/// With long paths they are fewer, so that these have at most this many bytes.
const EXPIRED_PATHS_BYTES_MAX: usize = 1 << 20;
/// Such entries in flight: while one is applied, the next is on its way to the other members and their disks.
const EXPIRY_ENTRIES_MAX: usize = 3;
/// The interval until this member is published, so that a start waits no longer than that.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A proposal without an outcome after this time is made again.
const PROPOSE_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long a removed member keeps running, as in etcd: the others learn from it that its removal is committed.
const REMOVAL_GRACE: Duration = Duration::from_secs(1);

/// The configuration of the periodic tasks.
pub(crate) struct PeriodicConfig {
    pub(crate) clock: Arc<dyn Clock>,
    /// What is published about this member.
    pub(crate) this_member: MemberRecord,
    pub(crate) background_jobs: Arc<Mailbox<BackgroundJob>>,
    /// How often the leader compares the members' fingerprints.
    pub(crate) compare_every: Duration,
    /// How often it has them compare their content.
    pub(crate) hash_every: Duration,
    /// See [`crate::StartOptions::founders`].
    pub(crate) founders: Option<Vec<String>>,
    /// How much history is kept.
    pub(crate) retention: Retention,
}

/// Runs until the member stops.
pub(crate) fn run(node: &Node, config: &PeriodicConfig, stop: &StopSignal) {
    let started = config.clock.now();
    let mut tasks = PeriodicTasks {
        node,
        started,
        compactor: Compactor::new(config.retention, Duration::ZERO, node.state.load().mvcc.revision()),
        compacting: None,
        config,
        this_member: &config.this_member,
        publishing: None,
        has_short_list: false,
        expiring: Vec::new(),
        removed_at: None,
        compared: None,
        stepped: None,
    };
    let mut next = Instant::now();
    while stop.sleep_until(next) {
        let is_known = tasks.publish_member();
        let due_in = tasks.expire_v2_nodes().min(tasks.auto_compact());
        tasks.record_events();
        tasks.stop_if_removed();
        if is_known {
            tasks.check_founders();
            tasks.raise_level_or_request_hash_check();
            tasks.schedule_corrupt_check();
        }
        next = Instant::now() + due_in.min(if is_known { POLL_INTERVAL } else { FAST_POLL_INTERVAL });
    }
}

/// The time of a proposal, and the channel for its outcome.
type PendingProposal = (Instant, oneshot::Receiver<Result<Outcome, ProposeError>>);

struct PeriodicTasks<'a> {
    node: &'a Node,
    started: Instant,
    compactor: Compactor,
    // The revision of the current compaction, and its proposal.
    compacting: Option<(Revision, PendingProposal)>,
    config: &'a PeriodicConfig,
    this_member: &'a MemberRecord,
    publishing: Option<PendingProposal>,
    has_short_list: bool,
    expiring: Vec<PendingProposal>,
    removed_at: Option<Instant>,
    compared: Option<Instant>,
    // When a higher level or a hash check was last asked for.
    stepped: Option<Instant>,
}

impl PeriodicTasks<'_> {
    /// Publishes this member's name and client URLs through the leader. Returns whether the cluster knows them.
    fn publish_member(&mut self) -> bool {
        let is_published = |known: &MemberRecord| {
            known.name == self.this_member.name
                && known.client_urls == self.this_member.client_urls
                && !apply::EtcdConversionRecord::is_member_unpublished(
                    &self.node.state.load().store,
                    known.id,
                )
        };
        // A member that was removed, or is not added yet, publishes nothing.
        let known = self.node.state.load().members.get(self.this_member.id);
        if known.as_ref().is_none_or(is_published) {
            self.publishing = None;
            return known.is_some();
        }
        // A joining member only knows itself from its flags until it has heard from the cluster.
        if self.node.shared.leader() == MemberId(0) || has_pending_proposal(&mut self.publishing) {
            return false;
        }
        let (reply, outcome) = oneshot::channel();
        let command = Command::SetMember(self.this_member.clone());
        self.node.propose_background(&command, ProposalKind::Normal, WriteTicket::with_reply(reply));
        self.publishing = Some((Instant::now(), outcome));
        false
    }

    fn check_founders(&mut self) {
        let Some(founders) = &self.config.founders else { return };
        let members = self.node.state.load().members.list();
        // A member that has not started has no name yet.
        let is_short =
            members.iter().any(|member| !member.name.is_empty() && !founders.contains(&member.name));
        if !std::mem::replace(&mut self.has_short_list, is_short) && is_short {
            tracing::warn!(
                "--initial-cluster does not list all members, so the listed ones could bootstrap a second cluster if they lost their \
                 data; list them all, or set --initial-cluster-state=existing"
            );
        }
    }

    /// On the leader, tries to raise the cluster's level, and asks for a hash check when one is due.
    fn raise_level_or_request_hash_check(&mut self) {
        let (node, config) = (self.node, self.config);
        if !node.shared.is_confirmed_leader()
            || self.stepped.is_some_and(|at| at.elapsed() < PROPOSE_RETRY_INTERVAL.min(config.hash_every))
        {
            return;
        }
        let replicated = node.state.load();
        let level = replicated.level();
        if level < node.announced_level
            && config.background_jobs.is_empty()
            && node.transport.peers().iter().all(|peer| peer.connected_since.is_some())
        {
            // The queue is closed only when the member stops.
            let _ = config.background_jobs.put(BackgroundJob::NegotiateLevel);
            self.stepped = Some(Instant::now());
        }
        if level >= HASH_LEVEL
            && replicated.members.list().len() > 1
            && config.background_jobs.is_empty()
            && node.content_hashes.is_check_due(config.hash_every, replicated.mvcc.compacted_revision())
        {
            node.propose_encoded_entry(command::encode_hash_check());
            self.stepped = Some(Instant::now());
        }
    }

    /// Starts comparisons: of this member once there is a leader, and regularly of all while it is the leader.
    fn schedule_corrupt_check(&mut self) {
        if self.node.shared.leader() == MemberId(0) {
            return;
        }
        let job = match self.compared {
            None => BackgroundJob::CompareSelf,
            Some(last)
                if self.node.shared.is_confirmed_leader() && last.elapsed() > self.config.compare_every =>
            {
                BackgroundJob::CompareAll
            }
            Some(_) => return,
        };
        self.compared = Some(Instant::now());
        // One at a time: the work that is already waiting may take long.
        if self.config.background_jobs.is_empty() {
            // The queue is closed only when the member stops.
            let _ = self.config.background_jobs.put(job);
        } else if matches!(job, BackgroundJob::CompareSelf) {
            self.compared = None;
        }
    }

    /// On the leader, removes expired nodes step by step. Returns when to check again.
    fn expire_v2_nodes(&mut self) -> Duration {
        let shared = &self.node.shared;
        if !shared.is_confirmed_leader() {
            self.expiring.clear();
            return Duration::MAX;
        }
        self.expiring.retain_mut(is_proposal_pending);
        let now = Timestamp(self.config.clock.wall_ns());
        let replicated = self.node.state.load();
        // The entries in flight remove the first of the nodes that are counted here.
        let due = replicated.v2.count_expired(now, EXPIRED_NODES_MAX * EXPIRY_ENTRIES_MAX);
        let path_bytes = replicated.v2.longest_expired_path(now, due).max(1);
        let nodes_max = (EXPIRED_PATHS_BYTES_MAX / path_bytes).clamp(1, EXPIRED_NODES_MAX);
        let wanted = due.div_ceil(nodes_max).min(EXPIRY_ENTRIES_MAX);
        let term = shared.term();
        for _ in self.expiring.len()..wanted {
            // Dropped if this member is no longer the leader when it reaches the log: the next leader does the same.
            let (reply, outcome) = oneshot::channel();
            let write = Write::Expire { now, nodes_max: nodes_max as u64 };
            let command = Command::V2 { write, now };
            let ticket = WriteTicket::with_reply(reply)
                .with_audit_record(self.node.own_audit_record("KeyExpiry", "v2"));
            self.node.propose_background(&command, ProposalKind::Chore(term), ticket);
            self.expiring.push((Instant::now(), outcome));
        }
        if !self.expiring.is_empty() {
            return EXPIRY_INTERVAL;
        }
        let Some(next) = replicated.v2.next_expiry() else { return Duration::MAX };
        let left_ns = u64::try_from(next.0.saturating_sub(now.0)).unwrap_or(0);
        Duration::from_nanos(left_ns).max(EXPIRY_INTERVAL)
    }

    /// On the leader, compacts history that is old enough. Returns when to check again.
    fn auto_compact(&mut self) -> Duration {
        let now = self.config.clock.now().saturating_duration_since(self.started);
        let shared = &self.node.shared;
        if let Some((target, (since, outcome))) = &mut self.compacting {
            let received = match outcome.try_recv() {
                Err(TryRecvError::Empty) if since.elapsed() < PROPOSE_RETRY_INTERVAL => {
                    return FAST_POLL_INTERVAL;
                }
                received => received,
            };
            let result = received.ok().and_then(Result::ok).map(|outcome| outcome.result);
            if let Some(Ok(_) | Err(CommandError::Compacted)) = result {
                tracing::info!(revision = target.0, took = ?since.elapsed(), "completed auto compaction");
                self.compactor.record_compaction(now, *target);
            } else {
                tracing::warn!(revision = target.0, "failed auto compaction; trying again");
            }
            self.compacting = None;
        }
        let revision = self.node.state.load().mvcc.revision();
        if let Some(target) = self.compactor.revision_to_compact(now, revision, shared.is_confirmed_leader())
        {
            tracing::info!(revision = target.0, "starting auto compaction");
            let (reply, outcome) = oneshot::channel();
            // Dropped if this member is no longer the leader when it reaches the log: the next leader does the same.
            let kind = ProposalKind::Chore(shared.term());
            self.node.propose_background(
                &Command::Compact(target.to_wire()),
                kind,
                WriteTicket::with_reply(reply),
            );
            self.compacting = Some((target, (Instant::now(), outcome)));
            return FAST_POLL_INTERVAL;
        }
        self.compactor.time_until_check(now)
    }

    fn record_events(&self) {
        let (node, replicated) = (self.node, self.node.state.load());
        let peers = node.transport.peers().into_iter();
        let now = Observation {
            leader: node.shared.leader(),
            term: node.shared.term(),
            members: replicated.members.list(),
            peers: peers.map(|peer| (peer.id, (peer.connected_since.is_some(), peer.losses))).collect(),
            alarms: replicated.alarms.list(),
            compacted: replicated.mvcc.compacted_revision(),
        };
        node.events.lock().observe(self.config.clock.wall_ns(), now);
    }

    fn stop_if_removed(&mut self) {
        if self.node.shared.is_removed()
            && self.removed_at.get_or_insert_with(Instant::now).elapsed() > REMOVAL_GRACE
        {
            self.node.shared.stop(StopCause::Fenced(bootstrap::decision::Verdict::Removed));
        }
    }
}

fn has_pending_proposal(proposed: &mut Option<PendingProposal>) -> bool {
    proposed.as_mut().is_some_and(is_proposal_pending)
}

fn is_proposal_pending((since, outcome): &mut PendingProposal) -> bool {
    matches!(outcome.try_recv(), Err(TryRecvError::Empty)) && since.elapsed() < PROPOSE_RETRY_INTERVAL
}
