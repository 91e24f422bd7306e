//! raft without I/O. Input: ticks, messages, proposals, read requests, and confirmations of durable writes. Output:
//! entries to write, messages, committed entries with their tickets, and reads to release. It uses no clock, random
//! numbers, threads, disk or network: the same input always gives the same output.
//!
//! INVARIANT: a message that depends on term, vote or entries is sent after these are durable here. Only a leader's
//! messages, responses to heartbeats and requests for a read index may be sent before this member's entries are durable,
//! but never before its term and vote are.

mod ahead;
pub(crate) mod backpressure;
pub(crate) mod campaign;
pub(crate) mod election;
pub(crate) mod learner_lag;
pub(crate) mod peer_logs;
mod probe;
pub(crate) mod proposal_queue;
pub(crate) mod propose;
pub(crate) mod read_index;
pub(crate) mod snapshot;
pub(crate) mod status;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, HardState, Message, MessageType};
use raft::{Config, RawNode, ReadOnlyOption, StateRole};
use types::{Index, MemberId, Term};
use wal::WalReader;

use crate::entry_context;
use crate::logger::raft_logger;
use crate::message::{Envelope, MessageBody};
use crate::proposal::{CommittedEntry, ConfirmedReads, MemberChange, ProposeError};
use crate::replica::backpressure::Backpressure;
use crate::replica::election::{ElectionTimer, NEVER_TICKS};
use crate::replica::learner_lag::LearnerLags;
use crate::replica::peer_logs::PeerLogs;
use crate::replica::probe::SentProbe;
use crate::replica::proposal_queue::ProposalQueue;
use crate::replica::read_index::ReadQueue;
use crate::snapshot::{SnapshotMeta, SnapshotOffer, SnapshotSource, conf_state};
use crate::status::Role;
use crate::storage::{LogError, RaftStorage, wal_entry_kind};

/// The maximum number of messages with entries in flight per follower: with the size above, 16 MiB.
const MESSAGES_IN_FLIGHT_MAX: usize = 32;
/// Requests that have waited for this many election timeouts are dropped: their clients have given up.
const REQUEST_TIMEOUT_ELECTIONS: u64 = 10;

/// The configuration of a replica.
pub struct ReplicaConfig {
    /// This member.
    pub member: MemberId,
    /// All voters as of `applied`.
    pub voters: Vec<MemberId>,
    /// All learners as of `applied`.
    pub learners: Vec<MemberId>,
    /// The minimum number of ticks without a leader before an election. The actual timeout is chosen from [n, 1.5 n).
    pub election_ticks: usize,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: usize,
    /// The last index whose effects are in the state machine on disk.
    pub applied: Index,
    /// A number that is unique for each start of this member, to distinguish its read requests and forwarded proposals
    /// from those of earlier processes.
    pub boot_nonce: u64,
    /// The seed for election timeouts.
    pub seed: u64,
    /// The size of a proposal's effect in bytes, which limits how many share an entry. Called on the leader for every
    /// proposal.
    pub weigh: fn(&[u8]) -> usize,
}

/// Data to be written to the WAL.
pub struct WalAppend {
    /// Must be passed to [`Replica::report_persisted`] when the data is durable.
    pub number: u64,
    /// If present, this snapshot first replaces the whole state machine and the whole log.
    pub snapshot: Option<SnapshotMeta>,
    /// Entries, in order. They may replace existing ones.
    pub entries: Vec<Entry>,
    /// Term, vote and commit index, if they have changed. A changed commit index alone does not cause an append,
    /// because it can be recovered from the log.
    pub hard_state: Option<HardState>,
}

impl WalAppend {
    /// The index and the commands of each entry. Those of a membership change are left out.
    pub fn commands(&self) -> impl Iterator<Item = (Index, &[u8])> {
        self.entries.iter().map(|entry| {
            let is_normal = entry.get_entry_type() == EntryType::EntryNormal;
            (Index(entry.index), if is_normal { &entry.data[..] } else { &[] })
        })
    }

