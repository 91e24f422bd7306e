//! How the replicated state fits the memory of this member and of the other voters.
//!
//! All members have the same keys, leases, v2 nodes, users and roles in memory. So each compares its own count with the
//! capacity of the smallest voter, and needs no fresh figure from it.

mod cache_sizer;
pub(crate) mod monitor;
pub(crate) mod read_cost;
pub(crate) mod responses;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use admission::Scheduler;
use apply::MemoryBudget;
use arc_swap::{ArcSwap, Guard};
use backend::Store;
use memory::{MemoryFlags, MemoryGauge, MemoryLimit, MemoryPlan};
use parking_lot::Mutex;
use types::MemberId;

use crate::config::MemoryConfig;
use crate::state::replicated::ReplicatedState;
use crate::state::status::SharedStatus;

/// Fragmentation is measured again when the resident bytes pass a multiple of this.
const MEASURE_STEP_BYTES: usize = 1 << 20;
/// With fewer unflushed bytes, waiting for a flush would not help.
const UNFLUSHED_BYTES_MIN: u64 = 8 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct MemoryState {
    pub(crate) limit: MemoryLimit,
    gauge: MemoryGauge,
    pub(crate) scheduler: Arc<Scheduler>,
    flags: MemoryFlags,
    plan: Arc<ArcSwap<MemoryPlan>>,
    pub(crate) refuse_growth: bool,
    pub(crate) allows_large_v2_listings: bool,
    /// [`apply::StateMachine::resident_bytes`] after the last batch.
    resident: AtomicUsize,
    /// Its minimum, its maximum, and the most by which it has been below that.
    resident_min: AtomicUsize,
    resident_peak: AtomicUsize,
    freed_peak: AtomicUsize,
    /// The memory of deleted keys that the allocator can neither return nor reuse, because it lies between other keys.
    fragmented: AtomicUsize,
    /// The sum of the very long keys that this member has proposed since the start.
    pub(crate) long_keys_bytes: AtomicUsize,
    /// The memory for the large responses that are being built.
    pub(crate) claimed_bytes: Mutex<usize>,
    /// The lowest capacity of a voter, and that voter.
    cluster_capacity: AtomicUsize,
    smallest_voter: Mutex<MemberId>,
}

impl MemoryState {
    pub(crate) fn new(config: &MemoryConfig, scheduler: Arc<Scheduler>, me: MemberId) -> Self {
        let MemoryConfig { limit, refuse_growth, .. } = *config;
        let flags = MemoryFlags {
            database: (!config.shrinks_caches).then_some(config.database_bytes),
            ..MemoryFlags::default()
        };
        let plan = MemoryPlan::new(limit.bytes(), flags, 0);
        let capacity = plan.keys.filter(|_| refuse_growth);
        let gauge = MemoryGauge::new(limit);
        let plan = Arc::new(ArcSwap::from_pointee(plan));
        let shared_plan = Arc::clone(&plan);
        scheduler.client_pool().set_gauge(move || (**shared_plan.load(), gauge.free_bytes()));
        let gauge = MemoryGauge::new(limit);
        scheduler.client_pool().set_neighbour_gauge(move || gauge.neighbour_bytes());
        Self {
            scheduler,
            limit,
            gauge: MemoryGauge::new(limit),
            flags,
            plan,
            refuse_growth,
            allows_large_v2_listings: config.allows_large_v2_listings,
            resident: AtomicUsize::new(0),
            resident_min: AtomicUsize::new(usize::MAX),
            resident_peak: AtomicUsize::new(0),
            freed_peak: AtomicUsize::new(0),
            fragmented: AtomicUsize::new(0),
            long_keys_bytes: AtomicUsize::new(0),
            claimed_bytes: Mutex::new(0),
            cluster_capacity: AtomicUsize::new(capacity.unwrap_or(usize::MAX)),
            smallest_voter: Mutex::new(me),
        }
    }

