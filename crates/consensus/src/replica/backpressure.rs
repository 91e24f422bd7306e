//! Decides whether a member accepts entries. Those that a follower rejects are treated as lost: the leader sends them
//! again, and the other members continue without this one. Those that a leader does not accept yet stay in its queue.

use std::collections::VecDeque;

use raft::eraftpb::Entry;
use stdx::MemoryLimit;

/// A member accepts no more entries while this many bytes of committed entries are not applied, so that its memory
/// use is bounded even if the other members are faster.
const UNAPPLIED_BYTES_MAX: usize = 64 << 20;
/// A follower accepts no more entries while this many bytes wait for its disk. The leader's window does not limit them,
/// because each response to a heartbeat opens it for another message.
const UNPERSISTED_BYTES_MAX: usize = 24 << 20;
/// With little memory, both still hold what a leader has not committed, so that a follower that keeps up rejects nothing.
const PENDING_BYTES_MIN: usize = 4 << 20;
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

    fn exceeds(&self, default_bytes: usize, limit: MemoryLimit) -> bool {
        self.bytes > PENDING_BYTES_MIN && self.bytes > limit.scale(default_bytes)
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
        if self.is_apply_lagging() || self.unpersisted.exceeds(UNPERSISTED_BYTES_MAX, self.memory_limit) {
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
        self.unapplied.exceeds(UNAPPLIED_BYTES_MAX, self.memory_limit)
    }

    /// Whether this member should not be the leader if another one can.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_full
    }
}
