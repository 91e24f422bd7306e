//! Decides whether a member accepts entries. Those that a follower rejects are treated as lost: the leader sends them
//! again, and the other members continue without this one. Those that a leader does not accept yet stay in its queue.

use std::collections::VecDeque;

use raft::eraftpb::Entry;

/// A member accepts no more entries while this many bytes of committed entries are not applied, so that its memory
/// use is bounded even if the other members are faster.
const UNAPPLIED_BYTES_MAX: usize = 64 << 20;
/// What an entry takes in the WAL beside its content, at most.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Tracks committed entries that are not applied yet, and whether the disk is full.
#[derive(Default)]
pub(crate) struct Backpressure {
    // Committed entries that are not known to be applied: the last index of each batch, and its size in bytes.
    unapplied: VecDeque<(u64, usize)>,
    unapplied_bytes: usize,
    // Whether the disk is too full for more entries.
    disk_full: bool,
    // Bytes of entries that are accepted although it is.
    allowance: usize,
}

impl Backpressure {
    /// Records entries that were delivered as committed.
    pub(crate) fn record_committed(&mut self, entries: &[Entry]) {
        if let Some(last) = entries.last() {
            let bytes = entries.iter().map(|entry| entry.data.len() + entry.context.len()).sum();
            self.unapplied.push_back((last.index, bytes));
            self.unapplied_bytes += bytes;
        }
    }

    /// Everything up to `applied` has been applied.
    pub(crate) fn record_applied(&mut self, applied: u64) {
        while let Some((_, bytes)) = self.unapplied.pop_front_if(|(last, _)| *last <= applied) {
            self.unapplied_bytes -= bytes;
        }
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
        self.unapplied.is_empty()
    }

    /// Whether a message with these entries from the leader is accepted. On a full disk, they use up the allowance.
    pub(crate) fn admit_entries(&mut self, entries: &[Entry]) -> bool {
        if self.is_apply_lagging() {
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
        self.unapplied_bytes > UNAPPLIED_BYTES_MAX
    }

    /// Whether this member should not be the leader if another one can.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_full
    }
}