    /// How many resident bytes this member can hold. `None` if it has no limit, or allows any growth.
    pub(crate) fn capacity(&self) -> Option<usize> {
        self.plan().keys.filter(|_| self.refuse_growth)
    }

    /// What `state` leaves of the capacity, also if any growth is allowed. `None` without a limit.
    pub(crate) fn spare_bytes(&self, state: &ReplicatedState) -> Option<isize> {
        let capacity = self.plan().keys?;
        // The resident bytes would show a deletion only at the end of its batch.
        capacity.checked_signed_diff(
            state.mvcc.index_bytes()
                + state.leases.memory_bytes()
                + state.v2.tree_bytes()
                + state.accounts_bytes(),
        )
    }

    pub(crate) fn resident_bytes(&self) -> usize {
        self.resident.load(Ordering::Relaxed)
    }

    pub(crate) fn set_resident_bytes(&self, bytes: usize) {
        let before = self.resident.swap(bytes, Ordering::Relaxed);
        if before / MEASURE_STEP_BYTES != bytes / MEASURE_STEP_BYTES {
            self.resident_min.fetch_min(bytes, Ordering::Relaxed);
            self.measure();
        }
    }

    /// Updates the fragmentation and the plan.
    pub(crate) fn measure(&self) {
        let bytes = self.resident_bytes();
        let freed = self.resident_peak.fetch_max(bytes, Ordering::Relaxed).saturating_sub(bytes);
        let freed = self.freed_peak.fetch_max(freed, Ordering::Relaxed).max(freed);
        let limit = self.limit.bytes();
        let plan_for = |bytes| MemoryPlan::new(limit, self.flags, if self.refuse_growth { bytes } else { 0 });
        let may_have_gaps = freed > MEASURE_STEP_BYTES && self.loadable_bytes_max().is_some();
        let used = may_have_gaps.then(|| self.gauge.used_fraction()).flatten().unwrap_or(0.0)
            * limit.unwrap_or(0) as f64;
        let excess = (used as usize).saturating_sub(plan_for(bytes).usual_use);
        let fragmented = if excess > 0 {
            excess.saturating_sub(self.scheduler.client_pool().held_bytes()).min(freed)
        } else {
            0
        };
        self.fragmented.store(fragmented, Ordering::Relaxed);
        self.plan.store(Arc::new(plan_for(bytes + fragmented)));
    }

    /// The plan for the limit and the keys of the last measurement.
    pub(crate) fn plan(&self) -> Guard<Arc<MemoryPlan>> {
        self.plan.load()
    }

    pub(crate) fn fragmented_bytes(&self) -> usize {
        self.fragmented.load(Ordering::Relaxed)
    }

    /// The fragmented bytes, if they fill this member's capacity together with the resident ones.
    pub(crate) fn excess_fragmentation(&self) -> Option<usize> {
        let bytes = self.fragmented_bytes();
        (bytes > 0 && self.resident_bytes() + bytes >= self.capacity()?).then_some(bytes)
    }

    /// Whether so many more bytes fit the smallest voter, and beside all that this member uses.
    pub(crate) fn has_room_for(&self, bytes: usize) -> bool {
        self.resident_bytes() + bytes < self.cluster_capacity.load(Ordering::Relaxed)
            && (!self.refuse_growth || self.can_spare(bytes))
    }

    /// Whether so many more bytes leave the reserve of the plan free.
    fn can_spare(&self, bytes: usize) -> bool {
        self.gauge.free_bytes().is_none_or(|free| free >= bytes + self.plan().growth_reserve)
    }

    /// What a single request may use now; `None` without a limit.
    pub(crate) fn free_for_request(&self) -> Option<usize> {
        let (free, plan) = (self.gauge.free_bytes()?, self.plan());
        Some(free.saturating_sub(
            plan.request_reserve.max(self.gauge.resident_code_bytes().unwrap_or(0) + 2 * plan.step),
        ))
    }

