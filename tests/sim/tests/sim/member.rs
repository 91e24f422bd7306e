//! A member without sockets, threads and real clock. It consists of the parts that survive a crash (disks, clock),
//! and of its current process.
//!
//! It starts like the real program: first the database, then the WAL, then the replica.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use apply::{Position, StateMachine};
use backend::Family;
use bytes::Bytes;
use parking_lot::Mutex;
use raft_node::{
    BOOTSTRAP_INDEX, BOOTSTRAP_TERM, CommittedEntry, ConfirmedReads, EntryFetch, FetchedEntries, Replica,
    ReplicaConfig, SnapshotMeta, SnapshotSource, WalAppend,
};
use stdx::error_chain;
use types::{Index, LeaseId, MemberId, MemberRecord, Term};
use wal::sim::{PowerLossPolicy, SimDisk};
use wal::{HardState, Identity, Wal};

use crate::clock::Clock;
use crate::disk::{DatabaseRow, DatabaseRows, DiskFaults, PooledStore, WalDisk, read_rows};
use crate::invariants::Violation;
use crate::leases::LessorState;
use crate::network::Micros;
use crate::planted_bugs::PlantedBug;
use crate::v2_expiry::V2ExpiryState;
use crate::watchers::SimWatchHub;

/// A shorter row in the member list means that the member was removed.
const TOMBSTONE_BYTES_MAX: usize = 9;

/// The parts of a member that survive a crash.
pub(crate) struct Member {
    /// Its id.
    pub(crate) id: MemberId,
    /// Its index in the simulation.
    pub(crate) node: usize,
    /// The WAL's disk.
    pub(crate) wal_disk: SimDisk,
    /// The faults of that disk.
    pub(crate) disk_faults: Arc<DiskFaults>,
    /// The flushed state of the database.
    pub(crate) flushed: FlushedState,
    /// Its clock.
    pub(crate) clock: Clock,
    /// How many processes it has had.
    pub(crate) starts: u64,
    /// Its process, while it is running.
    pub(crate) process: Option<MemberProcess>,
    /// Its role in the cluster.
    pub(crate) state: MemberState,
    /// Whether it knows that it was removed.
    pub(crate) leaving: bool,
    /// It is paused until then.
    pub(crate) paused_until: Micros,
    /// Maximum duration of a disk write.
    pub(crate) disk_time: Micros,
    /// Maximum delay before it applies entries.
    pub(crate) apply_time: Micros,
}

/// Whether a node of the simulation is a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MemberState {
    /// No member was added here yet.
    Unused,
    /// A member that is running, or should be. For a new member, `peers` contains the members at the time when it was
    /// added.
    Active { peers: Vec<MemberId> },
    /// The member was removed, and knows it.
    Removed,
}

/// The flushed state of the database.
#[derive(Clone)]
pub(crate) struct FlushedState {
    /// The rows as of the last flush.
    pub(crate) rows: DatabaseRows,
    /// The last entry that they contain.
    pub(crate) position: Position,
    /// Index and term of the snapshot that it was installed from, if any.
    pub(crate) origin: Option<(u64, u64)>,
}

/// A running process of a member.
pub(crate) struct MemberProcess {
    /// Its number.
    pub(crate) number: u64,
    /// The WAL.
    pub(crate) wal: Wal,
    /// The state.
    pub(crate) machine: StateMachine,
    /// Its watches.
    pub(crate) watches: SimWatchHub,
    /// Its lessor.
    pub(crate) lessor_state: LessorState,
    pub(crate) v2_expiry: V2ExpiryState,
    // Declared after the machine and the window, so that they release the store before it is returned to the pool.
    pub(crate) db: PooledStore,
    /// The raft replica.
    pub(crate) replica: Replica<u64, u64>,
    /// Appends that wait for the disk.
    pub(crate) writing: VecDeque<WalAppend>,
    /// How many appends of `writing` are currently being written.
    pub(crate) writes_in_flight: usize,
    /// Committed entries that wait to be applied.
    pub(crate) applying: VecDeque<CommittedEntry<u64>>,
    /// Whether applying is already scheduled.
    pub(crate) apply_scheduled: bool,
    /// Reads whose index is not applied yet.
    pub(crate) pending_reads: Vec<ConfirmedReads<u64>>,
    /// The source of the replica's snapshots.
    pub(crate) snapshots: Arc<SimSnapshotSource>,
    /// Fetched snapshots, by the name under which they were offered.
    pub(crate) fetched: BTreeMap<Bytes, DatabaseRows>,
    /// Reads from the WAL for other members, pending or done.
    pub(crate) log_reads: VecDeque<AsyncWalRead>,
    /// The latest sequence number in a read context that was sent.
    pub(crate) newest_read: u64,
    /// The WAL was released up to this index.
    pub(crate) released: u64,
}

