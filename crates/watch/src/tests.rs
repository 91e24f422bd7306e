//! Tests of the index with thousands of ranges: it finds the right watches, without visiting all of them.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use types::{KeyRange, RangeEnd};

use crate::index::WatcherIndex;

fn random_key(rng: &mut StdRng) -> Vec<u8> {
    (0..=rng.random_range(0..3)).map(|_| b'a' + rng.random_range(0..6)).collect()
}

fn random_range(rng: &mut StdRng) -> KeyRange {
    let start = random_key(rng);
    let end = match rng.random_range(0..8) {
        0 => RangeEnd::Unbounded,
        1 | 2 => RangeEnd::Single,
        _ => RangeEnd::Before(random_key(rng).into()),
    };
    KeyRange { start: start.into(), end }
}

/// The index, and a plain list with the same content.
#[derive(Default)]
struct IndexWithModel {
    index: WatcherIndex,
    // The range, group and position of each watch.
    list: Vec<Option<(KeyRange, u32, u32)>>,
}

impl IndexWithModel {
    fn insert(&mut self, range: KeyRange) {
        let (group, group_pos) = self.index.insert(&range, self.list.len() as u32);
        assert_eq!(self.index.key_range_of_group(group), range);
        self.list.push(Some((range, group, group_pos)));
    }

    fn remove(&mut self, slot: usize) {
        let Some((_, group, group_pos)) = self.list[slot].take() else { return };
        if let Some(moved) = self.index.remove(group, group_pos) {
            let moved = self.list[moved as usize].as_mut().expect("the watch exists");
            assert_eq!(moved.1, group);
            moved.2 = group_pos;
        }
    }

    fn assert_lookup_matches_model(&self, key: &[u8]) {
        let mut found = Vec::new();
        self.index.for_each_group_of_key(key, &mut |group| {
            found.extend_from_slice(self.index.watchers_of_group(group));
        });
        found.sort_unstable();
        let holds =
            |entry: &Option<(KeyRange, u32, u32)>| entry.as_ref().is_some_and(|entry| entry.0.contains(key));
        let expect: Vec<u32> =
            (0..).zip(&self.list).filter(|(_, entry)| holds(entry)).map(|(slot, _)| slot).collect();
        assert_eq!(found, expect, "{key:?}");
    }
}

#[test]
fn index_agrees_with_linear_search() {
    for seed in 0..40 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut pair = IndexWithModel::default();
        for step in 0..1_000 {
            match rng.random_range(0..5) {
                0 | 1 => {
                    let range = random_range(rng);
                    if !range.is_empty() {
                        pair.insert(range);
                    }
                }
                2 if !pair.list.is_empty() => pair.remove(rng.random_range(0..pair.list.len())),
                _ => pair.assert_lookup_matches_model(&random_key(rng)),
            }
            // Occasionally shrink the index.
            if step % 400 == 399 {
                (0..pair.list.len()).filter(|slot| slot % 16 > 0).for_each(|slot| pair.remove(slot));
            }
        }
        (0..pair.list.len()).for_each(|slot| pair.remove(slot));
        assert_eq!(pair.index.len(), 0);
        pair.assert_lookup_matches_model(b"a");
    }
}

#[test]
fn lookup_among_100k_prefixes_is_not_linear() {
    let mut index = WatcherIndex::default();
    for number in 0..100_000_u32 {
        let start = format!("/registry/{number:06}/");
        let end = format!("/registry/{number:06}0");
        let range = KeyRange { start: start.into(), end: RangeEnd::Before(end.into()) };
        index.insert(&range, number);
    }
    // A linear search would need 10^11 comparisons, and exceed the time limit of every test.
    for number in (0..100_000_u32).cycle().take(1_000_000) {
        let mut found = Vec::new();
        let key = format!("/registry/{number:06}/name");
        index.for_each_group_of_key(key.as_bytes(), &mut |group| {
            found.extend_from_slice(index.watchers_of_group(group));
        });
        assert_eq!(found, [number]);
    }
}
