//! Tracks for the leader which leases have expired. This is not part of the replicated state.
//!
//! A new leader gives every lease its full TTL again, or what its last checkpoint left. A renewal only changes the
//! end of a lease in memory. The time is an argument, in milliseconds of a monotonic clock: this file does not read a
//! clock.
//!
//! INVARIANT: a lease is reported as expired only by the leader of the current term, and only if its full TTL has
//! passed since it was granted, was last renewed, or this leader started. Stalls do not count as time.
//! INVARIANT: a lease that was reported as expired cannot be renewed until it is requeued.
//! INVARIANT: a lease is not renewed while a checkpoint of it is proposed and not yet applied, which would undo the renewal.
//!
//! A lease with a deadline (the TTL of a v2 node) ends by the wall clock instead, until a client renews it: before
//! the renewal takes effect, the log turns it into an ordinary lease.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::sync::Arc;

use types::v2::Timestamp;
use types::{Index, LeaseId, Term};

use crate::backlog::UnappliedChanges;
use crate::table::{LeaseInfo, Leases};

/// More time than this between two ticks is a stall, in ms: renewals may have waited in vain meanwhile.
pub const STALL_MS: u64 = 1000;
const NS_PER_MS: i64 = 1_000_000;
/// Smaller differences between the clocks do not move deadlines.
const CLOCK_STEP_MS: u64 = 100;
/// A new leader saves the first checkpoint of a lease that nobody renews when half of its remaining time has passed, within
/// these bounds, in ms. Otherwise leaders that change more often than the interval of checkpoints would keep it for ever.
const FIRST_CHECKPOINT_MS: (u64, u64) = (1000, 30_000);

/// Identifies one grant of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRef {
    /// The id of the lease.
    pub id: LeaseId,
    /// When it was granted. This distinguishes it from later leases with the same id.
    pub born: Index,
}

/// A checkpoint that the leader saves for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The lease.
    pub lease: LeaseRef,
    /// The remaining time, in seconds.
    pub remaining: i64,
}

/// The result of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalResult {
    /// The lease now lives for this many seconds.
    Renewed(i64),
    /// There is no such lease, or it cannot be renewed.
    Missing,
    /// It is being granted, ended or checkpointed: ask again when the outcome is known.
    Pending,
    /// It has a checkpoint or a deadline, which must be reset first.
    Checkpointed(LeaseRef),
}

/// The limits of one batch of expired leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpiryBatchLimit {
    /// The maximum number of leases.
    pub leases_max: usize,
    /// The maximum number of keys that end with them. A lease with more keys gets a batch of its own.
    pub keys_max: usize,
}

/// The leases as the leader sees them.
#[derive(Debug, Default)]
pub struct Lessor {
    /// The term in which this member is the leader, as of the last tick.
    term: Option<Term>,
    /// The last term in which it has tracked leases.
    started_term: Option<Term>,
    /// When the last renewal arrived.
    last_renewal_ms: u64,
    leases: HashMap<LeaseId, TrackedLease>,
    /// When each lease has to be checked, which is never after its end.
    expiries: ExpiryQueue,
    /// The same for checkpoints. Empty if they are disabled.
    checkpoints: ExpiryQueue,
    checkpoint_every_ms: Option<u64>,
    renewal_cutoff: Option<Index>,
    /// Shared by the queries that have arrived since the expirer last took it, and that wait for a confirmation.
    pub(crate) queries: Arc<()>,
    last_tick_ms: u64,
    is_lagging: bool,
    /// The length of the current stall so far.
    stalled_ms: u64,
    /// The wall clock when the monotonic clock was zero.
    wall_at_zero_ms: i64,
    /// The same when the ends of all leases with a deadline were last computed.
    settled_at_zero_ms: i64,
}

type ExpiryQueue = BinaryHeap<Reverse<(u64, LeaseId, Index)>>;