    /// Adds the entries and the hard state to a batch.
    pub fn add_to_batch(&self, batch: &mut wal::Batch) {
        for entry in &self.entries {
            batch.entry(entry.index, entry.term, wal_entry_kind(entry), &entry.context, &entry.data);
        }
        if let Some(state) = self.hard_state() {
            batch.hard_state(state);
        }
    }

    /// Term, vote and commit index, if they have changed.
    pub fn hard_state(&self) -> Option<wal::HardState> {
        let state = self.hard_state.as_ref()?;
        Some(wal::HardState { term: state.term, vote: state.vote, commit: state.commit })
    }
}

/// The work after a step.
pub struct Output<W, R> {
    /// Data to be written to the WAL.
    pub append: Option<WalAppend>,
    /// Messages to other members. They can be sent immediately, and any of them may be lost.
    pub messages: Vec<Envelope>,
    /// Entries for the state machine.
    pub committed: Vec<CommittedEntry<W>>,
    /// Reads to release.
    pub readable: Vec<ConfirmedReads<R>>,
    /// Proposals that have certainly not been executed.
    pub refused: Vec<(W, ProposeError)>,
    /// Snapshots to fetch. A later one replaces earlier ones.
    pub offers: Vec<SnapshotOffer>,
}

/// A raft node without I/O. `W` and `R` are the tickets of writes and reads.
pub struct Replica<W, R> {
    // The tests of this crate change raft's timers and progress.
    pub(crate) node: RawNode<RaftStorage>,
    id: MemberId,
    boot_nonce: u64,
    voters: Vec<MemberId>,
    learners: Vec<MemberId>,
    learner_lags: LearnerLags,
    election: ElectionTimer,
    election_ticks: u64,
    peer_logs: PeerLogs,
    probes: BTreeMap<u64, SentProbe>,
    is_ahead: bool,
    // A leadership transfer to this member that raft has not acted on, and the tick at which the leader gives up.
    pending_transfer: Option<(Message, u64)>,
    // The number of ticks since the start.
    now: u64,
    queue: ProposalQueue<W>,
    // The last term in which this leader proposed a membership change itself.
    change_term: u64,
    reads: ReadQueue<R>,
    snapshots: SnapshotTransfers,
    backpressure: Backpressure,
    // The tick at which an entry was last applied, or none was left to apply.
    applied_at: u64,
    weigh: fn(&[u8]) -> usize,
    restamp: Box<dyn Fn(Bytes) -> Bytes + Send>,
    // Until the log has an entry after this index, an election uses the term that the function returns.
    first_term: Option<(u64, Box<dyn Fn() -> Term + Send>)>,
    writes: WalWriteProgress,
    // Messages that can be sent now.
    outbox: Vec<Envelope>,
    // The last response to an append: its receiver, term and index, and the current tick.
    last_append_response: Option<(u64, u64, u64, u64)>,
    // A leader whose removal this member has applied, and its term.
    removed_leader: Option<(u64, u64)>,
    fatal_error: Option<LogError>,
}

/// Which writes are durable on this member's disk.
#[derive(Default)]
struct WalWriteProgress {
    // A commit index that does not justify a separate write. The next append includes it.
    deferred: Option<HardState>,
    // The numbers of raft's last `Ready`, and of the last ones with data to write, with a new term or vote, and with a
    // snapshot.
    last_number: u64,
    last_append: u64,
    last_vote: u64,
    last_snapshot: u64,
    last_persisted: u64,
    last_confirmed: u64,
    // The tick at which a write last became durable, or nothing was left to write.
    progressed_at: u64,
    // The last term and vote that were passed to the WAL.
    vote: (u64, u64),
    // Messages to be sent when the write with this number is durable.
    after_persist: VecDeque<(u64, Vec<Envelope>)>,
}

