//! A process that has opened its data: it writes and applies what its replica asks for.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use apply::{Entry, ForkPlan};
use bytes::Bytes;
use lifecycle::state_machine::{JoinTracker, Running};
use lifecycle::{MemberStatus, Phase};
use raft_node::{
    BOOTSTRAP_INDEX, BOOTSTRAP_TERM, CommittedEntry, Envelope, Replica, ReplicaConfig, Role, SnapshotMeta,
    SnapshotOffer, persist_appends,
};
use types::{ClusterId, HistoryId, HistoryState, Index, MemberId, Term};
use wal::{Batch, Durability, HardState, Wal};

use super::directory::{Database, Directory};
use super::world::{Round, SECOND};
use crate::disk::DatabaseRows;
use crate::member::SimSnapshotSource;

/// An outgoing stream.
pub(super) struct Stream {
    pub(super) host: usize,
    /// The process that has accepted it.
    pub(super) process: Option<u64>,
    /// The histories of the sender and the receiver at that time.
    pub(super) histories: [Option<HistoryState>; 2],
    pub(super) opened_at: Round,
    pub(super) heard_at: Round,
    pub(super) queue: VecDeque<Envelope>,
}

pub(super) struct Member {
    pub(super) life_cycle: Running,
    pub(super) joins: JoinTracker,
    pub(super) replica: Replica<u64, u64>,
    pub(super) database: Database,
    pub(super) wal: Wal,
    /// The part of its status that only changes with the database.
    pub(super) stored: MemberStatus,
    pub(super) level: u32,
    pub(super) streams: BTreeMap<MemberId, Stream>,
    /// The hosts of the members that have connected, but are not in its list.
    pub(super) unlisted: BTreeMap<MemberId, usize>,
    pub(super) announced: Vec<String>,
    pub(super) snapshots: BTreeMap<Bytes, DatabaseRows>,
    snapshot_source: Arc<SimSnapshotSource>,
    /// The ticket of the last write or read that has succeeded.
    pub(super) succeeded: u64,
    /// Since when it has answered clients, and has had a leader without a pause.
    pub(super) serves_since: Option<Round>,
    pub(super) is_ready: bool,
    pub(super) is_cut_off: bool,
    pub(super) removed_at: Option<Round>,
    /// The steps of the wall clock before its start.
    pub(super) clock_steps_ms: i64,
}

/// Applies the whole WAL, and begins a new history.
pub(super) fn fork(dir: &mut Directory, database: &mut Database, wal: &mut Wal, plan: &ForkPlan) {
    let (machine, last) = (&mut database.machine, wal.last_index());
    while machine.position().index.0 < last {
        let entries =
            wal.reader().entries(machine.position().index.0 + 1, last + 1, u64::MAX).expect("the disk works");
        for entry in entries {
            let (index, term) = (Index(entry.index), Term(entry.term));
            let entry = Entry { index, term, data: raft_node::entry_commands(entry), awaited: Vec::new() };
            machine.replay(&[entry], None).expect("it is valid");
        }
    }
    machine.fork(plan, HistoryId(dir.identity.salt)).expect("it is in memory");
    let mut batch = Batch::new();
    batch.hard_state(HardState { term: plan.term.0.max(wal.hard_state().term), vote: 0, commit: last });
    wal.append(&mut batch, Durability::Synced).expect("the disk works");
    dir.flush(database);
    dir.base = Index(0);
}

impl Member {
    pub(super) fn new(
        dir: &Directory,
        database: Database,
        wal: Wal,
        life_cycle: Running,
        process: u64,
    ) -> Self {
        let (members, applied) = (database.machine.members(), database.machine.position().index);
        let has_entries = applied > Index(0);
        let config = ReplicaConfig {
            member: dir.member(),
            voters: members
                .voters()
                .into_iter()
                .filter(|voter| has_entries || *voter != dir.member())
                .collect(),
            learners: if has_entries { members.learners() } else { Vec::new() },
            election_ticks: SECOND as usize,
            heartbeat_ticks: 1,
            applied,
            boot_nonce: process,
            seed: process,
            weigh: command::weight,
        };
        let (snapshot_source, mut stored) = (Arc::<SimSnapshotSource>::default(), MemberStatus::default());
        stored.cluster = ClusterId(dir.identity.cluster);
        stored.member = dir.member();
        stored.process = Some(process);
        let mut member = Self {
            life_cycle,
            joins: JoinTracker::default(),
            replica: Replica::new(&config, wal.reader(), wal.hard_state(), snapshot_source.clone())
                .expect("the files fit"),
            database,
            wal,
            stored,
            level: 0,
            streams: BTreeMap::new(),
            unlisted: BTreeMap::new(),
            announced: Vec::new(),
            snapshots: BTreeMap::new(),
            snapshot_source,
            succeeded: 0,
            serves_since: None,
            is_ready: false,
            is_cut_off: false,
            removed_at: None,
            clock_steps_ms: 0,
        };
        member.read_database();
        member
    }

