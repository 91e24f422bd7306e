//! Compares the index with the standard library's map, and measures its memory per key.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::row::ChangePosition;

#[derive(Clone, Debug)]
enum IndexOp {
    Insert(Vec<u8>, KeyMeta),
    Remove(Vec<u8>),
    /// Removes this many keys, starting at this key.
    Clear(Vec<u8>, usize),
}

fn arb_key() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => (0..4000_u16).prop_map(|number| number.to_be_bytes().to_vec()),
        2 => prop::collection::vec(0..3_u8, 1..12),
        1 => (0..40_u8).prop_map(|byte| vec![byte; 700]),
    ]
}

fn arb_meta() -> impl Strategy<Value = KeyMeta> {
    (any::<u64>(), any::<u32>(), any::<u64>(), any::<u64>(), any::<i64>(), 0..64_u32).prop_map(
        |(main, sub, create, version, lease, shift)| KeyMeta {
            modified: ChangePosition::new(main >> shift, sub),
            create: create >> shift,
            version: version >> shift,
            lease: lease >> shift,
        },
    )
}

fn arb_op() -> impl Strategy<Value = IndexOp> {
    prop_oneof![
        12 => (arb_key(), arb_meta()).prop_map(|(key, meta)| IndexOp::Insert(key, meta)),
        4 => arb_key().prop_map(IndexOp::Remove),
        1 => (arb_key(), 0..200_usize).prop_map(|(key, count)| IndexOp::Clear(key, count)),
    ]
}

fn assert_matches_model(index: &Index, model: &BTreeMap<Vec<u8>, KeyMeta>, probe: &[u8], end: &[u8]) {
    assert_eq!(index.root.assert_invariants(), index.len());
    assert_eq!(index.len(), model.len() as u64);
    assert_eq!(index.get(probe), model.get(probe).copied());
    assert_eq!(index.rank(probe), model.range(..probe.to_vec()).count() as u64);
    let expect: Vec<_> =
        model.range(probe.to_vec()..).take(150).map(|(key, meta)| (key.clone(), *meta)).collect();
    let mut seen = Vec::new();
    index.ascend(probe, &mut |key, meta| {
        seen.push((key.to_vec(), meta));
        if seen.len() < 150 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    assert_eq!(seen, expect);
    let expect: Vec<_> = model.range(..probe.to_vec()).rev().take(150).map(|(key, _)| key.clone()).collect();
    let mut seen = Vec::new();
    index.descend(Some(probe), &mut |key, _| {
        seen.push(key.to_vec());
        if seen.len() < 150 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    assert_eq!(seen, expect);
    let range =
        KeyRange { start: Bytes::copy_from_slice(probe), end: RangeEnd::Before(Bytes::copy_from_slice(end)) };
    let expect = if probe < end { model.range(probe.to_vec()..end.to_vec()).count() } else { 0 };
    assert_eq!(index.count(&range), expect as u64);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn index_agrees_with_btree_map(
        appended in 0..3000_u16,
        steps in prop::collection::vec(arb_op(), 1..2500),
        probes in prop::collection::vec((arb_key(), arb_key()), 24),
    ) {
        let mut index = Index::new();
        let mut model = BTreeMap::new();
        for number in 0..appended {
            let (key, meta) = (number.to_be_bytes(), KeyMeta { version: u64::from(number), ..KeyMeta::default() });
            prop_assert!(index.insert(&key, &meta));
            model.insert(key.to_vec(), meta);
        }
        for (number, step) in steps.iter().enumerate() {
            match step {
                IndexOp::Insert(key, meta) => {
                    prop_assert_eq!(index.insert(key, meta), model.insert(key.clone(), *meta).is_none());
                }
                IndexOp::Remove(key) => prop_assert_eq!(index.remove(key), model.remove(key).is_some()),
                IndexOp::Clear(from, count) => {
                    let removed: Vec<_> = model.range(from.clone()..).take(*count).map(|(key, _)| key.clone()).collect();
                    for key in removed {
                        model.remove(&key);
                        prop_assert!(index.remove(&key));
                    }
                }
            }
            if number % 500 == 0 {
                assert_matches_model(&index, &model, &probes[0].0, &probes[0].1);
            }
        }
        for (probe, end) in &probes {
            assert_matches_model(&index, &model, probe, end);
        }
        while let Some((key, _)) = model.pop_last() {
            prop_assert!(index.remove(&key));
        }
        prop_assert_eq!(index.len(), 0);
        prop_assert_eq!(index.root.assert_invariants(), 0);
    }
}

/// A million keys of eight bytes must need far less than 120 MB. A tenth of them is enough for the test.
#[test]
fn index_needs_few_bytes_per_key() {
    const KEYS: u64 = 100_000;
    for (order, bytes_max) in [("in order", 32), ("scattered", 48)] {
        let mut index = Index::new();
        for number in 0..KEYS {
            // Multiplying by an odd number visits all numbers in a different order.
            let key = if order == "in order" { number } else { number.wrapping_mul(0x9e37_79b9_7f4a_7c15) };
            let meta = KeyMeta {
                modified: ChangePosition::new(900_000 + number, 0),
                create: 800_000,
                version: 300,
                lease: 0,
            };
            index.insert(&key.to_be_bytes(), &meta);
        }
        let (allocated, estimated) = (index.allocated_bytes(), index.memory_bytes());
        assert!((allocated..allocated * 3 / 2).contains(&estimated), "{estimated} for {allocated}");
        let bytes = allocated as u64 / KEYS;
        assert!(bytes <= bytes_max, "{order}: {bytes} bytes per key");
    }
}

proptest! {
    #[test]
    fn joined_index_parts_equal_one_index(
        rows in prop::collection::btree_map(arb_key(), arb_meta(), 0..6000),
        cuts in prop::collection::vec(0..6000_usize, 0..4),
        probe in arb_key(),
        end in arb_key(),
    ) {
        let mut parts: Vec<Index> = (0..=cuts.len()).map(|_| Index::new()).collect();
        for (at, (key, meta)) in rows.iter().enumerate() {
            let part = cuts.iter().filter(|cut| **cut <= at).count();
            parts[part].insert(key, meta);
        }
        let mut joined = Index::concat(parts);
        let mut model = rows;
        assert_matches_model(&joined, &model, &probe, &end);
        // A joined index can be changed like any other.
        for key in [&probe, &end] {
            joined.insert(key, &KeyMeta { modified: ChangePosition::new(1, 0), create: 1, version: 1, lease: 0 });
            model.insert(key.clone(), KeyMeta { modified: ChangePosition::new(1, 0), create: 1, version: 1, lease: 0 });
        }
        assert_matches_model(&joined, &model, &probe, &end);
        joined.remove(&probe);
        model.remove(&probe);
        assert_matches_model(&joined, &model, &probe, &end);
    }
}
