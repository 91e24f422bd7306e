//! The keys that were deleted since a revision. The latest deletions are kept in memory, and earlier ones are read from the rows.
//!
//! INVARIANT: the log has every deletion after [`DeletionLog::complete_after`], in the order of their revisions.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use backend::{Direction, Family, ReadSnapshot, Span};
use types::{KeyRange, Revision};

use crate::ReadError;
use crate::index::{put_entry, take_entry};
use crate::row::{ChangeKind, ChangePosition, EventRecord, KeyMeta};

/// The log grows and shrinks in blocks of this size, unless a key is longer.
const BLOCK_BYTES: usize = 4 << 10;
/// What an entry takes besides its key, at most.
const ENTRY_BYTES_MAX: usize = 32;
/// The log may use this fraction of the store's memory,
const LOG_DIVISOR: usize = 32;
/// and a read of stored deletions this one.
const READ_DIVISOR: usize = 8;
/// Neither uses more than this.
const BYTES_MAX: usize = 16 << 20;
/// The memory of a key that is held during a read, besides its bytes.
const HELD_KEY_BYTES: usize = 64;

/// The latest deletions, each with the revision at which the key had been created.
pub(crate) struct DeletionLog {
    blocks: VecDeque<Block>,
    bytes: usize,
    /// The number of all deletions that it has ever had.
    pushed: u64,
    complete_after: Revision,
}

#[derive(Clone)]
struct Block {
    /// In the encoding of the index. Readers share it, so that they need not hold the lock while they read.
    entries: Arc<Vec<u8>>,
    /// What it counts in [`DeletionLog::bytes`].
    capacity: usize,
    pushed_before: u64,
    last: Revision,
}

/// The deletions after a revision, as they were when they were taken from the log.
pub(super) struct RecentDeletions {
    blocks: Vec<Block>,
    after: Revision,
}

impl DeletionLog {
    /// An empty log for a keyspace that is at `revision`.
    pub(crate) fn new(revision: Revision) -> Self {
        Self { blocks: VecDeque::new(), bytes: 0, pushed: 0, complete_after: revision }
    }

    pub(super) fn complete_after(&self) -> Revision {
        self.complete_after
    }

    /// Adds the deletion of a key that was created at the revision `create`.
    pub(crate) fn push(&mut self, key: &[u8], create: u64, deleted: Revision) {
        let needed = key.len() + ENTRY_BYTES_MAX;
        if self.blocks.back().is_none_or(|block| block.entries.len() + needed > block.capacity) {
            let capacity = needed.max(BLOCK_BYTES);
            self.blocks.push_back(Block {
                entries: Arc::default(),
                capacity,
                pushed_before: self.pushed,
                last: deleted,
            });
            self.bytes += capacity;
        }
        let Some(block) = self.blocks.back_mut() else { return };
        let entries = Arc::make_mut(&mut block.entries);
        entries.reserve_exact(block.capacity - entries.len());
        let meta = KeyMeta { modified: ChangePosition::new(deleted.0, 0), create, ..KeyMeta::default() };
        put_entry(key, &meta, entries);
        block.last = deleted;
        self.pushed += 1;
    }

    /// Drops the deletions that no read can need after a compaction, and the oldest ones beyond the log's share of `store_bytes`.
    pub(crate) fn trim(&mut self, compacted: Revision, store_bytes: usize) {
        let bytes_max = BYTES_MAX.min(store_bytes / LOG_DIVISOR);
        while let Some(block) =
            self.blocks.pop_front_if(|block| block.last <= compacted || self.bytes > bytes_max)
        {
            self.bytes -= block.capacity;
            self.complete_after = block.last;
        }
    }

    /// About how many deletions after `after` it has.
    pub(super) fn count_since(&self, after: Revision) -> u64 {
        let first = self.blocks.partition_point(|block| block.last <= after);
        self.blocks.get(first).map_or(0, |block| self.pushed - block.pushed_before)
    }

    /// `None` if the log no longer has all deletions after `after`.
    pub(super) fn since(&self, after: Revision) -> Option<RecentDeletions> {
        let first = self.blocks.partition_point(|block| block.last <= after);
        (self.complete_after <= after)
            .then(|| RecentDeletions { blocks: self.blocks.range(first..).cloned().collect(), after })
    }
}

impl RecentDeletions {
    /// Visits the deleted keys in `range` that existed at the revision `at`.
    pub(super) fn for_each_key(&self, range: &KeyRange, at: Revision, visit: &mut dyn FnMut(&[u8])) {
        for block in &self.blocks {
            let mut entries = block.entries.as_slice();
            while !entries.is_empty()
                && let Some((key, meta)) = take_entry(&mut entries)
            {
                if meta.modified.revision() > self.after && meta.create <= at.0 && range.contains(key) {
                    visit(key);
                }
            }
        }
    }
}

/// Visits the keys in `range` that existed at `at`, and were deleted up to `until`. It reads all changes in between, also
/// those of other keys. Returns false if they are more than `changes_max`, or need too much memory.
pub(super) fn for_each_stored_key(
    snapshot: &ReadSnapshot<'_>,
    range: &KeyRange,
    (at, until): (Revision, Revision),
    changes_max: u64,
    visit: &mut dyn FnMut(&[u8]),
) -> Result<bool, ReadError> {
    let after = |revision: Revision| Some(ChangePosition::new(revision.next().0, 0).to_row_key().to_vec());
    let span = Span { lower: after(at), upper: after(until) };
    let mut cursor = snapshot.scan(Family::Revisions, &span, Direction::Forward);
    let (mut changes, mut bytes, bytes_max) = (0, 0, BYTES_MAX.min(snapshot.memory_bytes() / READ_DIVISOR));
    let mut created_later = HashSet::<Box<[u8]>>::new();
    while let Some((row_key, record)) = cursor.row() {
        if changes == changes_max || bytes > bytes_max {
            return Ok(false);
        }
        changes += 1;
        let (_, EventRecord { kind, key, .. }) = EventRecord::decode(row_key, record)?;
        if kind != ChangeKind::Updated && range.contains(key) {
            if kind == ChangeKind::Created {
                created_later.insert(key.into());
                bytes += HELD_KEY_BYTES + key.len();
            } else if created_later.remove(key) {
                bytes -= HELD_KEY_BYTES + key.len();
            } else {
                visit(key);
                bytes += HELD_KEY_BYTES + key.len();
            }
        }
        cursor.step();
    }
    cursor.finish()?;
    Ok(true)
}