    /// Whether growth is refused.
    pub(crate) fn is_full(&self) -> bool {
        self.resident_bytes() >= self.cluster_capacity.load(Ordering::Relaxed)
    }

    /// The lowest capacity of a voter, and that voter.
    pub(crate) fn smallest_voter(&self) -> Option<(usize, MemberId)> {
        let voter = self.smallest_voter.lock();
        Some((self.cluster_capacity.load(Ordering::Relaxed), *voter))
            .filter(|(bytes, _)| *bytes != usize::MAX)
    }

    pub(crate) fn set_smallest_voter(&self, smallest: Option<(usize, MemberId)>) {
        let (mut voter, (bytes, id)) =
            (self.smallest_voter.lock(), smallest.unwrap_or((usize::MAX, MemberId(0))));
        *voter = id;
        self.cluster_capacity.store(bytes, Ordering::Relaxed);
    }

    /// Whether the cluster would begin to refuse growth if this member became a voter.
    pub(crate) fn is_too_small_to_vote(&self) -> bool {
        self.capacity().is_some_and(|capacity| self.resident_bytes() >= capacity) && !self.is_full()
    }

    /// The resident bytes above which loading a snapshot would get this member killed.
    pub(crate) fn loadable_bytes_max(&self) -> Option<usize> {
        self.plan().loadable_keys.filter(|_| self.refuse_growth)
    }

    /// Whether the state of a snapshot can be loaded while this one is in use.
    pub(crate) fn fits_second_state(&self) -> bool {
        let bytes = self.resident_peak.load(Ordering::Relaxed).max(self.resident_bytes());
        bytes <= self.plan().keys_beside_snapshot
    }

    /// The bytes that are left below `fraction` of the limit. Without a limit, the `unflushed` rows may have that fraction
    /// of what the machine can give them. `None` if that cannot be measured.
    fn bytes_left(&self, fraction: f64, unflushed: u64) -> Option<u64> {
        Some(match self.limit.bytes() {
            Some(limit) => (fraction - self.gauge.used_fraction()?) * limit as f64,
            None => fraction * (MemoryGauge::available_bytes_max()? + unflushed) as f64 - unflushed as f64,
        } as u64)
    }

    /// The memory for more rows that the disk has no space for.
    pub(crate) fn room_for_rows(&self, store: &Store) -> u64 {
        let unflushed = store.unflushed_bytes();
        let room = self.bytes_left(MemoryPlan::UNFLUSHED_FRACTION_MAX, unflushed).unwrap_or(0);
        let is_known = self.limit.bytes().is_some() || memory::available_machine_bytes().is_some();
        // A hidden parent cgroup may have a limit. Like the default sizes, this then counts on 1 GiB.
        let assumed = MemoryPlan::for_limit((!is_known).then_some(1 << 30)).keys;
        assumed.map_or(room, |bytes| room.min((bytes as u64).saturating_sub(unflushed)))
    }

    /// Whether rows that a full disk keeps in memory have used up [`Self::room_for_rows`].
    pub(crate) fn is_filled_by_unflushed(&self, store: &Store) -> bool {
        self.unflushed_rows_reach(store, MemoryPlan::UNFLUSHED_FRACTION_MAX)
    }

    /// Whether more rows fit neither the disk nor the memory.
    pub(crate) fn is_exhausted(&self, store: &Store) -> bool {
        self.unflushed_rows_reach(store, self.plan().exhausted_fraction(self.limit.bytes()))
    }

    fn unflushed_rows_reach(&self, store: &Store, fraction: f64) -> bool {
        let bytes = if store.are_flushes_paused() { store.unflushed_bytes() } else { 0 };
        bytes >= UNFLUSHED_BYTES_MIN && self.bytes_left(fraction, bytes) == Some(0)
    }

