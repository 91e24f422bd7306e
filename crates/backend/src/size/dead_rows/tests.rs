//! Measurements of dead rows, and bounds of compactions, are compared with what a compaction leaves.

use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::{JobSpace, Options, ReadStats, Span};

fn open() -> Store {
    open_with(&Options::in_memory())
}

fn open_with(options: &Options) -> Store {
    let store = Store::open_in_memory(options).expect("opens");
    store.limit_compactions(0);
    store
}

/// Each value begins with `noise` bytes that do not compress.
fn put(store: &Store, family: Family, rows: Range<u32>, bytes: usize, noise: usize) {
    let (mut batch, mut value, mut random) = (store.batch(), vec![0_u8; bytes], StdRng::seed_from_u64(1));
    for row in rows {
        random.fill(&mut value[..noise]);
        batch.put(family, &row.to_be_bytes(), &value);
    }
    store.write(batch).expect("written");
    store.flush().expect("flushed");
}

fn remove(store: &Store, rows: Range<u32>) {
    let mut batch = store.batch();
    rows.for_each(|row| batch.delete(Family::Keys, &row.to_be_bytes()));
    store.write(batch).expect("written");
    store.flush().expect("flushed");
}

/// Returns the number of blocks that it has read.
fn scan(store: &Store, scope: SizeScope) -> u64 {
    ReadStats::measure(|| store.scan_dead_rows(scope, &mut || true).expect("readable")).1.blocks
}

#[test]
fn size_in_use_and_bound_match_the_compaction_whatever_the_dead_rows_are_like() {
    // The number of rows, their size, and its part that does not compress.
    let kinds = [(20_000, 60, 60), (20, 100_000, 100_000), (60, 100_000, 10_000), (4000, 1000, 300)];
    for (live, dead) in kinds.iter().flat_map(|live| kinds.map(|dead| (live, dead))) {
        let store = open();
        put(&store, Family::Keys, 0..dead.0, dead.1, dead.2);
        put(&store, Family::Keys, dead.0..dead.0 + live.0, live.1, live.2);
        remove(&store, 0..dead.0);
        scan(&store, SizeScope::Quota);
        let (in_use, all) = (store.db_size_in_use_bytes(), Span::default());
        let bound = store.live_bytes(Family::Keys, &all, u64::MAX).expect("readable").expect("fits");
        store.compact(Family::Keys, &all);
        let (left, files) = (store.db_size_bytes(), store.size_bytes() - store.unflushed_bytes());
        assert!(in_use.abs_diff(left) < left / 20, "{live:?}, {dead:?}: {in_use} of {left}");
        assert!((files..files + files / 5).contains(&bound), "{live:?}, {dead:?}: {bound} for {files}");
    }
}

#[test]
fn keys_are_read_only_after_removals_and_removals_count_by_their_size() {
    let store = open();
    put(&store, Family::Keys, 0..40, 100_000, 100_000);
    put(&store, Family::Keys, 40..10_000, 50, 50);
    assert!(scan(&store, SizeScope::Quota) < 10);
    remove(&store, 40..41);
    assert!(scan(&store, SizeScope::Quota) > 40);
    assert_eq!(scan(&store, SizeScope::Quota), 0);
    remove(&store, 41..1000);
    assert!(store.dead_rows(SizeScope::Quota).removed < 100_000);
    remove(&store, 0..10);
    assert!((900_000..1_200_000).contains(&store.dead_rows(SizeScope::Quota).removed));
}

#[test]
fn removed_bytes_are_known_without_a_read_in_any_order_of_sizes() {
    let (small, large) = (0..60_000, 60_000..60_010);
    for order in [[small.clone(), large.clone()], [large.clone(), small.clone()]] {
        // The sample learns of the large rows from a scan, or from their write.
        for is_scanned in [true, false] {
            let options = Options::in_memory();
            let store = open_with(&options);
            put(&store, Family::Keys, 100_000..101_000, 5000, 5000);
            put(&store, Family::Keys, small.clone(), 60, 60);
            if is_scanned {
                put(&store, Family::Keys, large.clone(), 500_000, 500_000);
            }
            remove(&store, 100_000..100_001);
            drop(store);
            let store = open_with(&options);
            scan(&store, SizeScope::Quota);
            if !is_scanned {
                put(&store, Family::Keys, large.clone(), 500_000, 500_000);
            }
            let mut expected = 0;
            for rows in order.clone() {
                expected += if rows == small { 60_000 * 64 } else { 10 * 500_000 };
                assert_eq!(ReadStats::measure(|| remove(&store, rows)).1.total(), 0);
                let removed = store.dead_rows(SizeScope::Quota).removed;
                assert!(removed.abs_diff(expected) < expected / 8, "{order:?}: {removed} of {expected}");
            }
        }
    }
}

