//! Counts and visits a range at a revision that the index has left behind.
//!
//! The keys that existed then are the live ones that were created up to that revision, and those that were deleted since.
//! Both are known without the rows, which are read only for the versions that have been replaced. If the deletions are many, also
//! those outside the range, the rows of the range are scanned first, for as long as that is the smaller effort.
//!
//! INVARIANT: each chunk of the index is read under one lock with the deletions since the chunk before. So a key that is
//! deleted during a read is seen exactly once, as a live key or as a deleted one.

use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::ControlFlow;

use backend::Direction;
use bytes::Bytes;
use types::{KeyRange, Revision};

use crate::ReadError;
use crate::history::{self, VersionFinder};
use crate::index::Index;
use crate::read::deletions;
use crate::read::range_query::{BytesArena, KeyVisitor};
use crate::read::view::{CHUNK_KEYS_MAX, KeyspaceView};

/// The first chunk of a visit, whose keys are copied. Each further one is twice as large.
const CHUNK_KEYS_MIN: usize = 32;
/// The number of leaves that a count examines while it holds the lock.
const CHUNK_LEAVES_MAX: usize = 64;
/// Up to this number of stored changes, they are always read.
const CHANGES_MIN: u64 = 1024;
/// Visiting a key in the rows costs about as much as reading this many changes.
const CHANGES_PER_KEY: u64 = 4;
/// The same backward, which needs two seeks for each key.
const CHANGES_PER_KEY_BACKWARD: u64 = 32;
/// Reading a change costs about as much as this many deletions in the log.
const LOGGED_PER_CHANGE: u64 = 12;

/// The state of a view at the revision `at`.
pub(super) struct OldRevision<'a> {
    view: &'a KeyspaceView<'a>,
    at: Revision,
    /// Where the last ascending visit has stopped, for the next page.
    paused: Cell<Option<(Bytes, DeletedKeys)>>,
}

/// The keys of a range that existed at the revision, were deleted up to `until`, and have not been visited yet.
struct DeletedKeys {
    range: KeyRange,
    until: Revision,
    /// Unlike sorting, a heap costs little if only the first keys are wanted.
    keys: BinaryHeap<NextKey>,
}

/// The key that comes first in its direction is the greatest.
#[derive(PartialEq, Eq)]
struct NextKey(Bytes, Direction);

impl Ord for NextKey {
    fn cmp(&self, other: &Self) -> Ordering {
        visit_order(self.1, &other.0, &self.0)
    }
}

impl PartialOrd for NextKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

fn visit_order(direction: Direction, one: &[u8], other: &[u8]) -> Ordering {
    if direction == Direction::Forward { one.cmp(other) } else { other.cmp(one) }
}

impl<'a> OldRevision<'a> {
    pub(super) fn new(view: &'a KeyspaceView<'a>, at: Revision) -> Self {
        Self { view, at, paused: Cell::new(None) }
    }

    /// The number of keys in a range.
    pub(super) fn count(&self, range: &KeyRange) -> Result<u64, ReadError> {
        if range.as_single().is_none() {
            let (effort, scan_effort) = (self.deletion_effort().1, self.scan_effort(range));
            if effort > scan_effort
                && let Some(count) = self.count_rows(range, effort / CHANGES_PER_KEY)?
            {
                return Ok(count);
            }
            let mut deleted = 0;
            if let Some(until) =
                self.for_each_deletion(range, scan_effort.max(2 * effort), &mut |_| deleted += 1)?
                && let Some(count) = self.count_in_memory(range.clone(), until)
            {
                return Ok(deleted + count);
            }
        }
        Ok(self.count_rows(range, u64::MAX)?.unwrap_or_default())
    }

    /// Visits the keys of a range that is not a single key.
    pub(super) fn visit(
        &self,
        mut rest: KeyRange,
        direction: Direction,
        visit: &mut KeyVisitor<'_>,
    ) -> Result<(), ReadError> {
        let (snapshot, is_forward) = (&self.view.snapshot, direction == Direction::Forward);
        let paused = self
            .paused
            .take()
            .filter(|(last, deleted)| is_forward && *last < rest.start && deleted.range.end == rest.end);
        let mut deleted = paused.map(|(_, deleted)| deleted);
        if deleted.is_none() {
            let (is_logged, effort) = self.deletion_effort();
            let mut changes_max = 2 * effort.max(CHANGES_MIN);
            let left = if is_forward && effort > CHANGES_MIN {
                history::scan_with_skip_limit(snapshot, &rest, self.at, effort / CHANGES_PER_KEY, visit)?
            } else if !is_forward && (effort > CHANGES_MIN || !is_logged) {
                let absent_max = effort.max(CHANGES_MIN) / CHANGES_PER_KEY_BACKWARD;
                changes_max = changes_max.max(self.scan_effort(&rest));
                history::scan_backward(snapshot, &rest, self.at, absent_max, visit)?
            } else {
                Some(rest)
            };
            let Some(left) = left else { return Ok(()) };
            rest = left;
            let (mut arena, mut keys) = (BytesArena::new(), Vec::new());
            let add = &mut |key: &[u8]| keys.push(NextKey(arena.store(key), direction));
            if let Some(until) = self.for_each_deletion(&rest, changes_max, add)? {
                deleted = Some(DeletedKeys { range: rest.clone(), until, keys: keys.into() });
            }
        }
        if let Some(deleted) = deleted {
            let left = self.visit_index(DeletedKeys { range: rest, ..deleted }, direction, visit)?;
            let Some(left) = left else { return Ok(()) };
            rest = left;
        }
        history::scan_at_revision(snapshot, &rest, self.at, direction, visit)
    }

