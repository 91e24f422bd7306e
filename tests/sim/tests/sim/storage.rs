//! Disk operations of a member: writes to the WAL, flushes of the database, creating and installing snapshots, and
//! releasing the WAL.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use apply::{Position, StateMachine};
use backend::Family;
use bytes::Bytes;
use raft_node::{CommittedEntry, DriverError, SnapshotMeta, SnapshotOffer, WalAppend, persist_appends};
use rand::RngExt as _;
use rand::rngs::StdRng;
use stdx::error_chain;
use wal::sim::PowerLossPolicy;
use wal::{AppendError, Batch};

use crate::disk::{DatabaseRow, DatabaseRows, PooledStore, read_rows};
use crate::invariants::{CheckResult, Violation, logs, state};
use crate::member::{FlushedState, MemberProcess, node_index};
use crate::planted_bugs::PlantedBug;
use crate::watchers::SimWatchHub;
use crate::world::{SimEvent, World};

/// Why a write stopped a member.
enum WalWriteError {
    Disk,
    Violation(Violation),
}

impl From<DriverError> for WalWriteError {
    fn from(failure: DriverError) -> Self {
        match failure {
            DriverError::Append(AppendError::Disk(_) | AppendError::Failed) | DriverError::Install { .. } => {
                Self::Disk
            }
            other => Self::Violation(Violation::new("log", other.to_string())),
        }
    }
}

impl From<Violation> for WalWriteError {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

impl World {
    /// The disk has completed the current writes of a member, or fails.
    pub(crate) fn on_wal_write_done(&mut self, node: usize) -> CheckResult {
        let Some(process) = &mut self.members[node].process else { return Ok(()) };
        let count = std::mem::take(&mut process.writes_in_flight);
        let appends: VecDeque<WalAppend> = process.writing.drain(..count).collect();
        match self.persist_wal_appends(node, appends) {
            Ok(number) => {
                let Some(process) = &mut self.members[node].process else { return Ok(()) };
                let (first, last) = (process.wal.first_index(), process.wal.last_index());
                self.trace.log(self.now, || format!("{node}    wrote {number}: log {first}..={last}"));
                process.replica.report_persisted(number);
                self.begin_wal_write(node);
                self.handle_ready(node)
            }
            Err(WalWriteError::Violation(violation)) => Err(violation),
            Err(WalWriteError::Disk) => {
                self.on_disk_error(node);
                Ok(())
            }
        }
    }

    /// A disk operation failed. If the disk is full or a sync failed, the process exits, otherwise it loses power.
    fn on_disk_error(&mut self, node: usize) {
        let full = self.members[node].disk_faults.full.load(std::sync::atomic::Ordering::Relaxed);
        let loss = PowerLossPolicy::Seed(self.rng.random());
        self.crash_member(node, (!full).then_some(loss));
    }

    fn persist_wal_appends(
        &mut self,
        node: usize,
        appends: VecDeque<WalAppend>,
    ) -> Result<u64, WalWriteError> {
        let entries: Vec<_> = appends.iter().flat_map(|append| append.entries.clone()).collect();
        let snapshots = appends.iter().filter(|append| append.snapshot.is_some()).count() as u64;
        let member = &mut self.members[node];
        let Some(process) = &mut member.process else { return Err(WalWriteError::Disk) };
        let mut installer = SnapshotInstaller {
            node,
            planted: self.planted,
            rng: &mut self.rng,
            crashes: !self.healing,
            flushed: &mut member.flushed,
            machine: &mut process.machine,
            watches: &mut process.watches,
            db: &mut process.db,
            applying: &mut process.applying,
            fetched: &mut process.fetched,
            violation: None,
        };
        let mut batch = Batch::new();
        let install = |mark: &SnapshotMeta| installer.install(mark);
        let written = persist_appends(&mut process.wal, &mut batch, appends.into_iter(), install);
        if let Some(violation) = installer.violation {
            return Err(WalWriteError::Violation(violation));
        }
        let number = written?.unwrap_or_default();
        self.stats.installs += snapshots;
        let reader = process.wal.reader();
        for entry in entries {
            if reader.term(entry.index) == Some(entry.term) {
                let before = reader.term(entry.index - 1);
                let hash = logs::fnv1a_hash(&[&entry.context, &entry.data]);
                self.checks.logs.check_entry(node, (entry.index, entry.term), before, hash)?;
            }
        }
        Ok(number)
    }