/// Snapshots that are being sent or received.
#[derive(Default)]
pub(crate) struct SnapshotTransfers {
    /// Offers to be delivered.
    pub(crate) offers: Vec<SnapshotOffer>,
    /// The snapshot that is being fetched.
    pub(crate) fetching: Option<SnapshotMeta>,
    /// The fetched snapshot, until there is a leader in whose name it can be passed to raft.
    pub(crate) fetched: Option<SnapshotOffer>,
    /// The snapshots that this leader has offered, and the ticks since then. An offer may get lost.
    pub(crate) offered: BTreeMap<u64, (Message, u64)>,
}

impl<W, R> Replica<W, R> {
    /// Creates a replica from the saved state of the WAL and the state machine.
    pub fn new(
        config: &ReplicaConfig,
        reader: WalReader,
        saved: wal::HardState,
        source: Arc<dyn SnapshotSource>,
    ) -> Result<Self, LogError> {
        let (applied, first, last) = (config.applied.0, reader.first_index(), reader.last_index());
        if applied > last {
            return Err(LogError::Behind { applied, last });
        }
        if applied + 1 < first {
            return Err(LogError::Hole { applied, first });
        }
        let hard_state = HardState {
            term: saved.term,
            vote: saved.vote,
            // Applied entries were committed, even if the log does not say so. A commit index beyond the log refers to
            // entries that another leader has replaced since.
            commit: saved.commit.max(applied).min(last),
            ..HardState::default()
        };
        let conf_state = conf_state(&config.voters, &config.learners);
        let view = RaftStorage::new(reader, hard_state, conf_state, source);
        let mut node = RawNode::new(&raft_config(config), view, &raft_logger()).map_err(LogError::Raft)?;
        if config.voters == [config.member] {
            // The only voter always wins, so it does not have to wait for a timeout.
            node.campaign().map_err(LogError::Raft)?;
        }
        let mut replica = Self {
            node,
            id: config.member,
            boot_nonce: config.boot_nonce,
            voters: Vec::new(),
            learners: Vec::new(),
            learner_lags: LearnerLags::default(),
            election: ElectionTimer::new(config.seed, config.election_ticks, config.heartbeat_ticks),
            election_ticks: config.election_ticks as u64,
            peer_logs: PeerLogs::default(),
            probes: BTreeMap::new(),
            is_ahead: false,
            pending_transfer: None,
            now: 0,
            queue: ProposalQueue::default(),
            change_term: 0,
            reads: ReadQueue::default(),
            snapshots: SnapshotTransfers::default(),
            backpressure: Backpressure::default(),
            applied_at: 0,
            weigh: config.weigh,
            restamp: Box::new(std::convert::identity),
            first_term: None,
            writes: WalWriteProgress { vote: (saved.term, saved.vote), ..WalWriteProgress::default() },
            outbox: Vec::new(),
            last_append_response: None,
            removed_leader: None,
            fatal_error: None,
        };
        replica.refresh_members();
        Ok(replica)
    }

    /// Scales the entries that are kept in memory, and those that may wait for the disk, a majority or the state machine.
    pub fn set_memory_limit(&mut self, limit: memory::MemoryLimit) {
        let plan = limit.plan();
        (self.backpressure.memory_limit, self.backpressure.plan) = (limit, plan);
        self.node.raft.max_msg_size = plan.peer_message as u64;
        self.node.raft.set_max_committed_size_per_ready(plan.committed_batch as u64);
    }

    /// A tick has passed.
    pub fn tick(&mut self) {
        self.now += 1;
        // Its value may have changed.
        self.set_memory_limit(self.backpressure.memory_limit);
        if self.writes.last_persisted >= self.writes.last_append {
            self.writes.progressed_at = self.now;
        }
        if self.backpressure.is_all_applied() {
            self.applied_at = self.now;
        }
        self.node.tick();
        self.queue.drop_abandoned_proposals();
        self.step_down_if_stalled();
        self.campaign_if_due();
        self.resend_snapshot_offers(self.election_ticks);
        if let Some(oldest) = self.now.checked_sub(REQUEST_TIMEOUT_ELECTIONS * self.election_ticks) {
            self.queue.expire_proposals(oldest);
            self.reads.expire_reads(oldest);
        }
    }