#[test]
fn removals_are_estimated_after_a_scan_that_has_ended_early() {
    let store = open();
    put(&store, Family::Keys, 0..80_000, 400, 400);
    remove(&store, 0..1);
    scan(&store, SizeScope::Quota);
    remove(&store, 1..2);
    let mut chunks = 0..1;
    store.scan_dead_rows(SizeScope::Quota, &mut || chunks.next().is_some()).expect("readable");
    remove(&store, 20_000..60_000);
    let rows = store.dead_rows(SizeScope::Quota);
    assert!(rows.removed.abs_diff(rows.total / 2) < rows.total / 20, "{rows:?}");
}

#[test]
fn few_removals_rewrite_no_live_row() {
    for family in [Family::Keys, Family::V2] {
        let (options, path) = (Options::in_memory(), std::path::Path::new(crate::IN_MEMORY_PATH));
        let store = Store::open(path, &options).expect("opens");
        store.fit_levels(u64::MAX, None);
        // The end of a snapshot makes RocksDB look at the files that have no rows below them.
        put(&store, family, 0..15, 100_000, 100_000);
        let loaded = store.table_files();
        drop(store.snapshot());
        let mut batch = store.batch();
        (0..5000).for_each(|job: u32| batch.delete(family, &[job % 15, job].map(u32::to_be_bytes).concat()));
        store.write(batch).expect("written");
        store.flush().expect("flushed");
        let check = |store: Store| {
            store.database().wait_for_compact(&rocksdb::WaitForCompactOptions::default()).expect("ends");
            assert!(loaded.iter().all(|file| store.table_files().contains(file)), "{family:?}");
        };
        check(store);
        let restarted = Store::open_within_free_space(path, &options).expect("opens");
        check(restarted);
    }
}

#[test]
fn rows_that_a_read_has_kept_from_a_merge_are_found_again() {
    let store = open();
    put(&store, Family::Keys, 0..40, 100_000, 100_000);
    let read = store.snapshot();
    remove(&store, 0..20);
    scan(&store, SizeScope::Quota);
    store.compact(Family::Keys, &Span::default());
    store.forget_dead_rows(Family::Keys);
    drop(read);
    let rows = store.dead_rows(SizeScope::Quota);
    assert_eq!((rows.likely, rows.removed), (0, rows.total), "a scan is due, and no merge");
    scan(&store, SizeScope::Quota);
    let rows = store.dead_rows(SizeScope::Quota);
    assert!(rows.measured.abs_diff(rows.total / 2) < rows.total / 20, "{rows:?}");
}

#[test]
fn removed_rows_are_bounded_if_only_the_live_ones_compress() {
    let store = open();
    put(&store, Family::Keys, 0..21, 100_000, 100_000);
    put(&store, Family::Keys, 21..421, 100_000, 5000);
    remove(&store, 0..1);
    scan(&store, SizeScope::Quota);
    remove(&store, 1..21);
    let rows = store.dead_rows(SizeScope::Quota);
    assert!(rows.removed < 1_000_000 && rows.removed_max >= 2_000_000, "{rows:?}");
}

#[test]
fn files_whose_counts_are_not_loaded_may_gain_from_a_compaction() {
    let options = Options::in_memory();
    let store = open_with(&options);
    (0..60).for_each(|row| remove(&store, row..row + 1));
    drop(store);
    // Such a store limits its open files.
    let store = Store::open_read_only(crate::IN_MEMORY_PATH.as_ref(), &options).expect("opens");
    assert_eq!(store.smallest_compaction_steps(Family::Keys).expect("readable").len(), 60);
}

#[test]
fn overwritten_rows_of_v2_are_dead_on_the_disk_only() {
    let store = open();
    (0..3).for_each(|_| put(&store, Family::V2, 0..10, 100_000, 100_000));
    scan(&store, SizeScope::Disk);
    let dead =
        [SizeScope::Quota, SizeScope::Disk].map(|scope| (store.dead_rows(scope).measured + 50_000) / 100_000);
    assert_eq!(dead, [0, 20]);
}

#[test]
fn compaction_needs_room_for_the_live_rows_and_no_snapshot_of_the_dead_ones() {
    let store = open();
    put(&store, Family::Keys, 0..100, 100_000, 20_000);
    let older = store.snapshot();
    remove(&store, 10..100);
    let bound = || store.live_compaction_bound(Family::Keys, &Span::default(), 250_000).expect("readable");
    assert!(bound().is_none(), "the snapshot keeps the dead rows");
    drop(older);
    let _newer = store.snapshot();
    let output = bound().expect("no snapshot keeps them").output;
    assert!((200_000..250_000).contains(&output), "{output}");
    store.compact_reserved(Family::Keys, &Span::default(), JobSpace::new(output).into());
    assert!(
        (store.size_bytes() - store.unflushed_bytes()) < 250_000
            && store.reserved_compaction.lock().is_none()
    );
}