    /// A snapshot was fetched, or its sender has stopped or cannot be reached.
    pub(crate) fn on_snapshot_fetched(&mut self, node: usize, offer: SnapshotOffer) -> CheckResult {
        let from = node_index(offer.from);
        let sender = self.members.get(from).and_then(|sender| sender.process.as_ref());
        let reached = self.network.is_connected(from, node) && self.network.is_connected(node, from);
        let rows = sender
            .filter(|sender| reached && offer.mark.id.starts_with(&snapshot_id_prefix(from, sender.number)))
            .and_then(|_| self.snapshots.get(&offer.mark.id).cloned());
        let Some(process) = &mut self.members[node].process else { return Ok(()) };
        if let Some(rows) = rows {
            process.fetched.insert(offer.mark.id.clone(), rows);
            process.replica.snapshot_fetched(offer);
        } else {
            process.replica.snapshot_failed(offer);
        }
        self.handle_ready(node)
    }

    /// Flushes the database, and releases the WAL up to that position.
    pub(crate) fn flush_and_release_wal(&mut self, node: usize) -> CheckResult {
        let planted = self.planted;
        let member = &mut self.members[node];
        let Some(process) = &mut member.process else { return Ok(()) };
        // The pending installation of a snapshot will replace everything.
        if process.writing.iter().any(|append| append.snapshot.is_some()) {
            return Ok(());
        }
        let position = process.machine.position();
        let mut rows = read_rows(process.db.store()).map_err(|error| store_error_to_violation(&error))?;
        let hash = state::hash_replicated_state(&process.machine, &rows)?;
        self.checks.state.check_hash(node, position.index.0, hash)?;
        if planted == Some(PlantedBug::ApplyTwice) {
            rows = rows_with_stale_position(&rows, &member.flushed.rows);
        } else {
            member.flushed.position = position;
        }
        member.flushed.rows = rows;
        self.trace.log(self.now, || format!("{node}    flushed {}", position.index));
        self.truncate_flushed_wal(node);
        Ok(())
    }

    /// Releases the WAL up to the flushed index, but keeps entries after a snapshot that may currently be fetched.
    fn truncate_flushed_wal(&mut self, node: usize) {
        let planted = self.planted;
        let member = &mut self.members[node];
        let Some(process) = &mut member.process else { return };
        let mut upto = member.flushed.position.index.0;
        if planted == Some(PlantedBug::ReleaseTooFar) {
            upto = process.machine.position().index.0;
        }
        if self.rng.random_bool(0.2) && !self.healing {
            // Withdraw an old offer. Without faults, a member may be fetching it, so it is kept: a member that always
            // receives new snapshots never learns the result of its writes.
            process.snapshots.withdraw_offer();
        }
        if let Some(offered) = process.snapshots.offered_index() {
            upto = upto.min(offered);
        }
        if upto <= process.released {
            return;
        }
        process.released = upto;
        if process.wal.release(upto).is_err() {
            self.on_disk_error(node);
        }
    }

    /// Creates the snapshot that the replica requested.
    pub(crate) fn make_snapshot(&mut self, node: usize) -> CheckResult {
        let planted = self.planted;
        let Some(process) = &mut self.members[node].process else { return Ok(()) };
        if !process.snapshots.is_snapshot_requested()
            || process.writing.iter().any(|append| append.snapshot.is_some())
        {
            return Ok(());
        }
        let mark = snapshot_meta(node, process, planted);
        let rows = read_rows(process.db.store()).map_err(|error| store_error_to_violation(&error))?;
        self.trace.log(self.now, || format!("{node}    made a snapshot of {}", mark.index));
        self.snapshots.insert(mark.id.clone(), rows);
        process.snapshots.offer_snapshot(mark);
        Ok(())
    }

    /// Periodic tasks of a member.
    pub(crate) fn run_maintenance(&mut self, node: usize, process: u64) -> CheckResult {
        let delay = self.rng.random_range(1..=self.plan.flush_gap);
        self.schedule(delay, SimEvent::Maintenance { node, process });
        if self.rng.random_bool(0.3) {
            self.flush_and_release_wal(node)?;
        } else {
            self.truncate_flushed_wal(node);
        }
        if let Some(process) = &self.members[node].process {
            process
                .machine
                .mvcc()
                .physical_compaction_step(50, usize::MAX)
                .map_err(|error| store_error_to_violation(&error))?;
        }
        self.handle_ready(node)
    }
}

/// Installs a snapshot in the same order as the real program.
struct SnapshotInstaller<'a> {
    node: usize,
    planted: Option<PlantedBug>,
    rng: &'a mut StdRng,
    crashes: bool,
    flushed: &'a mut FlushedState,
    machine: &'a mut StateMachine,
    watches: &'a mut SimWatchHub,
    db: &'a mut PooledStore,
    applying: &'a mut VecDeque<CommittedEntry<u64>>,
    fetched: &'a mut BTreeMap<Bytes, DatabaseRows>,
    violation: Option<Violation>,
}

