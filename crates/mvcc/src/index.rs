//! The in-memory index of live keys: a counted B-tree.
//!
//! It finds the keys in a range and the positions of their newest rows without reading the history. It also counts keys
//! without visiting them, because every inner node knows the number of keys below each child. It also knows between which
//! revisions they were created, so a read at an old revision counts or skips whole subtrees. Old versions and deleted keys are
//! never in the index.
//!
//! INVARIANT: the count of a child is the number of entries below it.
//! INVARIANT: a separator is greater than every key to its left, and not greater than any key to its right.

mod leaf;
mod node;
mod summary;

#[cfg(test)]
mod tests;

use std::ops::ControlFlow;

use backend::Direction;
use types::{KeyRange, RangeEnd, Revision};

use crate::row::KeyMeta;
use leaf::Leaf;
pub(crate) use leaf::{put_entry, take_entry};
use node::{Node, Tally};

/// All live keys, with the metadata of their current versions.
pub(crate) struct Index {
    root: Node,
    count: u64,
    /// The sum of [`entry_bytes`] over all keys.
    entry_bytes: usize,
}

impl Index {
    pub(crate) fn new() -> Self {
        Self { root: Node::Leaf(Leaf::default()), count: 0, entry_bytes: 0 }
    }

    /// Joins indexes whose key ranges are consecutive.
    pub(crate) fn concat(parts: Vec<Self>) -> Self {
        let count = parts.iter().map(Self::len).sum();
        let entry_bytes = parts.iter().map(|part| part.entry_bytes).sum();
        let mut leaves = Vec::new();
        for part in parts {
            part.root.into_leaves(&mut leaves);
        }
        Self { root: Node::from_leaves(leaves), count, entry_bytes }
    }

    /// The number of keys.
    pub(crate) fn len(&self) -> u64 {
        self.count
    }

    /// An estimate of its memory, which is the same on all members. A leaf and the allocator each leave some of it unused.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.entry_bytes + self.entry_bytes / 6
    }

    /// The allocated bytes, without the overhead of the allocator.
    #[cfg(test)]
    pub(crate) fn allocated_bytes(&self) -> usize {
        self.root.memory_bytes()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<KeyMeta> {
        let leaf = self.root.find_leaf(key);
        leaf.find(key).ok().map(|at| leaf.entry(at).1)
    }

    /// Inserts or updates a key. Returns whether it is new.
    pub(crate) fn insert(&mut self, key: &[u8], meta: &KeyMeta) -> bool {
        let (new, split) = self.root.insert(key, meta, true);
        if let Some(split) = split {
            self.root.grow_root(split);
        }
        if new {
            self.count += 1;
            self.entry_bytes += entry_bytes(key);
        }
        new
    }

    /// Removes a key. Returns whether it existed.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        let removed = self.root.remove(key);
        if removed {
            self.count -= 1;
            self.entry_bytes -= entry_bytes(key);
            self.root.collapse_root(self.count);
        }
        removed
    }

    /// The number of keys less than `key`.
    pub(crate) fn rank(&self, key: &[u8]) -> u64 {
        self.root.rank(key)
    }

    /// The entry with this [rank](Self::rank).
    pub(crate) fn select(&self, rank: u64) -> Option<(&[u8], KeyMeta)> {
        self.root.select(rank)
    }

    /// The number of keys in `range`. The cost does not depend on the result.
    pub(crate) fn count(&self, range: &KeyRange) -> u64 {
        match &range.end {
            RangeEnd::Single => u64::from(self.get(&range.start).is_some()),
            RangeEnd::Before(end) => self.rank(end).saturating_sub(self.rank(&range.start)),
            RangeEnd::Unbounded => self.count - self.rank(&range.start),
        }
    }

    /// The number of keys in `range` that were created up to `at`. After examining `leaves_max` leaves, it stops, and also returns
    /// the first key that is left.
    pub(crate) fn count_created_by(
        &self,
        range: &KeyRange,
        at: Revision,
        leaves_max: usize,
    ) -> (u64, Option<&[u8]>) {
        let (first, mut tally) = (self.rank(&range.start), Tally { keys: 0, leaves_left: leaves_max });
        let left = self.root.count_created_by(0, &(first..first + self.count(range)), at.0, &mut tally);
        (tally.keys, left.break_value().and_then(|rank| self.select(rank)).map(|(key, _)| key))
    }

    /// Visits the keys from `from` on in ascending order, until the visitor breaks.
    pub(crate) fn ascend(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>) {
        // The visitor knows whether it stopped the iteration.
        let _ = self.root.ascend(Some(from), u64::MAX, visit);
    }

    /// Visits the keys less than `before` (or all) in descending order, until the visitor breaks.
    pub(crate) fn descend(
        &self,
        before: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) {
        let _ = self.root.descend(before, u64::MAX, visit);
    }

    /// Visits up to `keys_max` keys of a range that is not a single key. It may leave out those that were created after `at`.
    /// Returns the rest of the range, unless nothing is left or the visitor has stopped.
    pub(crate) fn visit_chunk(
        &self,
        range: &KeyRange,
        direction: Direction,
        at: Revision,
        keys_max: usize,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) -> Option<KeyRange> {
        let end = if let RangeEnd::Before(end) = &range.end { Some(end.as_ref()) } else { None };
        let (mut keys_left, mut rest) = (keys_max, None);
        let _ = match direction {
            Direction::Forward => self.root.ascend(Some(&range.start), at.0, &mut |key, meta| {
                if end.is_some_and(|end| key >= end) {
                    return ControlFlow::Break(());
                }
                if keys_left == 0 {
                    rest = Some(KeyRange { start: key.to_vec().into(), end: range.end.clone() });
                    return ControlFlow::Break(());
                }
                keys_left -= 1;
                visit(key, meta)
            }),
            Direction::Backward => self.root.descend(end, at.0, &mut |key, meta| {
                if key < range.start.as_ref() {
                    return ControlFlow::Break(());
                }
                if keys_left == 0 {
                    let end = RangeEnd::Before([key, b"\0"].concat().into());
                    rest = Some(KeyRange { start: range.start.clone(), end });
                    return ControlFlow::Break(());
                }
                keys_left -= 1;
                visit(key, meta)
            }),
        };
        rest
    }
}

/// A key with its metadata, its offset and its share of the inner nodes, on average.
fn entry_bytes(key: &[u8]) -> usize {
    key.len() + 20
}