#[derive(Clone, Copy, Debug)]
struct TrackedLease {
    born: Index,
    ttl: i64,
    ends_ms: u64,
    /// When its time was last full or saved by a checkpoint.
    refreshed_ms: u64,
    /// Set until this leader renews a lease of its predecessor: the wait for its next checkpoint, which doubles each time.
    early_checkpoint_ms: Option<u32>,
    /// What was proposed, and is not applied yet.
    pending: Option<PendingProposal>,
    /// It has a checkpoint, or may have one.
    checkpointed: bool,
    /// When it ends by the wall clock, whoever is the leader.
    deadline: Option<Timestamp>,
}

/// What can be proposed for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PendingProposal {
    End,
    Checkpoint,
}

impl TrackedLease {
    /// The time from its last renewal or checkpoint to its next checkpoint. `None` if it ends before that.
    fn checkpoint_wait_ms(&self, every_ms: u64) -> Option<u64> {
        let wait_ms = self.early_checkpoint_ms.map_or(every_ms, |early| every_ms.min(early.into()));
        (expiry_ms(0, self.ttl) > wait_ms && self.deadline.is_none()).then_some(wait_ms)
    }

    fn is_revoke_pending(&self) -> bool {
        self.pending == Some(PendingProposal::End)
    }
}

impl Lessor {
    /// Starts without leadership. Longer leases are checkpointed at the given interval, if there is one.
    pub fn new(checkpoint_every_ms: Option<u64>) -> Self {
        Self { checkpoint_every_ms: checkpoint_every_ms.map(|ms| ms.max(1)), ..Self::default() }
    }

    /// Advances the time. Must be called a few times per second, with the term in which this member is the confirmed
    /// leader and has applied everything from before it. `is_lagging` means that entries are applied late, so that
    /// renewals are waiting. `list` returns the current leases, and is called when the leadership starts.
    pub fn tick(
        &mut self,
        now_ms: u64,
        leader_term: Option<Term>,
        is_lagging: bool,
        list: impl FnOnce() -> Vec<(LeaseId, LeaseInfo)>,
    ) {
        let elapsed_ms = now_ms.saturating_sub(self.last_tick_ms);
        if elapsed_ms > STALL_MS || self.is_lagging {
            self.stalled_ms += elapsed_ms;
        }
        (self.last_tick_ms, self.is_lagging) = (now_ms, is_lagging);
        if leader_term != self.term {
            (self.term, self.stalled_ms) = (leader_term, 0);
            self.clear();
            if leader_term.is_some() {
                self.started_term = leader_term;
                // A renewal may have been acknowledged since the caller read the clock.
                let now_ms = now_ms.max(self.last_renewal_ms);
                let (min_ms, max_ms) = FIRST_CHECKPOINT_MS;
                for (id, info) in list() {
                    let wait_ms = (expiry_ms(0, info.remaining_ttl()) / 2).clamp(min_ms, max_ms);
                    self.track_lease(id, &info, now_ms, u32::try_from(wait_ms).ok());
                }
            }
        } else if self.stalled_ms > 0 && !is_lagging {
            self.extend_leases_after_stall(now_ms);
        }
    }

    /// Sets the current time of both clocks. Must be called before a lease with a deadline is added. If the wall clock was
    /// set, or the machine was suspended, the deadlines move.
    pub fn set_wall_clock(&mut self, now_ms: u64, wall: Timestamp) {
        self.wall_at_zero_ms = (wall.0 / NS_PER_MS).saturating_sub_unsigned(now_ms);
        let wall_at_zero_ms = self.wall_at_zero_ms;
        if wall_at_zero_ms.abs_diff(self.settled_at_zero_ms) < CLOCK_STEP_MS {
            return;
        }
        self.settled_at_zero_ms = wall_at_zero_ms;
        for (id, entry) in &mut self.leases {
            if let Some(deadline) = entry.deadline {
                let before = entry.ends_ms;
                entry.ends_ms = deadline_to_monotonic_ms(deadline, wall_at_zero_ms, now_ms);
                // If it ends later, it is queued again when it is checked.
                if entry.ends_ms < before {
                    self.expiries.push(Reverse((entry.ends_ms, *id, entry.born)));
                }
            }
        }
    }