    /// How many of the next ticks only count time if no event arrives; less than a heartbeat interval, unless there is no
    /// other member. `None` while there is unfinished work, or no leader.
    pub(crate) fn idle_ticks(&self) -> Option<usize> {
        let raft = &self.node.raft;
        let is_idle = raft.leader_id != raft::INVALID_ID
            && raft.raft_log.applied == raft.raft_log.last_index()
            && self.writes.last_persisted >= self.writes.last_append
            && self.pending_transfer.is_none()
            && self.snapshots.offered.is_empty()
            && self.queue.is_empty()
            && self.reads.is_empty();
        // Deferred ticks also count if the process was paused. That must not bring a follower close to an election.
        let (since_heartbeat, timeout) = if self.is_leader() {
            (raft.heartbeat_elapsed(), raft.election_timeout())
        } else {
            (0, raft.election_timeout() / 2)
        };
        let is_alone = self.is_leader() && self.voters.len() + self.learners.len() == 1;
        let until_heartbeat =
            if is_alone { timeout } else { raft.heartbeat_timeout().saturating_sub(since_heartbeat) };
        is_idle.then(|| until_heartbeat.min(timeout.saturating_sub(raft.election_elapsed)).saturating_sub(1))
    }

    /// Processes a message from another member.
    pub fn receive(&mut self, envelope: Envelope) {
        if envelope.to != self.id {
            return;
        }
        let from = envelope.from;
        match envelope.body {
            MessageBody::Raft(message) if self.drops_for_learner_ahead(&message) => {}
            MessageBody::Raft(message) => self.step(message),
            MessageBody::Forward(forward) => self.receive_forwarded_proposals(from, forward),
            MessageBody::ForwardRefused(refused) => self.receive_proposal_refusal(&refused),
            MessageBody::SnapshotFailed { index } => self.receive_snapshot_failed(from, index),
        }
        let raft = &self.node.raft;
        if self.learners.contains(&from)
            && self.is_leader()
            && let Some(progress) = raft.prs().get(from.0)
        {
            self.learner_lags.record(from, self.now, progress.matched, raft.raft_log.committed);
        }
    }

    fn step(&mut self, message: Message) {
        match message.get_msg_type() {
            // Treat it as lost. The leader sends it again.
            MessageType::MsgSnapshot | MessageType::MsgTimeoutNow if self.backpressure.is_disk_full() => {
                return;
            }
            MessageType::MsgAppend if !self.backpressure.admit_entries(&message.entries) => return,
            MessageType::MsgSnapshot => return self.receive_snapshot(message),
            // Entries are always acknowledged, even if this repeats the last response.
            MessageType::MsgAppend if !message.entries.is_empty() => self.last_append_response = None,
            MessageType::MsgTimeoutNow if !self.can_campaign() => return,
            MessageType::MsgTimeoutNow => {
                self.pending_transfer = Some((message.clone(), self.now + self.election_ticks));
            }
            // raft would forward it in the name of the sender. The sender repeats it when it knows the new leader.
            MessageType::MsgReadIndex if !self.is_leader() => return,
            MessageType::MsgRequestPreVote
                if self.knows_better_log((Term(message.log_term), Index(message.index))) =>
            {
                return;
            }
            MessageType::MsgRequestPreVoteResponse if !message.reject => {
                let message = self.raise_to_first_term(message);
                return self.step_raft(message);
            }
            MessageType::MsgHeartbeat if message.term >= self.node.raft.term => {
                self.peer_logs = PeerLogs::default();
                let (commit, last) = (message.commit, self.node.raft.raft_log.last_index());
                if commit > last {
                    // This member had acknowledged these entries, and others may have relied on that.
                    return self.set_fatal_error(LogError::Forgotten { commit, last });
                }
            }
            MessageType::MsgAppendResponse => {
                if self.has_missed_commit(&message) {
                    self.broadcast_heartbeat();
                }
                return self.receive_append_response(message);
            }
            _ => {}
        }
        self.step_raft(message);
    }