    /// Whether the log has all deletions since the revision, and the least effort of finding them, in changes.
    fn deletion_effort(&self) -> (bool, u64) {
        let deletions = &self.view.mvcc.state.read().deletions;
        let unlogged = deletions.complete_after().0.saturating_sub(self.at.0);
        (unlogged == 0, unlogged + deletions.count_since(self.at) / LOGGED_PER_CHANGE)
    }

    /// The effort of scanning the rows of the live keys in a range, in changes.
    fn scan_effort(&self, range: &KeyRange) -> u64 {
        self.view.mvcc.count(range).saturating_mul(CHANGES_PER_KEY).max(CHANGES_MIN)
    }

    /// Visits the keys of a range that existed at the revision, and have been deleted. Returns the revision up to which that is
    /// complete, or `None` if it would have to read more than `changes_max` stored changes.
    fn for_each_deletion(
        &self,
        range: &KeyRange,
        changes_max: u64,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<Option<Revision>, ReadError> {
        let state = self.view.mvcc.state.read();
        let stored = (self.at, state.deletions.complete_after().clamp(self.at, self.view.revision));
        let (Some(logged), until) = (state.deletions.since(stored.1), state.revision) else {
            return Ok(None);
        };
        drop(state);
        if stored.0 < stored.1
            && !deletions::for_each_stored_key(&self.view.snapshot, range, stored, changes_max, visit)?
        {
            return Ok(None);
        }
        logged.for_each_key(range, self.at, visit);
        Ok(Some(until))
    }

    /// Reads from the index, and passes the keys of `rest` that were deleted after `until` to `deleted`. Advances `until` to the
    /// revision of the index. `None` if those deletions are no longer in memory.
    fn read_chunk<T>(
        &self,
        rest: &KeyRange,
        until: &mut Revision,
        deleted: &mut dyn FnMut(&[u8]),
        read: impl FnOnce(&Index) -> T,
    ) -> Option<T> {
        let state = self.view.mvcc.state.read();
        let deletions = state.deletions.since(*until)?;
        let answer = read(&state.index);
        *until = state.revision;
        drop(state);
        deletions.for_each_key(rest, self.at, deleted);
        Some(answer)
    }

    /// Leaves out the keys that were deleted up to `until`.
    fn count_in_memory(&self, mut rest: KeyRange, mut until: Revision) -> Option<u64> {
        let mut count = 0;
        loop {
            let (live, next) = self.read_chunk(&rest, &mut until, &mut |_| count += 1, |index| {
                let (live, next) = index.count_created_by(&rest, self.at, CHUNK_LEAVES_MAX);
                (live, next.map(Bytes::copy_from_slice))
            })?;
            count += live;
            let Some(next) = next else { return Some(count) };
            rest.start = next;
        }
    }

    /// `None` if it has met more than `keys_max` keys that count, or that do not.
    fn count_rows(&self, range: &KeyRange, keys_max: u64) -> Result<Option<u64>, ReadError> {
        let mut count = 0;
        let rest =
            history::scan_with_skip_limit(&self.view.snapshot, range, self.at, keys_max, &mut |_, _, _| {
                count += 1;
                if count > keys_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        Ok((rest.is_none() && count <= keys_max).then_some(count))
    }

    /// Visits the live keys and the deleted ones in one order. Returns what is left for the rows.
    fn visit_index(
        &self,
        mut deleted: DeletedKeys,
        direction: Direction,
        visit: &mut KeyVisitor<'_>,
    ) -> Result<Option<KeyRange>, ReadError> {
        let mut versions = VersionFinder::new(&self.view.snapshot, &deleted.range, self.at, direction);
        let mut keys_max = CHUNK_KEYS_MIN;
        loop {
            let (mut arena, mut live, mut newly_deleted) = (BytesArena::new(), Vec::new(), Vec::new());
            let mut deleted_arena = BytesArena::new();
            let add = &mut |key: &[u8]| newly_deleted.push(NextKey(deleted_arena.store(key), direction));
            let chunk = self.read_chunk(&deleted.range, &mut deleted.until, add, |index| {
                index.visit_chunk(&deleted.range, direction, self.at, keys_max, &mut |key, meta| {
                    if meta.first_revision() <= self.at.0 {
                        live.push((arena.store(key), meta));
                    }
                    ControlFlow::Continue(())
                })
            });
            let Some(next) = chunk else { return Ok(Some(deleted.range)) };
            deleted.keys.extend(newly_deleted);
            let mut live = live.into_iter().peekable();
            loop {
                let first_deleted = deleted.keys.peek_mut().filter(|first| match live.peek() {
                    Some((key, _)) => visit_order(direction, &first.0, key).is_lt(),
                    None => next.as_ref().is_none_or(|next| !next.contains(&first.0)),
                });
                let (key, meta) = match first_deleted.map(PeekMut::pop) {
                    Some(NextKey(key, _)) => (key, None),
                    None => match live.next() {
                        Some((key, meta)) => (key, Some(meta)),
                        None => break,
                    },
                };
                let flow = match meta {
                    Some(meta) if meta.modified.revision() <= self.at => {
                        versions.skip_key();
                        visit(&key, meta, None)
                    }
                    // The caller has moved its start past this key.
                    None if key < deleted.range.start => continue,
                    _ => versions.visit_version(&key, visit)?,
                };
                if flow.is_break() {
                    self.paused.set((direction == Direction::Forward).then_some((key, deleted)));
                    return Ok(None);
                }
            }
            let Some(next) = next else { return Ok(None) };
            (deleted.range, keys_max) = (next, CHUNK_KEYS_MAX.min(2 * keys_max));
        }
    }
}