    /// Leases that were granted up to this entry run out, and count as missing for whoever tries to renew them.
    pub fn set_renewal_cutoff(&mut self, cutoff: Option<Index>) {
        self.renewal_cutoff = cutoff;
    }

    /// The term in which this member is the leader.
    pub fn term(&self) -> Option<Term> {
        self.term
    }

    /// Adds a lease that was granted.
    pub fn on_lease_granted(&mut self, id: LeaseId, info: &LeaseInfo, now_ms: u64) {
        if self.term.is_some() && self.leases.get(&id).is_none_or(|entry| entry.born < info.born) {
            self.track_lease(id, info, now_ms, None);
        }
    }

    /// Removes a lease that has ended.
    pub fn on_lease_revoked(&mut self, lease: LeaseRef) {
        if self.leases.get(&lease.id).is_some_and(|entry| entry.born == lease.born) {
            self.leases.remove(&lease.id);
        }
    }

    /// Records that a checkpoint was applied.
    pub fn on_checkpoint_applied(&mut self, checkpoint: &Checkpoint) {
        if let Some(entry) = self.tracked_lease_mut(checkpoint.lease) {
            entry.checkpointed = checkpoint.remaining > 0;
            if entry.checkpointed && entry.pending == Some(PendingProposal::Checkpoint) {
                entry.pending = None;
            }
            entry.deadline = entry.deadline.filter(|_| entry.checkpointed);
        }
    }

    /// A query has arrived, behind which renewals may be queued. No lease that expires later is ended before the result is dropped.
    pub fn register_query(&self) -> Arc<()> {
        Arc::clone(&self.queries)
    }

    /// A renewal has arrived, and waits for the confirmation of this leader. The lease does not expire meanwhile.
    pub fn renewal_arrived(&mut self, id: LeaseId, now_ms: u64) {
        self.last_renewal_ms = now_ms;
        if let Some(entry) = self.renewable_lease_mut(id).filter(|entry| !entry.is_revoke_pending()) {
            entry.ends_ms = entry.ends_ms.max(expiry_ms(now_ms, entry.ttl));
        }
    }

    /// Renews a lease as the leader of `term`, which was confirmed after [`Self::renewal_arrived`]. The `unapplied` changes must
    /// be read after that confirmation, and while the caller has this lessor.
    pub fn renew_confirmed(
        &mut self,
        term: Term,
        id: LeaseId,
        unapplied: UnappliedChanges,
        leases: &Leases,
        now_ms: u64,
    ) -> RenewalResult {
        let is_started = self.term == Some(term);
        if !is_started && self.started_term >= Some(term) {
            // It is no longer the leader of that term.
            return RenewalResult::Pending;
        }
        // A new leader that is still applying the entries of its predecessors tracks no lease yet.
        let stored = if is_started { None } else { leases.get(id) };
        let tracked = self.leases.get(&id).filter(|_| is_started);
        let born = tracked.map(|entry| entry.born).or(stored.map(|info| info.born));
        let Some(born) = born.filter(|born| Some(*born) > self.renewal_cutoff) else {
            return if unapplied.grant.is_some() { RenewalResult::Pending } else { RenewalResult::Missing };
        };
        let is_reset = is_started && unapplied.committed_reset == Some(born);
        if unapplied.has_end || unapplied.has_checkpoint && !is_reset {
            return RenewalResult::Pending;
        }
        match stored {
            // It will start with the full TTL, later than now.
            Some(LeaseInfo { ttl, remaining: 0, deadline: None, .. }) => RenewalResult::Renewed(ttl),
            Some(_) => RenewalResult::Checkpointed(LeaseRef { id, born }),
            None => self.renew_tracked(id, is_reset, now_ms),
        }
    }

    /// Renews a lease for its whole TTL, if no unapplied entry concerns it.
    pub fn renew(&mut self, id: LeaseId, now_ms: u64) -> RenewalResult {
        self.renew_tracked(id, false, now_ms)
    }