    /// A follower ignores the commit index of an append that begins among its committed entries. If it has all the entries, no
    /// other append follows, and its clients would wait for the next heartbeat.
    fn has_missed_commit(&self, response: &Message) -> bool {
        let raft = &self.node.raft;
        !response.reject
            && response.index == response.commit
            && raft
                .prs()
                .get(response.from)
                .is_some_and(|peer| response.commit < peer.matched.min(raft.raft_log.committed))
    }

    pub(crate) fn step_raft(&mut self, message: Message) {
        // What it has sent before it stepped down would make this member follow it again, for a whole election timeout.
        if self.removed_leader == Some((message.from, message.term)) {
            return;
        }
        let (kind, was_leader) = (message.get_msg_type(), self.is_leader());
        // Otherwise this member would refuse every election for a whole timeout, in favour of a leader that has given up.
        if kind == MessageType::MsgRequestPreVote && message.term > self.node.raft.term {
            self.forget_leader(MemberId(message.from));
        }
        // raft returns an error for messages from removed members and outdated messages, and ignores them.
        if let Err(error) = self.node.step(message) {
            tracing::debug!(%error, "raft ignored a message");
        }
        // A candidate whose campaign crossed this member's victory has raised the term, but nobody who follows this member votes for it.
        // A request for a vote deposes a leader only in a transfer, which has a successor.
        if was_leader && self.leader() == MemberId(0) && kind != MessageType::MsgRequestVote {
            self.election.use_fast_timeouts();
        }
    }

    /// A connection to this member was established. What was sent to it before may be lost.
    pub fn report_reached(&mut self, member: MemberId) {
        self.probes.remove(&member.0);
        // The leader's next heartbeat may be far away, and a member that has just started waits for it.
        self.broadcast_heartbeat();
        // A leader that was reported as down is unknown until its next heartbeat, although its term goes on.
        if [member, MemberId(0)].contains(&self.leader()) {
            self.repeat_forwarded_proposals(member);
        }
        // raft asks the target of a transfer only once to start its election.
        let raft = &mut self.node.raft;
        let has_all_entries =
            raft.prs().get(member.0).is_some_and(|peer| peer.matched == raft.raft_log.last_index());
        if raft.lead_transferee == Some(member.0) && has_all_entries {
            raft.send_timeout_now(member.0);
        }
    }

    /// A message to this member could not be delivered.
    pub fn report_unreachable(&mut self, member: MemberId) {
        self.peer_logs.forget(member);
        self.node.report_unreachable(member.0);
    }

    /// The process of `member` seems to have ended. If it was the leader, this member starts an election soon instead
    /// of waiting for the timeout. If the assumption was wrong, the other members ignore the election, because they
    /// still hear from the leader, and the leader's next heartbeat restores the normal state.
    pub fn report_peer_down(&mut self, member: MemberId) {
        self.report_unreachable(member);
        self.forget_leader(member);
    }

    /// Prepares a quick election if this member follows `member`, which leads no more.
    fn forget_leader(&mut self, member: MemberId) {
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Follower && raft.leader_id == member.0 {
            let term = raft.term;
            raft.become_follower(term, raft::INVALID_ID);
            self.election.use_fast_timeouts();
        }
    }

    /// Sends heartbeats now if this member is the leader. The responses let it continue with members that were waiting.
    pub fn broadcast_heartbeat(&mut self) {
        self.node.ping();
    }

    /// Everything up to this append is durable.
    pub fn report_persisted(&mut self, number: u64) {
        self.backpressure.record_persisted(number);
        let writes = &mut self.writes;
        (writes.last_persisted, writes.progressed_at) = (writes.last_persisted.max(number), self.now);
        if writes.last_snapshot != 0 && writes.last_persisted >= writes.last_snapshot {
            writes.last_snapshot = 0;
            self.node.mut_store().end_snapshot_install();
        }
        // Later work had nothing to write, so it is durable too.
        let writes = &self.writes;
        let number = if writes.last_persisted >= writes.last_append { writes.last_number } else { number };
        self.notify_raft_of_persisted_ready(number);
    }

