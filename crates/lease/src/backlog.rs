//! What the entries that are in a member's log, but not applied yet, may do to leases.
//!
//! Applying can lag by many seconds. With this list, the leader answers a renewal at once unless those entries concern its lease.
//!
//! INVARIANT: every change in an entry after `complete_after` is listed until it is applied, or replaced by another leader.

use std::collections::{BTreeSet, VecDeque};

use types::{Index, LeaseChange, LeaseId};

/// The changes of leases in unapplied entries. Its size is limited by that of those entries.
#[derive(Debug, Default)]
pub struct Backlog {
    /// Earlier entries were in the log when this process started. `None` until an entry is appended.
    complete_after: Option<Index>,
    in_log_order: VecDeque<(Index, LeaseId, LeaseChange)>,
    /// The same changes. Within an entry they are not in log order, so a reset counts only if its entry has no checkpoint.
    by_lease: BTreeSet<(LeaseId, Index, LeaseChange)>,
}

/// What the unapplied entries may do to one lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnappliedChanges {
    /// The first entry that grants it.
    pub(crate) grant: Option<Index>,
    pub(crate) has_end: bool,
    /// Whether an entry records or removes a checkpoint.
    pub(crate) has_checkpoint: bool,
    /// When the lease was granted whose checkpoint a committed entry removes, if no other checkpoint follows.
    pub(crate) committed_reset: Option<Index>,
}

impl UnappliedChanges {
    /// Whether the entries decide if the lease exists.
    pub fn may_grant_or_end(&self) -> bool {
        self.grant.is_some() || self.has_end
    }

    /// The entry that grants the lease, if no entry ends or shortens it. If that grant succeeds, the lease still has its
    /// full TTL before it.
    pub fn sole_grant(&self) -> Option<Index> {
        self.grant.filter(|_| !self.has_end && !self.has_checkpoint)
    }
}

impl Backlog {
    /// Records an entry that is added to the log. It replaces those from its index on. The entries up to `applied` are forgotten.
    pub fn on_appended(&mut self, index: Index, changes: Vec<(LeaseId, LeaseChange)>, applied: Index) {
        let before = Index(index.0.saturating_sub(1));
        self.complete_after = Some(self.complete_after.map_or(before, |known| known.min(before)));
        while let Some((at, id, change)) = (self.in_log_order.pop_front_if(|(at, ..)| *at <= applied))
            .or_else(|| self.in_log_order.pop_back_if(|(at, ..)| *at >= index))
        {
            self.by_lease.remove(&(id, at, change));
        }
        for (id, change) in changes {
            self.in_log_order.push_back((index, id, change));
            self.by_lease.insert((id, index, change));
        }
    }

    /// What the entries after `applied` may do to each of the leases. `None` if some of those entries are not known.
    pub fn changes(
        &self,
        ids: &[LeaseId],
        applied: Index,
        committed: Index,
    ) -> Option<Vec<UnappliedChanges>> {
        let changes_of = |id: &LeaseId| self.changes_of(*id, applied, committed);
        (self.complete_after? <= applied).then(|| ids.iter().map(changes_of).collect())
    }

    fn changes_of(&self, id: LeaseId, applied: Index, committed: Index) -> UnappliedChanges {
        let (mut changes, mut last_checkpoint) = (UnappliedChanges::default(), None);
        let unapplied = self.by_lease.range((id, Index(applied.0 + 1), LeaseChange::Grant)..);
        for &(_, index, change) in unapplied.take_while(|(lease, ..)| *lease == id) {
            match change {
                LeaseChange::Grant => changes.grant = changes.grant.or(Some(index)),
                LeaseChange::End => changes.has_end = true,
                LeaseChange::Checkpoint => {
                    (changes.has_checkpoint, changes.committed_reset) = (true, None);
                    last_checkpoint = Some(index);
                }
                LeaseChange::Reset(born) => {
                    changes.has_checkpoint = true;
                    if index <= committed && last_checkpoint < Some(index) {
                        changes.committed_reset = Some(born);
                    }
                }
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests;
