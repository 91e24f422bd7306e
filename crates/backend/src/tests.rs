//! Tests of the guarantees that other crates rely on.

use super::*;

fn open(options: &Options, path: &Path) -> Store {
    Store::open(path, options).expect("open")
}

#[test]
fn crash_loses_unflushed_batches_and_keeps_flushed_ones() {
    let dir = tempfile::tempdir().expect("folder");
    let options = Options::default();
    let store = open(&options, dir.path());
    let mut batch = store.batch();
    batch.put(Family::Keys, b"a", b"1");
    batch.put(Family::Meta, b"applied", b"1");
    store.write(batch).expect("write");
    store.flush().expect("flush");
    let mut batch = store.batch();
    batch.put(Family::Keys, b"a", b"2");
    batch.put(Family::Meta, b"applied", b"2");
    store.write(batch).expect("write");
    assert_eq!(store.get_flushed(Family::Meta, b"applied").expect("get").as_deref(), Some(&b"1"[..]));
    assert_eq!(store.get(Family::Meta, b"applied").expect("get").as_deref(), Some(&b"2"[..]));

    // A copy of the files is what a crash would leave behind.
    let crashed = tempfile::tempdir().expect("folder");
    for entry in std::fs::read_dir(dir.path()).expect("list") {
        let entry = entry.expect("entry");
        std::fs::copy(entry.path(), crashed.path().join(entry.file_name())).expect("copy");
    }
    let store = open(&options, crashed.path());
    assert_eq!(store.get(Family::Keys, b"a").expect("get").as_deref(), Some(&b"1"[..]));
    assert_eq!(store.get(Family::Meta, b"applied").expect("get").as_deref(), Some(&b"1"[..]));
}

#[test]
fn cursor_stays_in_its_span_and_ignores_later_writes() {
    let dir = tempfile::tempdir().expect("folder");
    let store = open(&Options::default(), dir.path());
    let mut batch = store.batch();
    for key in [b"a", b"b", b"c", b"d"] {
        batch.put(Family::Revisions, key, key);
    }
    store.write(batch).expect("write");
    let span = Span { lower: Some(b"b".to_vec()), upper: Some(b"d".to_vec()) };
    let mut cursor = store.scan(Family::Revisions, &span, Direction::Forward);
    let mut batch = store.batch();
    batch.put(Family::Revisions, b"bb", b"late");
    store.write(batch).expect("write");
    let mut seen = Vec::new();
    while let Some(key) = cursor.key() {
        seen.push(key.to_vec());
        cursor.step();
    }
    cursor.finish().expect("no error");
    assert_eq!(seen, [b"b".to_vec(), b"c".to_vec()]);
    let mut backward = store.scan(Family::Revisions, &span, Direction::Backward);
    assert_eq!(backward.key(), Some(&b"c"[..]));
    backward.seek(b"bb");
    assert_eq!(backward.key(), Some(&b"bb"[..]));
}

#[test]
fn files_in_memory_survive_a_restart_of_the_store() {
    let options = Options::in_memory();
    let path = Path::new(IN_MEMORY_PATH);
    let store = open(&options, path);
    let mut batch = store.batch();
    batch.put(Family::V2, b"k", b"v");
    store.write(batch).expect("write");
    store.flush().expect("flush");
    store.close();
    let store = open(&options, path);
    assert_eq!(store.get(Family::V2, b"k").expect("get").as_deref(), Some(&b"v"[..]));
}

#[test]
fn dropped_store_keeps_only_flushed_data() {
    let options = Options::in_memory();
    let path = Path::new(IN_MEMORY_PATH);
    let store = open(&options, path);
    for (value, flush) in [(b"1", true), (b"2", false)] {
        let mut batch = store.batch();
        batch.put(Family::Keys, b"k", value);
        store.write(batch).expect("write");
        if flush {
            store.flush().expect("flush");
        }
    }
    drop(store);
    let store = open(&options, path);
    assert_eq!(store.get(Family::Keys, b"k").expect("get").as_deref(), Some(&b"1"[..]));
}

#[test]
fn snapshot_sees_no_later_write() {
    let store = open(&Options::in_memory(), Path::new(IN_MEMORY_PATH));
    let write = |value: &[u8]| {
        let mut batch = store.batch();
        batch.put(Family::Keys, b"k", value);
        store.write(batch).expect("write");
    };
    write(b"1");
    let snapshot = store.snapshot();
    write(b"2");
    assert_eq!(snapshot.get(Family::Keys, b"k").expect("get").as_deref(), Some(&b"1"[..]));
    let cursor = snapshot.scan(Family::Keys, &Span::default(), Direction::Forward);
    assert_eq!(cursor.row(), Some((&b"k"[..], &b"1"[..])));
}

#[test]
fn read_stats_count_lookups_and_steps() {
    let store = open(&Options::in_memory(), Path::new(IN_MEMORY_PATH));
    let mut batch = store.batch();
    for key in 0..100_u8 {
        batch.put(Family::Keys, &[key], b"v");
    }
    store.write(batch).expect("write");
    let (found, stats) = ReadStats::measure(|| store.get(Family::Keys, &[7]).expect("get").is_some());
    assert!(found && stats.gets == 1 && stats.total() == 1, "{stats:?}");
    let ((), stats) = ReadStats::measure(|| {
        let mut cursor = store.scan(Family::Keys, &Span::default(), Direction::Forward);
        for _ in 0..50 {
            cursor.step();
        }
    });
    assert!((50..60).contains(&stats.total()), "{stats:?}");
}