    /// The WAL thread was busy with other work since the last tick, so this time does not count as a disk stall.
    pub(crate) fn reset_disk_stall(&mut self) {
        self.writes.progressed_at = self.now;
    }

    /// The number of ticks for which the disk has not completed any write, although there are some.
    pub(crate) fn disk_stall_ticks(&self) -> u64 {
        self.now - self.writes.progressed_at
    }

    fn notify_raft_of_persisted_ready(&mut self, number: u64) {
        self.writes.last_confirmed = self.writes.last_confirmed.max(number);
        self.node.on_persist_ready(number);
        while let Some((_, messages)) = self.writes.after_persist.pop_front_if(|(held, _)| *held <= number) {
            self.outbox.extend(messages);
        }
    }

    /// The state machine has applied entries up to this index. Call [`Replica::apply_conf_change`] for changes first.
    pub fn report_applied(&mut self, index: Index) {
        let log = &self.node.raft.raft_log;
        // A snapshot can be applied before the WAL is known to be durable.
        let index = index.0.min(log.committed).min(log.persisted);
        let on_disk = log.persisted;
        if index > log.applied {
            self.applied_at = self.now;
            self.node.advance_apply_to(index);
        }
        self.backpressure.record_applied(index);
        self.resume_pending_transfer();
        let has_no_peers = self.node.raft.prs().iter().nth(1).is_none();
        self.node.mut_store().trim_cache(
            index.min(on_disk),
            has_no_peers,
            self.backpressure.plan.cached_entries,
        );
    }

