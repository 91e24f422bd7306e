//! The in-memory index of live keys: a counted B-tree.
//!
//! It finds the keys in a range and the positions of their newest rows without reading the history. It also counts keys
//! without visiting them, because every inner node knows the number of keys below each child. Old versions and deleted
//! keys are never in the index.
//!
//! INVARIANT: the count of a child is the number of entries below it.
//! INVARIANT: a separator is greater than every key to its left, and not greater than any key to its right.

mod leaf;
mod node;

#[cfg(test)]
mod tests;

use std::ops::ControlFlow;

use types::{KeyRange, RangeEnd};

use crate::row::KeyMeta;
use leaf::Leaf;
pub(crate) use leaf::{put_entry, take_entry};
use node::Node;

/// All live keys, with the metadata of their current versions.
pub(crate) struct Index {
    root: Node,
    count: u64,
}

impl Index {
    pub(crate) fn new() -> Self {
        Self { root: Node::Leaf(Leaf::default()), count: 0 }
    }

    /// Joins indexes whose key ranges are consecutive.
    pub(crate) fn concat(parts: Vec<Self>) -> Self {
        let count = parts.iter().map(Self::len).sum();
        let mut leaves = Vec::new();
        for part in parts {
            part.root.into_leaves(&mut leaves);
        }
        Self { root: Node::from_leaves(leaves), count }
    }

    /// The number of keys.
    pub(crate) fn len(&self) -> u64 {
        self.count
    }

    /// The allocated bytes, without the overhead of the allocator.
    pub(crate) fn memory_bytes(&self) -> usize {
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
        self.count += u64::from(new);
        new
    }

    /// Removes a key. Returns whether it existed.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        let removed = self.root.remove(key);
        if removed {
            self.count -= 1;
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

    /// Visits the keys from `from` on in ascending order, until the visitor breaks.
    pub(crate) fn ascend(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>) {
        // The visitor knows whether it stopped the iteration.
        let _ = self.root.ascend(Some(from), visit);
    }

    /// Visits the keys less than `before` (or all) in descending order, until the visitor breaks.
    pub(crate) fn descend(
        &self,
        before: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) {
        let _ = self.root.descend(before, visit);
    }
}
