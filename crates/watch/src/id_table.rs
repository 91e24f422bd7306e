//! The watches of one stream by ID: a hash table that only stores positions and reads the IDs from there. A map would
//! store each ID twice.

use std::hash::BuildHasher;

use crate::arena::Arena;
use hashbrown::{DefaultHashBuilder, HashTable};
use types::WatchId;

use crate::watcher::Watcher;

/// The table; see the module documentation. All calls must pass the same `watchers`, which contain every watch in the
/// table.
#[derive(Default)]
pub(crate) struct WatchIdTable(HashTable<u32>);

impl WatchIdTable {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The positions of its watches, in no particular order.
    pub(crate) fn slots(&self) -> impl Iterator<Item = u32> {
        self.0.iter().copied()
    }

    pub(crate) fn contains(
        &self,
        id: WatchId,
        watchers: &Arena<Watcher>,
        hasher: &DefaultHashBuilder,
    ) -> bool {
        self.0.find(hasher.hash_one(id), |slot| watchers[*slot as usize].id == id).is_some()
    }

    /// Adds a watch whose ID is not in the table yet.
    pub(crate) fn insert(&mut self, slot: u32, watchers: &Arena<Watcher>, hasher: &DefaultHashBuilder) {
        let hash = |slot: &u32| hasher.hash_one(watchers[*slot as usize].id);
        self.0.insert_unique(hash(&slot), slot, hash);
    }

    /// Removes a watch. Returns its position in `watchers`.
    pub(crate) fn remove(
        &mut self,
        id: WatchId,
        watchers: &Arena<Watcher>,
        hasher: &DefaultHashBuilder,
    ) -> Option<u32> {
        let found = self.0.find_entry(hasher.hash_one(id), |slot| watchers[*slot as usize].id == id).ok()?;
        Some(found.remove().0)
    }
}

impl IntoIterator for WatchIdTable {
    type Item = u32;
    type IntoIter = <HashTable<u32> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}
