//! Finds the watches of a key. Watches with the same range form a group.
//!
//! Single keys are in a hash table, ranges in an interval tree.

use hashbrown::{DefaultHashBuilder, HashTable};
use std::hash::BuildHasher;
use types::{KeyRange, RangeEnd};

use crate::arena::Arena;
use crate::interval_tree::IntervalTree;

/// Set in the number of a group that watches a range.
const RANGE_FLAG: u32 = 1 << 31;

/// The watches of a group. Most groups have one.
pub(crate) enum WatchGroup {
    One(u32),
    #[expect(
        clippy::box_collection,
        reason = "a plain vector is 1.5 times as large as all other fields of a group"
    )]
    Many(Box<Vec<u32>>),
}

impl WatchGroup {
    pub(crate) fn as_slice(&self) -> &[u32] {
        match self {
            Self::One(slot) => std::slice::from_ref(slot),
            Self::Many(slots) => slots,
        }
    }

    /// Adds a watch and returns its position.
    pub(crate) fn push(&mut self, slot: u32) -> u32 {
        match self {
            Self::One(first) => {
                *self = Self::Many(Box::new(vec![*first, slot]));
                1
            }
            Self::Many(slots) => {
                slots.push(slot);
                slots.len() as u32 - 1
            }
        }
    }

    /// Removes a watch. Returns whether the group is empty, and which watch was moved to the free position.
    pub(crate) fn remove(&mut self, group_pos: u32) -> (bool, Option<u32>) {
        match self {
            Self::One(_) => (true, None),
            Self::Many(slots) => {
                slots.swap_remove(group_pos as usize);
                (slots.is_empty(), slots.get(group_pos as usize).copied())
            }
        }
    }
}

struct SingleKeyGroup {
    key: Box<[u8]>,
    members: WatchGroup,
}

/// The index; see the module documentation.
#[derive(Default)]
pub(crate) struct WatcherIndex {
    table: HashTable<u32>,
    singles: Arena<SingleKeyGroup>,
    ranges: IntervalTree,
    hasher: DefaultHashBuilder,
    count: usize,
    long_key_bytes: usize,
}

impl WatcherIndex {
    /// The number of watches.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// The sum of [`long_key_bytes`] for all watches.
    pub(crate) fn long_key_bytes(&self) -> usize {
        self.long_key_bytes
    }

    /// Adds a watch. Returns its group and its position there.
    pub(crate) fn insert(&mut self, range: &KeyRange, slot: u32) -> (u32, u32) {
        self.count += 1;
        self.long_key_bytes += long_key_bytes(range);
        let Some(key) = range.as_single() else {
            let (group, group_pos) = self.ranges.insert(range, slot);
            return (group | RANGE_FLAG, group_pos);
        };
        let Self { table, singles, hasher, .. } = self;
        let hash = hasher.hash_one(key.as_ref());
        if let Some(&group) = table.find(hash, |group| *singles[*group as usize].key == **key) {
            return (group, singles[group as usize].members.push(slot));
        }
        let group = singles
            .insert(SingleKeyGroup { key: key.as_ref().into(), members: WatchGroup::One(slot) })
            as u32;
        table.insert_unique(hash, group, |group| hasher.hash_one(&*singles[*group as usize].key));
        (group, 0)
    }

    /// Removes a watch. Returns the watch that was moved to its position, if any.
    pub(crate) fn remove(&mut self, group: u32, group_pos: u32) -> Option<u32> {
        self.count -= 1;
        if self.long_key_bytes > 0 {
            self.long_key_bytes -= long_key_bytes(&self.key_range_of_group(group));
        }
        if group & RANGE_FLAG != 0 {
            return self.ranges.remove(group & !RANGE_FLAG, group_pos);
        }
        let single = &mut self.singles[group as usize];
        let (is_empty, moved) = single.members.remove(group_pos);
        if is_empty {
            let single = self.singles.remove(group as usize);
            let hash = self.hasher.hash_one(&*single.key);
            if let Ok(entry) = self.table.find_entry(hash, |entry| *entry == group) {
                entry.remove();
            }
        }
        moved
    }

    /// The range of a group.
    pub(crate) fn key_range_of_group(&self, group: u32) -> KeyRange {
        if group & RANGE_FLAG != 0 {
            return self.ranges.key_range_of_group(group & !RANGE_FLAG);
        }
        let key = self.singles[group as usize].key.clone();
        KeyRange { start: key.into(), end: RangeEnd::Single }
    }

    /// The watches of a group.
    pub(crate) fn watchers_of_group(&self, group: u32) -> &[u32] {
        if group & RANGE_FLAG != 0 {
            return self.ranges.watchers_of_group(group & !RANGE_FLAG);
        }
        self.singles[group as usize].members.as_slice()
    }

    /// Each group with the number of each key that its range contains, sorted.
    pub(crate) fn matching_groups<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Vec<(u32, u32)> {
        let mut hits = Vec::new();
        for (at, key) in (0..).zip(keys) {
            self.for_each_group_of_key(key, &mut |group| hits.push((group, at)));
        }
        hits.sort_unstable();
        hits
    }

    /// Calls `visit` for each group whose range contains a key.
    pub(crate) fn for_each_group_of_key(&self, key: &[u8], visit: &mut dyn FnMut(u32)) {
        if !self.table.is_empty() {
            let hash = self.hasher.hash_one(key);
            if let Some(group) = self.table.find(hash, |group| *self.singles[*group as usize].key == *key) {
                visit(*group);
            }
        }
        self.ranges.find(key, &mut |group| visit(group | RANGE_FLAG));
    }
}

/// The bytes of the keys of `range` beyond an ordinary length. The number of watches limits the others.
pub(crate) fn long_key_bytes(range: &KeyRange) -> usize {
    const ORDINARY_BYTES: usize = 512;
    let end = match &range.end {
        RangeEnd::Before(end) => end.len(),
        RangeEnd::Single | RangeEnd::Unbounded => 0,
    };
    (range.start.len() + end).saturating_sub(ORDINARY_BYTES)
}