#[test]
fn deleted_rows_count_as_unused_until_compaction_frees_them() {
    let store = open(&Options::in_memory(), Path::new(IN_MEMORY_PATH));
    let write = |change: &dyn Fn(&mut Batch<'_>, &[u8])| {
        let mut batch = store.batch();
        for row in 0..4_000_u32 {
            change(&mut batch, &row.to_be_bytes());
        }
        store.write(batch).expect("written");
    };
    // An incompressible value.
    let value: Vec<u8> = (0..500_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    let empty = store.usage();
    write(&|batch, key| batch.put(Family::Keys, key, &value));
    assert!(store.written_bytes() > 2_000_000);
    let share = |usage: Usage| usage.in_use as f64 / usage.total as f64;
    let check = |expect: f64, at: &str| {
        let usage = store.usage();
        assert!((share(usage) - expect).abs() < 0.1, "{at}: {usage:?}, {empty:?}");
        assert_eq!(usage.total, store.size_bytes());
    };
    check(1.0, "in memory");
    store.flush().expect("flushed");
    check(1.0, "in a file");
    write(&|batch, key| {
        if key[3] % 4 != 0 {
            batch.delete(Family::Keys, key);
        }
    });
    check(0.25, "removed in memory");
    let before = store.size_bytes();
    store.flush().expect("flushed");
    check(0.25, "removed in a file");
    store.compact(Family::Keys, &Span::default());
    check(1.0, "compacted");
    assert!(store.size_bytes() < before / 3, "{} bytes, {before} before", store.size_bytes());
    assert_eq!(store.get(Family::Keys, &1_u32.to_be_bytes()).expect("readable").as_deref(), None);
    assert_eq!(store.get(Family::Keys, &4_u32.to_be_bytes()).expect("readable").as_deref(), Some(&value[..]));
}

#[test]
fn rows_deleted_before_flush_do_not_lower_size_in_use() {
    let store = open(&Options::in_memory(), Path::new(IN_MEMORY_PATH));
    let mut batch = store.batch();
    for row in 0..4_000_u32 {
        batch.put(Family::Keys, &row.to_be_bytes(), &[7; 500]);
        if row % 4 != 0 {
            batch.delete(Family::Keys, &row.to_be_bytes());
        }
    }
    store.write(batch).expect("written");
    store.flush().expect("flushed");
    for at in ["in its first file", "compacted"] {
        let usage = store.usage();
        assert!(usage.in_use * 10 > usage.total * 9, "{at}: {usage:?}");
        store.compact(Family::Keys, &Span::default());
    }
}

#[test]
fn canceled_compaction_ends_and_loses_no_data() {
    let dir = tempfile::tempdir().expect("a folder for the test");
    let store = Store::open(dir.path(), &Options::default()).expect("opens");
    for round in 0..3_u8 {
        let mut batch = store.batch();
        for row in 0..10_000_u32 {
            batch.put(Family::Keys, &row.to_be_bytes(), &[round; 1000]);
        }
        store.write(batch).expect("written");
        store.flush().expect("flushed");
    }
    std::thread::scope(|scope| {
        let compaction = scope.spawn(|| store.compact(Family::Keys, &Span::default()));
        store.cancel_background_work();
        compaction.join().expect("it ended");
    });
    drop(store);
    let store = Store::open(dir.path(), &Options::default()).expect("opens again");
    for row in 0..10_000_u32 {
        let value = store.get(Family::Keys, &row.to_be_bytes()).expect("readable");
        assert_eq!(value.as_deref(), Some(&[2; 1000][..]), "row {row}");
    }
}

#[test]
fn stepwise_compaction_keeps_live_rows() {
    let dir = tempfile::tempdir().expect("a folder for the test");
    let store = Store::open(dir.path(), &Options::default()).expect("opens");
    // A file with many removals starts one of RocksDB's own compactions, which would leave nothing to do.
    store.limit_compactions(0);
    for round in 0..3_u8 {
        let mut batch = store.batch();
        for row in 0..1000_u32 {
            if row % 2 == 0 || round < 2 {
                batch.put(Family::Keys, &row.to_be_bytes(), &[round; 100]);
            } else {
                batch.delete(Family::Keys, &row.to_be_bytes());
            }
        }
        store.write(batch).expect("written");
        store.flush().expect("flushed");
    }
    let before = store.size_bytes();
    for family in Family::ALL {
        let steps = store.compaction_steps(family);
        assert_eq!((&steps[0].lower, &steps[steps.len() - 1].upper), (&None, &None));
        for step in &steps {
            store.compact(family, step);
        }
    }
    assert!(store.size_bytes() < before, "{} bytes, {before} before", store.size_bytes());
    let rows = |store: &Store| {
        let mut cursor = store.scan(Family::Keys, &Span::default(), Direction::Forward);
        let mut count = 0;
        while let Some((_, value)) = cursor.row() {
            assert_eq!(value, [2; 100]);
            count += 1;
            cursor.step();
        }
        count
    };
    assert_eq!(rows(&store), 500);

    let copy = dir.path().join("copy");
    store.checkpoint(&copy).expect("copied");
    let names = || std::fs::read_dir(&copy).expect("there").count();
    let files = names();
    let reader = Store::open_read_only(&copy, &Options::default()).expect("opens");
    assert_eq!((rows(&reader), names()), (500, files));
    assert!(
        reader
            .write({
                let mut batch = reader.batch();
                batch.put(Family::Keys, b"a", b"b");
                batch
            })
            .is_err()
    );
}

#[test]
fn index_of_long_keys_is_not_read_again_for_each_lookup() {
    let options = Options { env: Options::in_memory().env, ..Options::default() };
    let store = open(&options, Path::new(IN_MEMORY_PATH));
    let key = |number: u32| [&[b'k'; 2_000][..], &number.to_be_bytes()].concat();
    let mut batch = store.batch();
    for number in 0..2_000 {
        batch.put(Family::Keys, &key(number), &[0; 8_200]);
    }
    store.write(batch).expect("written");
    store.flush().expect("flushed");
    store.compact(Family::Keys, &Span::default());
    let bytes_read = || {
        let mut context = rocksdb::PerfContext::default();
        rocksdb::perf::set_perf_stats(rocksdb::PerfStatsLevel::EnableCount);
        context.reset();
        assert!(store.get(Family::Keys, &key(7)).expect("read").is_some());
        context.metric(rocksdb::PerfMetric::BlockReadByte)
    };
    assert!(bytes_read() < 100_000);
    assert_eq!(bytes_read(), 0);
}

#[test]
fn small_database_keeps_the_index_of_long_keys_much_smaller_than_them() {
    let dir = tempfile::tempdir().expect("created");
    let store = Store::open(dir.path(), &Options { memory_bytes: 64 << 20, env: None }).expect("opens");
    let key = |number: u32| [vec![b'k'; 30_000], number.to_be_bytes().to_vec()].concat();
    let mut batch = store.batch();
    (0..100).for_each(|number| batch.put(Family::Keys, &key(number), b""));
    store.write(batch).expect("written");
    store.flush().expect("flushed");
    store.clear_block_cache();
    let cached = || store.int_property(Family::Keys, "rocksdb.block-cache-usage");
    let before = cached();
    assert!(store.get(Family::Keys, &key(7)).expect("read").is_some());
    assert!((1..600_000).contains(&(cached() - before)), "{before}, {}", cached());
}

/// The second flush has only rows of the family with the most memtables so far, and waits behind one of the others.
#[test]
fn flush_and_checkpoint_have_the_last_write_while_an_earlier_flush_runs() {
    for (last, is_checkpoint) in Family::ALL.into_iter().flat_map(|family| [(family, false), (family, true)])
    {
        let dir = tempfile::tempdir().expect("created");
        let (live, copy) = (dir.path().join("live"), dir.path().join("copy"));
        let store = Store::open(&live, &Options::default()).expect("opens");
        let write = |families: &[Family], rows: u32, value: &[u8]| {
            let mut batch = store.batch();
            for family in families {
                (0..rows).for_each(|row| batch.put(*family, &row.to_be_bytes(), value));
            }
            store.write(batch).expect("written");
        };
        write(&[last], 1, b"old");
        store.flush().expect("flushed");
        let others: Vec<_> = Family::ALL.into_iter().filter(|family| *family != last).collect();
        write(&others, 10_000, b"old");
        store.start_background_flush().expect("started");
        write(&[last], 1, b"new");
        if is_checkpoint { store.checkpoint(&copy) } else { store.flush() }.expect("flushed");
        store.close();
        let store =
            Store::open(if is_checkpoint { &copy } else { &live }, &Options::default()).expect("opens");
        let value = store.get(last, &0_u32.to_be_bytes()).expect("readable");
        assert_eq!(value.as_deref(), Some(&b"new"[..]), "{last:?}, checkpoint: {is_checkpoint}");
    }
}

#[test]
fn compaction_drops_deleted_rows_once_no_view_reads_them() {
    for family in [Family::Keys, Family::V2] {
        let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("opens"));
        store.limit_compactions(0);
        let mut batch = store.batch();
        (0..1000_u32).for_each(|row| batch.put(family, &row.to_be_bytes(), b"value"));
        store.write(batch).expect("written");
        let (view, mut batch) = (store.read_only_view(), store.batch());
        (0..1000_u32).for_each(|row| batch.delete(family, &row.to_be_bytes()));
        store.write(batch).expect("written");
        store.compact(family, &Span::default());
        let kept = store.table_files();
        assert_eq!(kept.len(), 1);
        store.compact(family, &Span::default());
        assert_eq!(store.table_files(), kept, "a rewrite would free nothing");
        drop(view);
        store.compact(family, &Span::default());
        assert_eq!(store.table_files().len(), 0, "{family:?}");
    }
}
