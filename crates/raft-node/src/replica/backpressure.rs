//! Decides whether a member accepts entries. Those that a follower rejects are treated as lost: the leader sends them
//! again, and the other members continue without this one. Those that a leader does not accept yet stay in its queue.

use std::collections::VecDeque;

use memory::{MemoryLimit, MemoryPlan};
use raft::eraftpb::Entry;

/// What an entry takes in the WAL beside its content, at most.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Batches of entries that wait for something, in the order of their numbers.
#[derive(Default)]
struct PendingBatches {
    // The number of each batch, and its size in bytes.
    batches: VecDeque<(u64, usize)>,
    bytes: usize,
}

impl PendingBatches {
    fn push(&mut self, number: u64, entries: &[Entry]) {
        let bytes = entries.iter().map(|entry| entry.data.len() + entry.context.len()).sum();
        self.batches.push_back((number, bytes));
        self.bytes += bytes;
    }

    fn remove_up_to(&mut self, done: u64) {
        while let Some((_, bytes)) = self.batches.pop_front_if(|(number, _)| *number <= done) {
            self.bytes -= bytes;
        }
    }
}

/// Tracks entries that are not durable or not applied yet, and whether the disk is full.
#[derive(Default)]
pub(crate) struct Backpressure {
    // Committed entries that are not known to be applied, by the last index of each batch.
    unapplied: PendingBatches,
    // Entries that are not durable, by the number of their append.
    unpersisted: PendingBatches,
    // Whether the disk is too full for more entries.
    disk_full: bool,
    // Bytes of entries that are accepted although it is.
    allowance: usize,
    pub(crate) memory_limit: MemoryLimit,
    pub(crate) plan: MemoryPlan,
}

impl Backpressure {
    /// Records entries that were delivered as committed.
    pub(crate) fn record_committed(&mut self, entries: &[Entry]) {
        if let Some(last) = entries.last() {
            self.unapplied.push(last.index, entries);
        }
    }

    /// Everything up to `applied` has been applied.
    pub(crate) fn record_applied(&mut self, applied: u64) {
        self.unapplied.remove_up_to(applied);
    }

    /// Records entries that were passed to the WAL in the append with this number.
    pub(crate) fn record_appended(&mut self, number: u64, entries: &[Entry]) {
        if !entries.is_empty() {
            self.unpersisted.push(number, entries);
        }
    }

    /// All appends up to this number are durable.
    pub(crate) fn record_persisted(&mut self, number: u64) {
        self.unpersisted.remove_up_to(number);
    }

    /// Sets whether the disk is too full for more entries.
    pub(crate) fn set_disk_full(&mut self, full: bool) {
        self.disk_full = full;
        self.allowance = 0;
    }

    /// Sets how many bytes of entries are accepted on a full disk. `bytes` does not account for entries that are not
    /// written yet, so it raises the allowance only if the log `is_written`.
    pub(crate) fn set_full_disk_allowance(&mut self, bytes: usize, is_written: bool) {
        self.allowance = if is_written { bytes } else { bytes.min(self.allowance) };
    }

    /// Whether all entries that were delivered have been applied.
    pub(crate) fn is_all_applied(&self) -> bool {
        self.unapplied.batches.is_empty()
    }

    /// Whether a message with these entries from the leader is accepted. On a full disk, they use up the allowance.
    pub(crate) fn admit_entries(&mut self, entries: &[Entry]) -> bool {
        // The leader's window does not limit what waits for the disk, because each response to a heartbeat opens it again.
        if self.is_apply_lagging() || self.unpersisted.bytes > self.plan.unpersisted_entries {
            return false;
        }
        if self.disk_full {
            let bytes =
                entries.iter().map(|entry| entry.data.len() + entry.context.len() + ENTRY_OVERHEAD_BYTES);
            let Some(left) = self.allowance.checked_sub(bytes.sum::<usize>().max(1)) else { return false };
            self.allowance = left;
        }
        true
    }

    /// Whether too much is committed and not applied.
    pub(crate) fn is_apply_lagging(&self) -> bool {
        self.unapplied.bytes > self.plan.unapplied_entries
    }

    /// Whether this member should not be the leader if another one can.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_full
    }
}
