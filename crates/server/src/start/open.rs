//! Opens the state and the WAL of a member, or creates them.
//!
//! INVARIANT: the WAL is created last. If a first start is interrupted before that, the next one starts from scratch.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apply::{Position, StateMachine};
use datadir::RecoveryFile;
use parking_lot::Mutex;
use raft_node::{BOOTSTRAP_INDEX, BOOTSTRAP_TERM};
use space::limits::OPEN_BYTES_MIN;
use telemetry::{Gauge, Histogram};
use types::{ClusterId, Index, MemberId, RevisionClock, Term};
use wal::{Batch, Disk, Durability, HardState, Identity, Observer, RecoveredState, Wal};

use crate::backup::owner::provisional_history_id;
use crate::config::{Config, InitialClusterState};
use crate::metrics::Metrics;
use crate::metrics::wal_sync::{RecentSyncs, SyncRecord};
use crate::start::StartError;
use crate::start::force_new_cluster::{force_new_cluster, plan_forced_start, read_recovery_plan};

/// Opens the database at `path`, also on a full disk.
pub(super) fn open_database(
    path: &Path,
    options: &backend::Options,
    wal_dir: &Path,
) -> Result<backend::Store, StartError> {
    let free_bytes = |dir: &Path| wal::OsDisk::new(dir).free_bytes().unwrap_or(u64::MAX);
    if free_bytes(path).max(free_bytes(wal_dir)) < OPEN_BYTES_MIN {
        wal::remove_unused_segment(&wal::OsDisk::new(wal_dir))?;
    }
    Ok(backend::Store::open_within_free_space(path, options)?)
}

/// The state and the WAL that belongs to it.
pub(crate) struct OpenedStorage {
    pub(crate) machine: StateMachine,
    pub(crate) wal: Wal,
    pub(crate) recovered: RecoveredState,
    pub(crate) cluster: ClusterId,
    pub(crate) id: MemberId,
    /// Whether this start has obeyed `--force-new-cluster`.
    pub(crate) has_forced: bool,
    /// Whether `--force-new-cluster` has removed other members just now.
    pub(crate) has_left_cluster: bool,
    /// Whether this start has finished a recovery.
    pub(crate) has_recovered: bool,
    /// The clock at this start, if the member was restored and has no entry yet.
    pub(crate) first_term: Option<RevisionClock>,
}

/// Opens the WAL, or creates it together with the initial state. `snapshot` is the position of the snapshot that the
/// database was installed from, if any.
pub(crate) fn open_storage(
    config: &Config,
    wall_ns: i64,
    mut machine: StateMachine,
    snapshot: Option<Position>,
    member_dir: Option<&Path>,
    disk: Arc<dyn Disk>,
    metrics: &Metrics,
) -> Result<OpenedStorage, StartError> {
    let initial = &config.initial_cluster;
    let has_log = wal::is_initialized(&disk.list().map_err(StartError::Folder)?);
    if machine.position() == Position::default() && !has_log {
        let position = match initial.state {
            InitialClusterState::New => {
                Position { index: Index(BOOTSTRAP_INDEX), term: Term(BOOTSTRAP_TERM) }
            }
            // It only knows the members until it receives a snapshot.
            InitialClusterState::Existing => Position::default(),
        };
        machine.bootstrap(position, &initial.members)?;
    }
    let identity = Identity { cluster: initial.cluster.0, member: initial.member.0, salt: rand::random() };
    let log_config = wal::Config {
        segment_bytes: config.storage.wal_segment_bytes,
        observer: Arc::new(WalSyncObserver::new(&metrics.wal_fsync, &metrics.wal_bytes, &metrics.work.syncs)),
        ..wal::Config::new(identity)
    };
    let (mut wal, mut recovered) = Wal::open(disk, &log_config)?;
    if let Some(cut) = &recovered.cut {
        tracing::info!(
            file = cut.file,
            offset = cut.offset,
            "removed an incomplete write from the end of the log"
        );
    }
    let base = match snapshot {
        Some(snapshot) => snapshot,
        None if machine.position() == Position::default() => Position::default(),
        None => Position { index: Index(BOOTSTRAP_INDEX), term: Term(BOOTSTRAP_TERM) },
    };
    if !wal_covers_snapshot(&wal, base) {
        let hard_state = hard_state_after_snapshot(recovered.hard_state, base);
        wal.reset_to_snapshot(base.index.0, base.term.0, Some(hard_state))?;
        recovered.hard_state = hard_state;
        recovered.first_index = base.index.0 + 1;
        recovered.last_index = base.index.0;
    }
    let (cluster, id) = (ClusterId(recovered.identity.cluster), MemberId(recovered.identity.member));
    let provisional = provisional_history_id(recovered.identity.salt);
    let first_term = first_term(&machine, &wal, wall_ns)?;
    let recovery = member_dir.map(read_recovery_plan).transpose()?.flatten();
    if let Some((plan, dir)) = recovery.as_ref().zip(member_dir) {
        recovered.hard_state = force_new_cluster(&mut machine, &mut wal, plan, provisional)?;
        RecoveryFile::Request.remove(dir)?;
        RecoveryFile::Plan.remove(dir)?;
    }
    let removed_before = machine.members().removed_ids().len();
    let forces =
        config.cluster.force_new_cluster && !member_dir.is_some_and(|dir| RecoveryFile::Forced.exists(dir));
    if forces && has_log && machine.position() != Position::default() {
        // A second fork would end the recovery's announcements. A member that is not in its own list is refused below.
        if let Some(own) = machine.members().get(id).filter(|_| recovery.is_none()) {
            let plan = plan_forced_start(&mut machine, &wal, own, wall_ns)?;
            recovered.hard_state = force_new_cluster(&mut machine, &mut wal, &plan, provisional)?;
        }
    } else if forces {
        // An empty member that expelled the others would take their data with them, after a mistake in --data-dir.
        tracing::warn!("--force-new-cluster has no effect: this member has no data yet; check --data-dir");
    } else if config.cluster.has_force_flag {
        tracing::warn!("--force-new-cluster is ignored, because the last start had it too: remove the flag");
    }
    // After the fork, so that an interrupted one is repeated, and before any member can join.
    match member_dir {
        Some(dir) if !config.cluster.has_force_flag => RecoveryFile::Forced.remove(dir)?,
        Some(dir) if !RecoveryFile::Forced.exists(dir) => RecoveryFile::Forced.write(dir, &[])?,
        _ => {}
    }
    if machine.members().is_removed(id) {
        return Err(StartError::Removed { member: id });
    }
    if machine.position() != Position::default() && !machine.members().contains(id) {
        return Err(StartError::NotAMember { member: id });
    }
    if let Some(clock) =
        first_term.filter(|clock| machine.members().voters() == [id] && clock.0 > recovered.hard_state.term)
    {
        recovered.hard_state = HardState { term: clock.0, vote: 0, ..recovered.hard_state };
        let mut batch = Batch::new();
        batch.hard_state(recovered.hard_state);
        wal.append(&mut batch, Durability::Synced)?;
    }
    let has_left_cluster = machine.members().removed_ids().len() > removed_before;
    Ok(OpenedStorage {
        machine,
        wal,
        recovered,
        cluster,
        id,
        has_forced: forces,
        has_left_cluster,
        has_recovered: recovery.is_some(),
        first_term,
    })
}