    /// The state machine has accepted a membership change, which now takes effect.
    pub fn apply_conf_change(&mut self, change: MemberChange) {
        if self.writes.last_snapshot != 0 || self.node.raft.snap().is_some() {
            // raft already uses the members of the snapshot, which include this older change.
            return;
        }
        if let Err(error) = self.node.apply_conf_change(&entry_context::to_raft_conf_change(change)) {
            tracing::error!(%change, %error, "raft rejected a membership change");
        }
        self.refresh_members();
        if self.is_leader() && !self.voters.contains(&self.id) {
            // raft cannot handle a leader that is not a voter.
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, raft::INVALID_ID);
        } else if let MemberChange::Remove(removed) = change
            && removed == self.leader()
        {
            // It steps down when it applies the same change.
            self.removed_leader = Some((removed.0, self.node.raft.term));
            self.report_peer_down(removed);
        }
    }

    /// Transfers the leadership if this member is the leader. Proposals wait until that has succeeded or failed.
    pub fn transfer_leadership(&mut self, member: MemberId) {
        if self.is_leader() && self.voters.contains(&member) {
            self.node.transfer_leader(member.0);
        }
    }

    pub(crate) fn refresh_members(&mut self) {
        let state = self.node.raft.prs().conf().to_conf_state();
        let sorted = |ids: &[u64]| {
            let mut members: Vec<_> = ids.iter().copied().map(MemberId).collect();
            members.sort_unstable();
            members
        };
        self.voters = sorted(&state.voters);
        self.learners = sorted(&state.learners);
        self.learner_lags.retain(&self.learners);
        self.probes.clear();
    }

    /// The reason why this replica cannot continue, if any.
    pub fn fatal_error(&mut self) -> Option<LogError> {
        self.fatal_error.take()
    }

    pub(crate) fn set_fatal_error(&mut self, error: LogError) {
        self.fatal_error.get_or_insert(error);
    }

    /// Returns the work to be done now. Call it until it returns `None`.
    pub fn next_output(&mut self) -> Option<Output<W, R>> {
        self.step_fetched_snapshot();
        self.flush_proposals();
        self.flush_reads();
        let mut output = Output {
            append: None,
            messages: Vec::new(),
            committed: Vec::new(),
            readable: Vec::new(),
            refused: Vec::new(),
            offers: Vec::new(),
        };
        let ready = self.node.has_ready();
        if ready {
            self.take_ready(&mut output);
        }
        let idle =
            self.outbox.is_empty() && !self.queue.has_refused_proposals() && self.snapshots.offers.is_empty();
        if !ready && idle {
            return None;
        }
        output.messages = std::mem::take(&mut self.outbox);
        output.refused = self.queue.take_refused_tickets();
        output.offers = std::mem::take(&mut self.snapshots.offers);
        Some(output)
    }

    fn take_ready(&mut self, output: &mut Output<W, R>) {
        let mut ready = self.node.ready();
        let (number, must_sync, entries) = (ready.number(), ready.must_sync(), ready.take_entries());
        let snapshot = (!ready.snapshot().is_empty()).then(|| SnapshotMeta::from_raft(ready.snapshot()));
        let mut after_persist = ready.take_persisted_messages();
        let mut immediate = ready.take_messages();
        let (read_states, committed) = (ready.take_read_states(), ready.take_committed_entries());
        self.writes.last_number = number;
        if let Some(state) = ready.hs().cloned() {
            let vote = (state.term, state.vote);
            if vote != self.writes.vote {
                (self.writes.vote, self.writes.last_vote) = (vote, number);
            }
            self.writes.deferred = Some(state);
        }
        if let Some(mark) = &snapshot {
            self.writes.last_snapshot = number;
            self.node.mut_store().begin_snapshot_install(mark.index.0, mark.term.0);
            self.queue.on_snapshot_installed(mark.index.0, mark.term.0);
        }
        self.node.mut_store().append(&entries);
        self.backpressure.record_appended(number, &entries);
        self.node.advance_append_async(ready);

        if self.writes.last_persisted >= self.writes.last_vote {
            // These say nothing about this member's log. Behind a slow write, they would make the leader give up.
            let needs_only_term = |message: &mut Message| {
                matches!(
                    message.get_msg_type(),
                    MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex
                )
            };
            immediate.extend(after_persist.extract_if(.., needs_only_term));
            let envelopes = self.build_envelopes(immediate);
            self.outbox.extend(envelopes);
        } else {
            // In a cluster with learners, the only voter becomes leader before its vote for itself is on disk.
            after_persist.extend(immediate);
        }
        after_persist.retain(|message| !self.is_duplicate_ack(message));
        if !after_persist.is_empty() {
            let envelopes = self.build_envelopes(after_persist);
            self.writes.after_persist.push_back((number, envelopes));
        }
        // Write the commit index of a membership change now: after a crash, this member must know that it is committed,
        // even if the members that voted for it are permanently gone.
        let has_change = committed.iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        if must_sync || has_change && self.writes.deferred.is_some() {
            let hard_state = self.writes.deferred.take();
            output.append = Some(WalAppend { number, snapshot, entries, hard_state });
            self.writes.last_append = number;
        } else if self.writes.last_persisted >= self.writes.last_append {
            self.notify_raft_of_persisted_ready(number);
        }
        self.backpressure.record_committed(&committed);
        output.committed = committed.into_iter().map(|entry| self.build_committed_entry(entry)).collect();
        output.readable = read_states
            .into_iter()
            .filter_map(|state| self.handle_read_state(state.index, &state.request_ctx))
            .collect();
    }

    fn build_envelopes(&mut self, mut messages: Vec<Message>) -> Vec<Envelope> {
        for message in &mut messages {
            self.shorten_repeated_probe(message);
        }
        drop_redundant_appends(&mut messages);
        let wrap = |message: Message| {
            if message.get_msg_type() == MessageType::MsgSnapshot {
                self.snapshots.offered.insert(message.to, (message.clone(), 0));
            }
            Envelope { from: self.id, to: MemberId(message.to), body: MessageBody::Raft(message) }
        };
        messages.into_iter().map(wrap).collect()
    }

    /// An append without entries only reports a commit, and raft responds by repeating its last acknowledgement. Once
    /// per tick is enough; it is repeated in the next tick in case it was lost.
    fn is_duplicate_ack(&mut self, message: &Message) -> bool {
        if message.get_msg_type() != MessageType::MsgAppendResponse || message.reject {
            return false;
        }
        let answer = (message.to, message.term, message.index, self.now);
        self.last_append_response.replace(answer) == Some(answer)
    }

    fn build_committed_entry(&mut self, entry: Entry) -> CommittedEntry<W> {
        let (index, term) = (entry.index, entry.term);
        let (data, change, runs) = entry_context::decode_entry(entry);
        let tickets = self.queue.on_entry_committed((index, term), &runs, (self.id.0, self.boot_nonce));
        CommittedEntry { index: Index(index), term: Term(term), data, change, tickets }
    }

    /// Whether an append is being written, and only the disk of this single voter can commit it.
    pub(crate) fn is_single_voter_awaiting_fsync(&self) -> bool {
        self.writes.last_persisted < self.writes.last_append && self.is_single_voter()
    }

    /// Whether this is the only voter.
    pub(crate) fn is_single_voter(&self) -> bool {
        self.voters == [self.id]
    }

    /// Drops the tickets of everything in flight, because this replica has stopped.
    pub fn drop_pending_requests(&mut self) {
        self.queue.clear();
        self.reads.clear();
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    pub(crate) fn leader(&self) -> MemberId {
        MemberId(self.node.raft.leader_id)
    }

    pub(crate) fn role(&self) -> Role {
        match self.node.raft.state {
            StateRole::Leader if self.vote_is_durable() => Role::Leader,
            StateRole::Follower => Role::Follower,
            StateRole::Leader | StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
        }
    }

    // For raft, a single voter is the leader before its vote for itself is on disk. After a crash it might vote for
    // another member in the same term, so this is not reported to others yet.
    fn vote_is_durable(&self) -> bool {
        let raft = &self.node.raft;
        self.writes.vote == (raft.term, raft.vote) && self.writes.last_persisted >= self.writes.last_vote
    }

    /// The number of `Ready`s for which raft still keeps a record: at most those that are not durable.
    #[cfg(test)]
    pub(crate) fn unconfirmed_ready_count(&self) -> u64 {
        self.writes.last_number - self.writes.last_confirmed
    }
}

