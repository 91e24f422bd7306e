//! Measures the disks that this member writes to, publishes the plan, and applies it to the store. It also measures
//! the sizes that the quota and the budget of v2 limit.
//!
//! INVARIANT: the thread `disk` never waits for a flush, because writes go on during one.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use stdx::DiskSpace;
use store::Store;
use wal::WalReader;

use crate::memory::MemoryState;
use crate::space::budget::SpaceBudget;
use crate::space::plan::{self, DiskPlan, DiskReading, SpaceLevel};
use crate::state::replicated::ReplicatedStateCell;
use crate::state::status::SharedStatus;
use crate::state::stop_signal::StopSignal;

/// How often the disks and the sizes are measured.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A disk also counts as full when rows that cannot be flushed fill the memory, or exceed this many bytes.
const UNFLUSHED_BYTES_MAX: u64 = 128 << 20;
/// A deletion can exceed that by itself. So this many bytes of entries may still follow, such as its compaction.
const EXCESS_WAL_BYTES_MAX: u64 = 4 << 20;

/// The space that backups may use on the disk of `dir`, in bytes.
pub(crate) fn backup_free_bytes(dir: &Path) -> io::Result<u64> {
    DiskSpace::measure(dir).map(|space| plan::backup_bytes(space.free, space.size))
}

/// Which entries a member accepts until the next check.
#[derive(Clone, Copy)]
pub(crate) enum EntryLimit {
    Unlimited,
    /// Its disk is full.
    Bytes(u64),
}

/// The free space on the disks of a member.
pub(crate) struct DiskMonitor {
    dirs: Vec<PathBuf>,
    wal: WalReader,
    budget: Arc<SpaceBudget>,
    memory: Arc<MemoryState>,
    /// The applied bytes of the WAL when the unflushed rows were last within their limit.
    applied_bytes_within_limit: u64,
}

impl DiskMonitor {
    /// Watches the disks that contain these directories.
    pub(crate) fn new(
        dirs: Vec<PathBuf>,
        wal: WalReader,
        budget: Arc<SpaceBudget>,
        memory: Arc<MemoryState>,
    ) -> Self {
        Self { dirs, wal, budget, memory, applied_bytes_within_limit: 0 }
    }

    /// Runs until the member stops. `limit_entries` gets the result of each check.
    pub(crate) fn run(
        mut self,
        state: &ReplicatedStateCell,
        shared: &SharedStatus,
        stop: &StopSignal,
        mut limit_entries: impl FnMut(EntryLimit),
    ) {
        let mut next = Instant::now();
        while stop.sleep_until(next) {
            let replicated = state.load_full();
            let store = &replicated.store;
            let limit = self.check_disks(store, shared.applied_wal_bytes());
            self.budget.measure_v3_size(store);
            replicated.v2.set_disk_low(self.budget.is_disk_low());
            self.budget.measure_v2_size(&replicated);
            if let Some(limit) = limit {
                limit_entries(limit);
            }
            next = Instant::now() + POLL_INTERVAL;
        }
    }

    /// Makes the next plan, and puts it into effect. `None` if no disk can be measured.
    pub(crate) fn check_disks(&mut self, store: &Store, applied_bytes: u64) -> Option<EntryLimit> {
        if !store.are_flushes_paused() || store.unflushed_bytes() < UNFLUSHED_BYTES_MAX {
            self.applied_bytes_within_limit = applied_bytes;
        }
        let is_over_limit = applied_bytes - self.applied_bytes_within_limit > EXCESS_WAL_BYTES_MAX;
        let (dir, plan) = self.measure(store, is_over_limit || self.memory.is_filled_by_unflushed(store))?;
        let before = self.budget.replace_disk_plan(plan);
        store.try_limit_background_writes(plan.automatic_flush_bytes(), plan.compaction_bytes());
        // Near the quota, dead rows are merged by their measured size, which costs nothing while all are live.
        store.fit_levels(plan.compaction_bytes(), None);
        log_level_change(dir, before.level, &plan);
        Some(match plan.entry_bytes(self.wal.preallocated_bytes()) {
            None => EntryLimit::Unlimited,
            Some(_) if is_over_limit || self.memory.is_exhausted(store) => EntryLimit::Bytes(0),
            Some(bytes) => EntryLimit::Bytes(bytes),
        })
    }

    /// The directory with the least free space, and the plan for it.
    fn measure(&self, store: &Store, is_memory_full: bool) -> Option<(&Path, DiskPlan)> {
        // First, so that what is written meanwhile counts twice rather than not at all.
        let reserved = store.measure_reserved_bytes();
        // If a disk cannot be checked, the next write to it reports the error.
        let disks = self.dirs.iter().filter_map(|dir| Some((dir, DiskSpace::measure_if_known(dir)?)));
        let (dir, DiskSpace { free, size, .. }) = disks.min_by_key(|(_, space)| space.free)?;
        // The reservation concerns only the disk of the database, which need not be the fullest.
        let reserved = reserved.map(|bytes| bytes.saturating_sub(store.disk_space().0.saturating_sub(free)));
        let reading =
            DiskReading { free, size, unflushed: store.unflushed_bytes(), reserved, is_memory_full };
        Some((dir, self.budget.disk_plan().next(reading, || self.memory.room_for_rows(store))))
    }
}

fn log_level_change(dir: &Path, before: SpaceLevel, plan: &DiskPlan) {
    let (dir, now) = (dir.display(), plan.level);
    if before == SpaceLevel::Fine && now > SpaceLevel::Fine {
        tracing::error!(
            folder = %dir, { "free-bytes" } = plan.free, { "reserve-bytes" } = plan.reserve,
            "the disk is almost full: this member rejects writes that need space, and still answers \
             reads; free some space, and it accepts writes again"
        );
    }
    if before < SpaceLevel::Full && now == SpaceLevel::Full {
        tracing::error!(
            folder = %dir, { "free-bytes" } = plan.free,
            "the disk is full: this member accepts only the entries that its log has room for, and then the others \
             continue without it; free some space, and it catches up"
        );
    }
    if before > SpaceLevel::Fine && now == SpaceLevel::Fine {
        tracing::info!(folder = %dir, { "free-bytes" } = plan.free, "the disk has free space again: accepting writes");
    }
}