/// The clock's value, if this member may become the first leader of a restored cluster, whose term decides the jump.
fn first_term(machine: &StateMachine, wal: &Wal, wall_ns: i64) -> Result<Option<RevisionClock>, StartError> {
    let pending = machine.pending_history().filter(|_| wal.last_index() == machine.position().index.0);
    let clock = pending.map(|pending| RevisionClock::at(wall_ns)?.not_before(pending.earliest));
    clock.transpose().map_err(StartError::Clock)
}

/// Whether the WAL continues from `base` or a later entry. It does not if the process ended after a snapshot's
/// database was installed, but before the WAL was reset.
fn wal_covers_snapshot(wal: &Wal, base: Position) -> bool {
    let (first, last) = (wal.first_index(), wal.last_index());
    base.index.0 + 1 < first || base.index.0 <= last && wal.reader().term(base.index.0) == Some(base.term.0)
}

fn hard_state_after_snapshot(hard_state: HardState, base: Position) -> HardState {
    let commit = hard_state.commit.max(base.index.0);
    if hard_state.term < base.term.0 {
        HardState { term: base.term.0, vote: 0, commit }
    } else {
        HardState { commit, ..hard_state }
    }
}

/// Measures the WAL's writes and syncs, on the WAL's own thread.
struct WalSyncObserver {
    fsync: Histogram,
    bytes: Gauge,
    syncs: Arc<RecentSyncs>,
    times: Mutex<WalSyncTimes>,
}

/// The start of the running sync, and the times of the last one.
#[derive(Default)]
struct WalSyncTimes {
    began: Option<Instant>,
    ended: Option<(Instant, Duration)>,
}

impl WalSyncObserver {
    fn new(fsync: &Histogram, bytes: &Gauge, syncs: &Arc<RecentSyncs>) -> Self {
        let (fsync, bytes, syncs) = (fsync.clone(), bytes.clone(), Arc::clone(syncs));
        Self { fsync, bytes, syncs, times: Mutex::default() }
    }
}

/// Slower syncs are logged, as in etcd.
const SLOW_SYNC: Duration = Duration::from_secs(1);

impl Observer for WalSyncObserver {
    fn wrote(&self, bytes: u64) {
        self.bytes.increment(bytes as f64);
    }

    fn sync_begins(&self) {
        self.times.lock().began = Some(Instant::now());
    }

    fn sync_ends(&self) {
        let mut now = self.times.lock();
        let Some(began) = now.began.take() else { return };
        let took = began.elapsed();
        now.ended = Some((began, took));
        drop(now);
        self.fsync.record(took);
        if took > SLOW_SYNC {
            tracing::warn!(?took, expected = ?SLOW_SYNC, "slow fdatasync; the disk of the log is overloaded");
        }
    }

    fn synced_to(&self, end: wal::WalEnd) {
        self.syncs.set_durable_wal_end(end);
    }

    fn durable(&self, index: u64) {
        let ended = self.times.lock().ended.take();
        if let Some((began, took)) = ended {
            self.syncs.record(SyncRecord { index: Index(index), began, took });
        }
    }
}