/// Removes appends without entries if another append to the same member follows, which reports the commit too.
fn drop_redundant_appends(messages: &mut Vec<Message>) {
    let is_append = |message: &Message| message.get_msg_type() == MessageType::MsgAppend;
    for at in (0..messages.len()).rev() {
        let (to, index) = (messages[at].to, messages[at].index);
        let is_redundant = is_append(&messages[at])
            && messages[at].entries.is_empty()
            && messages[at + 1..]
                .iter()
                .any(|later| is_append(later) && later.to == to && later.index == index);
        if is_redundant {
            messages.remove(at);
        }
    }
}

fn raft_config(config: &ReplicaConfig) -> Config {
    Config {
        id: config.member.0,
        election_tick: config.election_ticks,
        heartbeat_tick: config.heartbeat_ticks,
        // Disables raft's own random timeouts; this crate starts elections itself.
        min_election_tick: NEVER_TICKS,
        max_election_tick: NEVER_TICKS + 1,
        applied: config.applied.0,
        max_size_per_msg: memory::MemoryPlan::default().peer_message as u64,
        max_inflight_msgs: MESSAGES_IN_FLIGHT_MAX,
        check_quorum: true,
        pre_vote: true,
        read_only_option: ReadOnlyOption::Safe,
        // Batching would join everything that a lagging member is sent in one step, up to 16 MiB, into one message.
        batch_append: false,
        max_uncommitted_size: memory::MemoryPlan::default().uncommitted_entries as u64,
        max_committed_size_per_ready: memory::MemoryPlan::default().committed_batch as u64,
        ..Config::default()
    }
}