    fn read_database(&mut self) {
        let (machine, stored) = (&self.database.machine, &mut self.stored);
        let history = apply::load_cluster_history(machine.store()).expect("it is in memory");
        let recovery = apply::load_recovery_record(machine.store()).expect("it is in memory");
        stored.applied = machine.position().index;
        stored.members = machine.members().list();
        stored.sites = machine.members().sites();
        stored.history = Some(
            history.map_or(HistoryState::Unnamed(stored.applied), |it| HistoryState::Named(it.id, it.since)),
        );
        stored.parent = history.and_then(|history| history.parent);
        stored.recovery =
            recovery.filter(|record| history.is_some_and(|history| history.id == record.history));
        stored.restore_hash =
            apply::restored_data_hash(machine.store()).ok().filter(|_| stored.applied.0 > BOOTSTRAP_INDEX);
        self.level = apply::cluster_level(machine.store()).expect("it is in memory");
    }

    pub(super) fn status(&self, now: Instant) -> MemberStatus {
        let (mut status, raft, last) =
            (self.stored.clone(), self.replica.raft_state(), self.wal.last_index());
        let is_unused = last == BOOTSTRAP_INDEX && raft.term.0 <= BOOTSTRAP_TERM;
        status.phase = if is_unused { Phase::Bootstrapped } else { Phase::Running };
        status.handshake.last_entry = (Term(self.wal.reader().term(last).unwrap_or_default()), Index(last));
        if self.removed_at.is_some() {
            status.phase = Phase::Fenced;
        } else if let Some(leader) = self.stored.members.iter().find(|member| member.id == raft.leader) {
            status.leader_urls.clone_from(&leader.peer_urls);
        }
        self.life_cycle.describe(now, &mut status);
        status
    }

    pub(super) fn has_leader(&self) -> bool {
        self.replica.raft_state().leader != MemberId(0) && self.removed_at.is_none()
    }

    pub(super) fn is_leader(&self) -> bool {
        let raft = self.replica.raft_state();
        raft.role == Role::Leader && raft.confirmed
    }

    pub(super) fn is_removed(&self, id: MemberId) -> bool {
        self.database.machine.members().is_removed(id)
    }

    /// Does the work of the replica. Returns what was committed, and the snapshots to fetch.
    pub(super) fn handle_output(
        &mut self,
        dir: &mut Directory,
    ) -> (Vec<CommittedEntry<u64>>, Vec<SnapshotOffer>) {
        let (mut committed, mut offers) = (Vec::new(), Vec::new());
        while let Some(output) = self.replica.next_output() {
            for envelope in output.messages {
                if let Some(stream) = self.streams.get_mut(&envelope.to) {
                    stream.queue.push_back(envelope);
                }
            }
            output.committed.iter().for_each(|entry| self.apply(entry));
            if let Some(append) = output.append {
                let number = append.number;
                let install = |mark: &SnapshotMeta| {
                    self.database = Database::open(&self.snapshots[&mark.id]);
                    dir.flush(&self.database);
                    Ok(())
                };
                persist_appends(&mut self.wal, &mut Batch::new(), [append].into_iter(), install)
                    .expect("the disk works");
                self.replica.report_persisted(number);
            }
            let applied = self.database.machine.position().index;
            self.replica.report_applied(applied);
            let reads = output.readable.into_iter().filter(|reads| reads.index <= applied);
            self.succeeded = reads.flat_map(|reads| reads.tickets).fold(self.succeeded, u64::max);
            committed.extend(output.committed);
            offers.extend(output.offers);
        }
        if self.stored.applied != self.database.machine.position().index {
            self.read_database();
        }
        if committed.iter().any(|entry| matches!(entry.change, Some(raft_node::MemberChange::AddLearner(_))))
        {
            dir.flush(&self.database);
        }
        dir.applied = dir.applied.max(self.stored.applied);
        self.stored.has_had_leader |= self.has_leader();
        (committed, offers)
    }

    fn apply(&mut self, committed: &CommittedEntry<u64>) {
        let CommittedEntry { index, term, change, .. } = *committed;
        let entry = Entry { index, term, data: committed.data.clone(), awaited: Vec::new() };
        let outcomes = self.database.machine.apply(&[entry]).expect("it is valid").outcomes.remove(0);
        let is_accepted = |number: usize| outcomes.get(number).is_some_and(|outcome| outcome.result.is_ok());
        if let Some(change) = change.filter(|_| is_accepted(0)) {
            self.replica.apply_conf_change(change);
        }
        let accepted = committed.tickets.iter().filter(|(number, _)| is_accepted(*number));
        self.succeeded = accepted.map(|(_, ticket)| *ticket).fold(self.succeeded, u64::max);
    }

    pub(super) fn offer_snapshot_if_wanted(&mut self) {
        if self.snapshot_source.is_snapshot_requested() {
            let (apply::Position { index, term }, members) =
                (self.database.machine.position(), self.database.machine.members());
            let id = Bytes::from(format!("{:?}/{index}", self.stored.process));
            self.snapshots.insert(id.clone(), self.database.rows());
            self.snapshot_source.offer_snapshot(SnapshotMeta {
                index,
                term,
                voters: members.voters(),
                learners: members.learners(),
                id,
            });
        }
    }
}