    /// Gives a large entry its share of the memory that is known to be free, and returns its threshold for a spill.
    fn allot_to_large_entry(&self, store: &Store) -> usize {
        let free = match self.limit.bytes() {
            Some(_) => {
                self.bytes_left(MemoryPlan::UNFLUSHED_FRACTION_MAX, 0).min(MemoryGauge::available_bytes_max())
            }
            None => memory::available_machine_bytes(),
        };
        let (changes, rows) = MemoryPlan::large_entry(free.unwrap_or(0) as usize);
        store.set_extra_memtable_bytes(rows);
        changes
    }

    /// Blocks while [`Self::is_exhausted`]. Going on would get the member killed, and again at each start.
    pub(crate) fn wait_until_rows_fit(&self, store: &Store, shared: &SharedStatus) {
        if self.is_exhausted(store) {
            log_rows_do_not_fit();
            wait_while(shared, || self.is_exhausted(store));
        }
    }

    /// Like [`Self::wait_until_rows_fit`] for keys that the others accepted while this member was away, or a learner. Keys that it
    /// had at its start never block it, so that it can apply their deletion.
    pub(crate) fn wait_until_keys_fit(&self, shared: &SharedStatus) {
        let (bytes, min) = (self.resident_bytes(), self.resident_min.load(Ordering::Relaxed));
        let is_scarce = || !self.can_spare(0);
        if self.plan().is_outgrown(bytes, min) && self.loadable_bytes_max().is_some() && is_scarce() {
            tracing::error!(
                bytes,
                "the cluster's keys do not fit: this member applies no more entries; raise its memory limit"
            );
            wait_while(shared, is_scarce);
        }
    }

    /// The budget of the state machine of a running member.
    pub(crate) fn apply_budget(
        self: &Arc<Self>,
        shared: &Arc<SharedStatus>,
        on_progress: impl Fn() + Send + Sync + 'static,
    ) -> MemoryBudget {
        let (memory, shared) = (Arc::clone(self), Arc::clone(shared));
        let mut budget = MemoryBudget::for_member(self.limit.bytes());
        if let Some(bytes) = spill_bytes_of_test() {
            budget.spill_bytes = bytes;
        } else {
            let memory = Arc::clone(self);
            budget.measure_spill_threshold = Arc::new(move |store| memory.allot_to_large_entry(store));
        }
        budget.on_spill = Arc::new(move |store| {
            if test_flushes_spills() {
                store.flush().expect("the disk of the test works");
            }
            fail::fail_point!("after-spill");
            on_progress();
            memory.wait_until_rows_fit(store, &shared);
        });
        budget
    }
}

/// Like [`MemoryState::wait_until_rows_fit`] during a start. The keys may not be loaded yet, so the rows get a fixed share.
pub(crate) fn wait_until_rows_fit_at_start(store: &Store, limit: MemoryLimit) {
    let is_exhausted = || {
        store.pause_flushes_if_disk_low(u64::MAX);
        store.are_flushes_paused() && store.unflushed_bytes() > limit.plan().unwritten_rows as u64
    };
    if is_exhausted() {
        log_rows_do_not_fit();
        while is_exhausted() {
            // Reason to sleep: nothing announces free disk space.
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn log_rows_do_not_fit() {
    tracing::error!(
        "the disk and the memory are full: this member applies no more entries; free some space, and it continues"
    );
}

/// Unwinds the applying thread if the member stops while an entry waits for memory. The next start repeats that entry.
pub(crate) struct ApplyCanceled;

fn wait_while(shared: &SharedStatus, condition: impl Fn() -> bool) {
    while condition() {
        if shared.is_stopping() {
            std::panic::resume_unwind(Box::new(ApplyCanceled));
        }
        // Reason to sleep: nothing announces free disk space or memory.
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn spill_bytes_of_test() -> Option<usize> {
    fail::fail_point!("spill-bytes", |bytes| bytes?.parse().ok());
    None
}

fn test_flushes_spills() -> bool {
    fail::fail_point!("flush-spills", |_| true);
    false
}