/// An asynchronous read from the WAL. It can run before or after concurrent events.
pub(crate) enum AsyncWalRead {
    /// Pending.
    Pending(EntryFetch),
    /// Done.
    Done(FetchedEntries),
}

/// Why a member cannot start.
#[derive(Debug)]
pub(crate) enum StartError {
    /// The disk failed, because its power was cut or it is full.
    Disk,
    /// It rejects its own undamaged files, which is a violation.
    Refused(String),
}

/// The snapshots that a leader can offer.
#[derive(Default)]
pub(crate) struct SimSnapshotSource {
    state: Mutex<SnapshotSourceState>,
}

#[derive(Default)]
struct SnapshotSourceState {
    newest: Option<SnapshotMeta>,
    wanted: bool,
}

impl SnapshotSource for SimSnapshotSource {
    fn latest(&self, at_least: Index, to: MemberId) -> Option<SnapshotMeta> {
        let mut state = self.state.lock();
        let fits = state.newest.clone().filter(|mark| mark.index >= at_least && mark.has_member(to));
        state.wanted |= fits.is_none();
        fits
    }
}

impl SimSnapshotSource {
    /// Whether a snapshot was requested when none was available.
    pub(crate) fn is_snapshot_requested(&self) -> bool {
        self.state.lock().wanted
    }

    /// Offers this snapshot from now on.
    pub(crate) fn offer_snapshot(&self, mark: SnapshotMeta) {
        *self.state.lock() = SnapshotSourceState { newest: Some(mark), wanted: false };
    }

    /// Withdraws the current offer.
    pub(crate) fn withdraw_offer(&self) {
        self.state.lock().newest = None;
    }

    /// The index of the offered snapshot.
    pub(crate) fn offered_index(&self) -> Option<u64> {
        self.state.lock().newest.as_ref().map(|mark| mark.index.0)
    }
}

/// The record of a member in the member list.
pub(crate) fn member_record(node: usize, learner: bool) -> MemberRecord {
    MemberRecord {
        id: member_id(node),
        name: format!("m{node}"),
        peer_urls: vec![format!("http://10.0.0.{node}:2380")],
        client_urls: Vec::new(),
        learner,
    }
}

/// The id of a member: a large number that cannot be confused with others.
pub(crate) fn member_id(node: usize) -> MemberId {
    MemberId(0x1000_0000_0000_0a01 + ((node as u64) << 8))
}

/// The index of a member in the simulation.
pub(crate) fn node_index(id: MemberId) -> usize {
    ((id.0 - member_id(0).0) >> 8) as usize
}

impl FlushedState {
    /// An empty database.
    pub(crate) fn empty() -> Self {
        Self { rows: Rc::default(), position: Position::default(), origin: None }
    }

    /// The database of an initial member.
    pub(crate) fn bootstrap(initial_nodes: usize) -> Result<Self, Violation> {
        let failed = |error: &dyn std::fmt::Display| Violation::new("start", error.to_string());
        let db = PooledStore::with_rows(&DatabaseRows::default()).map_err(|error| failed(&error))?;
        let mut machine = StateMachine::open(Arc::clone(db.store())).map_err(|error| failed(&error))?;
        let position = Position { index: Index(BOOTSTRAP_INDEX), term: Term(BOOTSTRAP_TERM) };
        let records: Vec<_> = (0..initial_nodes).map(|node| member_record(node, false)).collect();
        machine.bootstrap(position, &records).map_err(|error| failed(&error))?;
        let rows = read_rows(db.store()).map_err(|error| failed(&error))?;
        Ok(Self { rows, position, origin: None })
    }
}