    /// `is_reset` means that a committed entry removes its checkpoint, so that no later leader sees it.
    fn renew_tracked(&mut self, id: LeaseId, is_reset: bool, now_ms: u64) -> RenewalResult {
        let Some(entry) = self.renewable_lease_mut(id) else { return RenewalResult::Missing };
        if entry.pending.is_some() || is_reset && entry.deadline.is_some() {
            return RenewalResult::Pending;
        }
        if entry.checkpointed && !is_reset || entry.deadline.is_some() {
            return RenewalResult::Checkpointed(LeaseRef { id, born: entry.born });
        }
        entry.ends_ms = expiry_ms(now_ms, entry.ttl);
        (entry.refreshed_ms, entry.early_checkpoint_ms) = (now_ms, None);
        RenewalResult::Renewed(entry.ttl)
    }

    /// The remaining time of a lease, in ms.
    pub fn remaining_ms(&self, id: LeaseId, now_ms: u64) -> Option<u64> {
        self.leases.get(&id).map(|entry| entry.ends_ms.saturating_sub(now_ms))
    }

    /// Takes a batch of expired leases. `keys` returns the number of keys that are attached to a lease.
    pub fn take_expired(
        &mut self,
        now_ms: u64,
        limit: ExpiryBatchLimit,
        mut keys: impl FnMut(LeaseId) -> usize,
    ) -> Vec<LeaseRef> {
        let mut due = Vec::new();
        let mut keys_left = limit.keys_max;
        while !self.is_lagging
            && due.len() < limit.leases_max
            && let Some(Reverse((at, id, born))) = self.expiries.peek().copied()
            && at <= now_ms
        {
            let lease = LeaseRef { id, born };
            let Some(entry) = self.tracked_lease_mut(lease).filter(|entry| !entry.is_revoke_pending()) else {
                self.expiries.pop();
                continue;
            };
            if entry.ends_ms > now_ms {
                let ends_ms = entry.ends_ms;
                self.expiries.pop();
                self.expiries.push(Reverse((ends_ms, id, born)));
                continue;
            }
            let keys = keys(id);
            if keys > keys_left && !due.is_empty() {
                break;
            }
            keys_left = keys_left.saturating_sub(keys);
            entry.pending = Some(PendingProposal::End);
            self.expiries.pop();
            due.push(lease);
        }
        due
    }

    /// Requeues leases that were taken, and certainly not ended or checkpointed.
    pub fn requeue(&mut self, leases: &[LeaseRef]) {
        for lease in leases {
            let Some(entry) = self.tracked_lease_mut(*lease) else { continue };
            if entry.pending.take() == Some(PendingProposal::End) {
                let at = entry.ends_ms;
                self.expiries.push(Reverse((at, lease.id, lease.born)));
            }
        }
    }

    /// Takes the leases that need a checkpoint.
    pub fn take_due_checkpoints(&mut self, now_ms: u64, count_max: usize) -> Vec<Checkpoint> {
        let Some(every_ms) = self.checkpoint_every_ms else { return Vec::new() };
        let mut checkpoints = Vec::new();
        while checkpoints.len() < count_max
            && let Some(Reverse((at, id, born))) = self.checkpoints.peek().copied()
            && at <= now_ms
        {
            self.checkpoints.pop();
            let lease = LeaseRef { id, born };
            let Some(entry) = self.tracked_lease_mut(lease).filter(|entry| !entry.is_revoke_pending()) else {
                continue;
            };
            let Some(wait_ms) = entry.checkpoint_wait_ms(every_ms) else { continue };
            if entry.refreshed_ms + wait_ms <= now_ms && entry.ends_ms > now_ms {
                let remaining = i64::try_from((entry.ends_ms - now_ms).div_ceil(1000)).unwrap_or(i64::MAX);
                // From now on, a renewal has to reset the checkpoint, whether or not it reaches the log.
                (entry.refreshed_ms, entry.checkpointed) = (now_ms, true);
                entry.pending = Some(PendingProposal::Checkpoint);
                entry.early_checkpoint_ms = entry.early_checkpoint_ms.map(|ms| ms.saturating_mul(2));
                checkpoints.push(Checkpoint { lease, remaining });
            }
            let Some(wait_ms) = entry.checkpoint_wait_ms(every_ms) else { continue };
            // An expired lease needs no checkpoint. It stays in the queue, because a renewal may still arrive before its end.
            let again = wait_ms + if entry.ends_ms > now_ms { entry.refreshed_ms } else { now_ms };
            debug_assert!(again > now_ms, "lease {id} would be due for a checkpoint for ever");
            self.checkpoints.push(Reverse((again, id, born)));
        }
        checkpoints
    }