impl SnapshotInstaller<'_> {
    fn install(&mut self, mark: &SnapshotMeta) -> Result<(), String> {
        self.maybe_lose_power()?;
        let Some(rows) = self.fetched.remove(&mark.id) else {
            let what = format!("member {} installs an unfetched snapshot: {mark:?}", self.node);
            self.violation = Some(Violation::new("snapshot", what.clone()));
            return Err(what);
        };
        let position = Position { index: mark.index, term: mark.term };
        let origin = Some((mark.index.0, mark.term.0));
        if let Err(violation) = self.replace_state(rows, position, origin) {
            self.violation = Some(violation);
            return Err("it cannot be opened".to_owned());
        }
        // After a crash here, the next start finds the new state with the old WAL.
        self.maybe_lose_power()
    }

    fn replace_state(
        &mut self,
        mut rows: DatabaseRows,
        position: Position,
        origin: Option<(u64, u64)>,
    ) -> Result<(), Violation> {
        if self.planted == Some(PlantedBug::SnapshotWithoutRoster) {
            let own = read_rows(self.db.store()).map_err(|error| store_error_to_violation(&error))?;
            let is_member = |row: &&DatabaseRow| row.0 == Family::Members;
            let others = rows.iter().filter(|row| !is_member(row));
            rows = Rc::new(others.chain(own.iter().filter(is_member)).cloned().collect());
        }
        let db = PooledStore::with_rows(&rows).map_err(|error| store_error_to_violation(&error))?;
        *self.machine = StateMachine::open(Arc::clone(db.store()))
            .map_err(|error| store_error_to_violation(&error))?
            .with_memory_budget(crate::spills::memory_budget(self.node));
        *self.db = db;
        self.watches.on_snapshot_installed(self.machine.mvcc(), self.planted);
        *self.flushed = FlushedState { rows, position, origin };
        let index = self.machine.position().index;
        self.applying.retain(|entry| entry.index > index);
        Ok(())
    }

    /// A point where the member may lose power.
    fn maybe_lose_power(&mut self) -> Result<(), String> {
        if self.crashes && self.rng.random_bool(0.12) { Err("power is gone".to_owned()) } else { Ok(()) }
    }
}

fn snapshot_id_prefix(node: usize, process: u64) -> Vec<u8> {
    format!("{node}/{process}/").into_bytes()
}

fn snapshot_meta(node: usize, process: &MemberProcess, planted: Option<PlantedBug>) -> SnapshotMeta {
    let mut position = process.machine.position();
    if planted == Some(PlantedBug::SnapshotTooNew) {
        let next = position.index.0 + 1;
        if let Some(term) = process.wal.reader().term(next) {
            (position.index.0, position.term.0) = (next, term);
        }
    }
    let (learners, voters): (Vec<_>, Vec<_>) =
        process.machine.members().list().into_iter().partition(|member| member.learner);
    let ids = |members: Vec<types::MemberRecord>| members.into_iter().map(|member| member.id).collect();
    let mut id = snapshot_id_prefix(node, process.number);
    id.extend_from_slice(position.index.to_string().as_bytes());
    SnapshotMeta {
        index: position.index,
        term: position.term,
        voters: ids(voters),
        learners: ids(learners),
        id: Bytes::from(id),
    }
}

/// Planted fault: new rows with the previously flushed position.
fn rows_with_stale_position(rows: &[DatabaseRow], old: &[DatabaseRow]) -> crate::disk::DatabaseRows {
    let is_position = |row: &DatabaseRow| row.0 == Family::Meta && row.1 == b"apply/position";
    let kept = old.iter().find(|row| is_position(row));
    Rc::new(rows.iter().filter(|row| !is_position(row)).chain(kept).cloned().collect())
}

fn store_error_to_violation(error: &dyn std::error::Error) -> Violation {
    Violation::new("store", error_chain(error))
}