impl Member {
    /// A member without a process.
    pub(crate) fn new(node: usize, flushed: FlushedState, state: MemberState) -> Self {
        Self {
            id: member_id(node),
            node,
            wal_disk: SimDisk::default(),
            disk_faults: Arc::default(),
            flushed,
            clock: Clock::new(),
            starts: 0,
            process: None,
            state,
            leaving: false,
            paused_until: 0,
            disk_time: 500,
            apply_time: 0,
        }
    }

    /// Whether it should be running, but is not.
    pub(crate) fn is_down(&self) -> bool {
        self.process.is_none() && matches!(self.state, MemberState::Active { .. })
    }

    /// Stops its process. In-memory data is lost. `loss` determines the data that the disk loses, if any.
    pub(crate) fn stop(&mut self, loss: Option<PowerLossPolicy>) {
        self.process = None;
        self.wal_disk = match loss {
            Some(loss) => self.wal_disk.power_loss(loss),
            None => self.wal_disk.restart(),
        };
    }

    /// Starts its process.
    pub(crate) fn start(&mut self, planted: Option<PlantedBug>, seed: u64) -> Result<(), StartError> {
        self.starts += 1;
        let refused = |error: &dyn std::error::Error| StartError::Refused(error_chain(error));
        if planted == Some(PlantedBug::RemovedReturns) {
            self.flushed.rows = drop_removed_member_rows(&self.flushed.rows);
        }
        let db = PooledStore::with_rows(&self.flushed.rows).map_err(|error| refused(&error))?;
        let machine = StateMachine::open(Arc::clone(db.store()))
            .map_err(|error| refused(&error))?
            .with_memory_budget(crate::spills::memory_budget(self.node));
        if planted == Some(PlantedBug::LeaseForgetsKey) {
            detach_one_key_from_lease(&machine);
        }
        let (wal, hard_state) = self.open_wal(planted)?;
        let (voters, learners) = self.voters_and_learners(&machine);
        let snapshots = Arc::new(SimSnapshotSource::default());
        let config = ReplicaConfig {
            member: self.id,
            voters,
            learners,
            election_ticks: crate::plan::ELECTION_TICKS as usize,
            heartbeat_ticks: 1 + (seed % 2) as usize,
            applied: machine.position().index,
            boot_nonce: if planted == Some(PlantedBug::ReuseNonce) { 1 } else { self.starts },
            seed: seed ^ (self.node as u64) << 32 ^ self.starts,
            weigh: command::weight,
        };
        let source: Arc<dyn SnapshotSource> = snapshots.clone();
        let replica =
            Replica::new(&config, wal.reader(), hard_state, source).map_err(|error| refused(&error))?;
        self.process = Some(MemberProcess {
            number: self.starts,
            released: wal.first_index().saturating_sub(1),
            wal,
            watches: SimWatchHub::new(machine.mvcc()),
            lessor_state: LessorState::new(seed),
            v2_expiry: V2ExpiryState::new(seed),
            machine,
            db,
            replica,
            writing: VecDeque::new(),
            writes_in_flight: 0,
            applying: VecDeque::new(),
            apply_scheduled: false,
            pending_reads: Vec::new(),
            snapshots,
            fetched: BTreeMap::new(),
            log_reads: VecDeque::new(),
            newest_read: 0,
        });
        Ok(())
    }

    /// The voting members and the learners, according to the changes that this member has applied.
    fn voters_and_learners(&self, machine: &StateMachine) -> (Vec<MemberId>, Vec<MemberId>) {
        let (learners, voters): (Vec<_>, Vec<_>) =
            machine.members().list().into_iter().partition(|member| member.learner);
        let ids =
            |members: Vec<MemberRecord>| members.into_iter().map(|member| member.id).collect::<Vec<_>>();
        let (voters, learners) = (ids(voters), ids(learners));
        match &self.state {
            // A new member uses the list that it was given until it has its own state.
            MemberState::Active { peers } if voters.is_empty() => (peers.clone(), learners),
            _ => (voters, learners),
        }
    }