    fn track_lease(&mut self, id: LeaseId, info: &LeaseInfo, now_ms: u64, early_checkpoint_ms: Option<u32>) {
        let LeaseInfo { ttl, remaining, born, deadline } = *info;
        let ends_ms = match deadline {
            Some(deadline) => deadline_to_monotonic_ms(deadline, self.wall_at_zero_ms, now_ms),
            None => expiry_ms(now_ms, info.remaining_ttl()),
        };
        let checkpointed = remaining > 0;
        let entry = TrackedLease {
            born,
            ttl,
            ends_ms,
            refreshed_ms: now_ms,
            early_checkpoint_ms,
            pending: None,
            checkpointed,
            deadline,
        };
        self.leases.insert(id, entry);
        prune_revoked(&mut self.expiries, &self.leases);
        prune_revoked(&mut self.checkpoints, &self.leases);
        self.expiries.push(Reverse((ends_ms, id, born)));
        if let Some(wait_ms) =
            self.checkpoint_every_ms.and_then(|every_ms| entry.checkpoint_wait_ms(every_ms))
        {
            self.checkpoints.push(Reverse((now_ms + wait_ms, id, born)));
        }
    }

    /// Extends every lease without a deadline by the length of the stall, up to its full TTL.
    fn extend_leases_after_stall(&mut self, now_ms: u64) {
        let stalled_ms = std::mem::take(&mut self.stalled_ms);
        for entry in self.leases.values_mut().filter(|entry| entry.deadline.is_none()) {
            let extended_ms = entry.ends_ms.saturating_add(stalled_ms).min(expiry_ms(now_ms, entry.ttl));
            // It may have been renewed since the caller read the clock.
            entry.ends_ms = entry.ends_ms.max(extended_ms);
        }
    }

    fn renewable_lease_mut(&mut self, id: LeaseId) -> Option<&mut TrackedLease> {
        self.leases.get_mut(&id).filter(|entry| Some(entry.born) > self.renewal_cutoff)
    }

    fn tracked_lease_mut(&mut self, lease: LeaseRef) -> Option<&mut TrackedLease> {
        self.leases.get_mut(&lease.id).filter(|entry| entry.born == lease.born)
    }

    fn clear(&mut self) {
        self.leases.clear();
        self.expiries.clear();
        self.checkpoints.clear();
    }
}

/// Removes leases that were revoked, if they are the greater part. Otherwise they would stay until they would have ended.
fn prune_revoked(queue: &mut ExpiryQueue, leases: &HashMap<LeaseId, TrackedLease>) {
    const REVOKED_MIN: usize = 1024;
    if queue.len() > 2 * leases.len() + REVOKED_MIN {
        queue.retain(|Reverse((_, id, born))| leases.get(id).is_some_and(|entry| entry.born == *born));
    }
}

/// A deadline by the monotonic clock, rounded up, so that no lease ends too early.
fn deadline_to_monotonic_ms(deadline: Timestamp, wall_at_zero_ms: i64, now_ms: u64) -> u64 {
    let at_ms = (deadline.0 / NS_PER_MS).saturating_add(1).saturating_sub(wall_at_zero_ms);
    u64::try_from(at_ms).unwrap_or(0).max(now_ms)
}

fn expiry_ms(now_ms: u64, seconds: i64) -> u64 {
    now_ms.saturating_add(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000))
}
