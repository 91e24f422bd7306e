//! An arena with numbered slots, like a slab, but allocated in blocks of a fixed size.
//!
//! A slab in one allocation is copied when it grows and leaves freed memory of the same size behind; blocks never move.
//! There may be a million watches, so the memory per watch matters.

use std::ops::{Index, IndexMut};

/// The number of slots in a block.
const BLOCK_SLOTS: usize = 1024;

/// No slot.
const NONE: u32 = u32::MAX;

enum Slot<T> {
    /// An empty slot, with the previously freed slot.
    Vacant(u32),
    Occupied(T),
}

/// The arena; see the module documentation.
pub(crate) struct Arena<T> {
    // All blocks except the last are full.
    blocks: Vec<Vec<Slot<T>>>,
    first_vacant: u32,
    len: usize,
}

impl<T> Default for Arena<T> {
    fn default() -> Self {
        Self { blocks: Vec::new(), first_vacant: NONE, len: 0 }
    }
}

impl<T> Arena<T> {
    /// The number of items.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Stores an item and returns its slot.
    pub(crate) fn insert(&mut self, item: T) -> usize {
        self.len += 1;
        if self.first_vacant != NONE {
            let at = self.first_vacant as usize;
            let slot = &mut self.blocks[at / BLOCK_SLOTS][at % BLOCK_SLOTS];
            let Slot::Vacant(next) = std::mem::replace(slot, Slot::Occupied(item)) else {
                unreachable!("the free list contains only empty slots")
            };
            self.first_vacant = next;
            return at;
        }
        if self.blocks.last().is_none_or(|block| block.len() == BLOCK_SLOTS) {
            self.blocks.push(Vec::with_capacity(BLOCK_SLOTS));
        }
        let full = (self.blocks.len() - 1) * BLOCK_SLOTS;
        let block = self.blocks.last_mut().expect("there is at least one block");
        block.push(Slot::Occupied(item));
        full + block.len() - 1
    }

    /// Removes the item at a slot, which must not be empty.
    pub(crate) fn remove(&mut self, at: usize) -> T {
        let slot = &mut self.blocks[at / BLOCK_SLOTS][at % BLOCK_SLOTS];
        let Slot::Occupied(item) = std::mem::replace(slot, Slot::Vacant(self.first_vacant)) else {
            panic!("slot {at} is empty")
        };
        self.first_vacant = at as u32;
        self.len -= 1;
        if self.len == 0 {
            // No slots are in use: free all memory except one block.
            self.blocks.truncate(1);
            self.blocks.iter_mut().for_each(Vec::clear);
            self.first_vacant = NONE;
        }
        item
    }

    /// The item at a slot, if any.
    pub(crate) fn get(&self, at: usize) -> Option<&T> {
        match self.blocks.get(at / BLOCK_SLOTS)?.get(at % BLOCK_SLOTS)? {
            Slot::Occupied(item) => Some(item),
            Slot::Vacant(_) => None,
        }
    }

    /// All items with their slots.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        self.blocks.iter().flatten().enumerate().filter_map(|(at, slot)| match slot {
            Slot::Occupied(item) => Some((at, item)),
            Slot::Vacant(_) => None,
        })
    }
}

impl<T> Index<usize> for Arena<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        match &self.blocks[at / BLOCK_SLOTS][at % BLOCK_SLOTS] {
            Slot::Occupied(item) => item,
            Slot::Vacant(_) => panic!("slot {at} is empty"),
        }
    }
}

impl<T> IndexMut<usize> for Arena<T> {
    fn index_mut(&mut self, at: usize) -> &mut T {
        match &mut self.blocks[at / BLOCK_SLOTS][at % BLOCK_SLOTS] {
            Slot::Occupied(item) => item,
            Slot::Vacant(_) => panic!("slot {at} is empty"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arena_reuses_freed_slots_and_keeps_others() {
        let mut arena = Arena::default();
        let slots: Vec<usize> = (0..3 * BLOCK_SLOTS).map(|number| arena.insert(number)).collect();
        assert_eq!(slots, (0..3 * BLOCK_SLOTS).collect::<Vec<_>>());
        for at in [5, BLOCK_SLOTS, 2 * BLOCK_SLOTS - 1] {
            assert_eq!(arena.remove(at), at);
            assert_eq!(arena.get(at), None);
        }
        let mut again: Vec<usize> = (0..4).map(|_| arena.insert(7)).collect();
        again.sort_unstable();
        assert_eq!(again, [5, BLOCK_SLOTS, 2 * BLOCK_SLOTS - 1, 3 * BLOCK_SLOTS]);
        assert_eq!(
            (arena.len(), arena[6], arena[5], arena.iter().count()),
            (3 * BLOCK_SLOTS + 1, 6, 7, 3 * BLOCK_SLOTS + 1)
        );
    }

    #[test]
    fn empty_arena_keeps_one_block() {
        let mut arena = Arena::default();
        let slots: Vec<usize> = (0..=BLOCK_SLOTS).map(|number| arena.insert(number)).collect();
        for at in slots {
            arena.remove(at);
        }
        assert_eq!((arena.blocks.len(), arena.get(0)), (1, None));
        assert_eq!((arena.insert(1), arena.insert(1)), (0, 1));
    }

    #[test]
    fn watcher_slot_takes_48_bytes() {
        assert_eq!(size_of::<Slot<crate::watcher::Watcher>>(), 48);
    }
}