    fn open_wal(&self, planted: Option<PlantedBug>) -> Result<(Wal, HardState), StartError> {
        let identity = Identity { cluster: 1, member: self.id.0, salt: 3 };
        let config = wal::Config { background: false, segment_bytes: 4096, ..wal::Config::new(identity) };
        let disk = WalDisk::new(self.wal_disk.clone(), Arc::clone(&self.disk_faults));
        let (mut wal, recovered) = Wal::open(Arc::new(disk), &config).map_err(|error| match error {
            wal::OpenError::Disk(_) => StartError::Disk,
            error => StartError::Refused(error_chain(&error)),
        })?;
        let mut hard_state = recovered.hard_state;
        let leaves_out = planted == Some(PlantedBug::InstallWithoutReset) && self.flushed.origin.is_some();
        let begin = self.wal_reset_point(&wal).filter(|_| !leaves_out);
        if let Some((index, term)) = begin {
            hard_state = HardState {
                term: hard_state.term.max(term),
                vote: if hard_state.term < term { 0 } else { hard_state.vote },
                commit: hard_state.commit.max(index),
            };
            wal.reset_to_snapshot(index, term, Some(hard_state)).map_err(|_| StartError::Disk)?;
        }
        if planted == Some(PlantedBug::LoseHardState) {
            hard_state =
                HardState { term: wal.reader().term(wal.last_index()).unwrap_or_default(), ..hard_state };
            hard_state.vote = 0;
        }
        if planted == Some(PlantedBug::TruncateLog) {
            truncate_wal(&mut wal, hard_state).map_err(|_| StartError::Disk)?;
        }
        Ok((wal, hard_state))
    }

    /// The index and term at which the WAL must restart if it does not match the database: at the first start of a
    /// initial member, or after an interrupted installation of a snapshot.
    fn wal_reset_point(&self, wal: &Wal) -> Option<(u64, u64)> {
        let (first, last) = (wal.first_index(), wal.last_index());
        if let Some((index, term)) = self.flushed.origin {
            // A WAL that starts after the snapshot has been continued since then.
            let continues = first > index + 1 || wal.reader().term(index) == Some(term);
            return (!continues).then_some((index, term));
        }
        let is_initial = self.flushed.position.index.0 >= BOOTSTRAP_INDEX;
        (is_initial && last < BOOTSTRAP_INDEX).then_some((BOOTSTRAP_INDEX, BOOTSTRAP_TERM))
    }
}

/// Planted fault: removes the last entries from a WAL.
fn truncate_wal(wal: &mut Wal, hard_state: HardState) -> Result<(), wal::AppendError> {
    let (first, last) = (wal.first_index(), wal.last_index());
    let keep = last.saturating_sub(3).max(first - 1);
    let reader = wal.reader();
    let entries = reader.entries(first, keep + 1, u64::MAX).unwrap_or_default();
    let term = reader.term(first - 1).unwrap_or_default();
    wal.reset_to_snapshot(
        first - 1,
        term,
        Some(HardState { commit: hard_state.commit.min(keep), ..hard_state }),
    )?;
    let mut batch = wal::Batch::new();
    for entry in &entries {
        batch.entry(entry.index, entry.term, entry.kind, &entry.context, &entry.data);
    }
    batch.hard_state(wal.hard_state());
    wal.append(&mut batch, wal::Durability::Synced)
}

/// Planted fault: a lease loses one of its keys.
fn detach_one_key_from_lease(machine: &StateMachine) {
    let leases = machine.leases();
    let found = leases.ids().into_iter().find_map(|id| Some((id, leases.keys(id).pop()?)));
    if let Some((id, key)) = found {
        leases.apply_key_move(&key, id, LeaseId::NONE);
    }
}

/// Planted fault: removed members are forgotten. Their rows are too short for a record.
fn drop_removed_member_rows(rows: &DatabaseRows) -> DatabaseRows {
    let is_tombstone = |row: &&DatabaseRow| row.0 == Family::Members && row.2.len() < TOMBSTONE_BYTES_MAX;
    Rc::new(rows.iter().filter(|row| !is_tombstone(row)).cloned().collect())
}
