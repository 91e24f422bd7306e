//! The cost of reads, measured in steps of the store instead of time.

use std::sync::Arc;

use backend::{Options, ReadStats, Store};
use bytes::Bytes;
use mvcc::{Change, Mvcc, PageLimits};
use types::{DeleteRange, Key, KeyRange, LeaseId, Put, RangeEnd, RangeQuery, Revision, SortOrder};

const PAGE_KEYS: u64 = 50;

struct Keyspace {
    store: Arc<Store>,
    mvcc: Mvcc,
}

impl Keyspace {
    fn new() -> Self {
        let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("open"));
        Self { mvcc: Mvcc::open(Arc::clone(&store)).expect("open"), store }
    }

    /// Writes keys in one batch, with one request per key.
    fn put(&self, keys: impl Iterator<Item = String>) {
        self.put_all(keys, &Bytes::from_static(b"value"));
    }

    fn put_all(&self, keys: impl Iterator<Item = String>, value: &Bytes) {
        let mut writer = self.mvcc.begin_write();
        for key in keys {
            let key = Key::new(key.into()).expect("not empty");
            let (value, lease) = (value.clone(), LeaseId::NONE);
            let put = Put { key, value, lease, prev_kv: false, ignore_value: false, ignore_lease: false };
            writer.put(&put).expect("put");
        }
        self.publish(writer);
    }

    /// Deletes keys in one batch, with one request per key.
    fn delete(&self, keys: impl Iterator<Item = String>) {
        let mut writer = self.mvcc.begin_write();
        for key in keys {
            let range = KeyRange::single(Key::new(key.into()).expect("not empty"));
            writer.delete_range(&DeleteRange { range, prev_kv: false }).expect("deleted");
        }
        self.publish(writer);
    }

    fn publish(&self, mut writer: mvcc::Writer<'_>) {
        let mut batch = self.store.batch();
        writer.stage(&mut batch);
        self.store.write(batch).expect("write");
        writer.publish();
    }

    /// Compacts all history, and returns the number of versions that this has removed.
    fn compact(&self) -> u64 {
        let mut writer = self.mvcc.begin_write();
        writer.compact(self.mvcc.revision().to_wire()).expect("compact");
        self.publish(writer);
        let mut removed = 0;
        loop {
            let swept = self.mvcc.physical_compaction_step(1_000, usize::MAX).expect("sweep");
            removed += swept.removed as u64;
            if swept.done {
                return removed;
            }
        }
    }

    fn range(&self, query: &RangeQuery) -> (types::RangeReply, u64) {
        let (reply, cost) = ReadStats::measure(|| self.mvcc.range(query).expect("range").1);
        (reply, cost.total())
    }
}

fn key_name(number: u64) -> String {
    format!("key-{number:08}")
}

/// Reads all keys page by page. Returns the minimum and maximum cost of a page.
fn min_max_page_cost(keyspace: &Keyspace, at: Option<Revision>, keys: u64) -> (u64, u64) {
    let (mut least, mut most) = (u64::MAX, 0);
    let mut query = RangeQuery::new(KeyRange::all());
    query.at = at;
    query.limit = PAGE_KEYS;
    let mut seen = 0;
    loop {
        let (reply, cost) = keyspace.range(&query);
        assert_eq!(reply.count, keys - seen, "every page reports how many keys are left");
        seen += reply.kvs.len() as u64;
        (least, most) = (least.min(cost), most.max(cost));
        let Some(last) = reply.kvs.last() else { break };
        query.range.start = [last.key.as_ref(), b"\0"].concat().into();
        if !reply.more {
            break;
        }
    }
    assert_eq!(seen, keys);
    (least, most)
}

#[test]
fn page_cost_is_constant_from_first_to_last() {
    const KEYS: u64 = 10_000;
    let keyspace = Keyspace::new();
    keyspace.put((0..KEYS).map(key_name));
    let (least, most) = min_max_page_cost(&keyspace, None, KEYS);
    assert!(most <= PAGE_KEYS + 10 && most - least <= 10, "now: {least} to {most}");
    let pinned = keyspace.mvcc.revision();
    // Other keys are written in the meantime: pages at the pinned revision have to check these changes, but not the
    // following keys.
    keyspace.put((KEYS..KEYS + 100).map(key_name));
    let (least, most) = min_max_page_cost(&keyspace, Some(pinned), KEYS);
    assert!(most <= PAGE_KEYS + 120 && most - least <= PAGE_KEYS + 10, "pinned: {least} to {most}");
}

#[test]
fn count_only_range_reads_no_rows() {
    let keyspace = Keyspace::new();
    keyspace.put((0..10_000).map(key_name));
    let mut query = RangeQuery::new(KeyRange::all());
    query.count_only = true;
    let (reply, cost) = keyspace.range(&query);
    assert_eq!((reply.count, cost), (10_000, 0));
}

#[test]
fn read_cost_is_independent_of_history_length() {
    let keyspace = Keyspace::new();
    keyspace.put(["a", "b", "c"].map(String::from).into_iter());
    let early = keyspace.mvcc.revision();
    keyspace.put((0..20_000).map(|_| String::from("b")));
    let (reply, cost) =
        keyspace.range(&RangeQuery::new(KeyRange::single(Key::new("b".into()).expect("key"))));
    assert_eq!((reply.kvs[0].version, cost), (20_001, 1));
    for at in [None, Some(early), Some(Revision(10_000))] {
        for order in [SortOrder::None, SortOrder::Descend] {
            let mut query = RangeQuery::new(KeyRange::all());
            query.at = at;
            query.order = order;
            query.keys_only = false;
            // The count at an old revision is found by visiting the keys, not the 20,000 changes.
            let (reply, cost) = keyspace.range(&query);
            assert_eq!(reply.count, 3);
            assert!(cost <= 60, "at {at:?}, {order:?}: {cost}");
        }
    }
    let (reopened, cost) = ReadStats::measure(|| Mvcc::open(Arc::clone(&keyspace.store)).expect("open"));
    assert_eq!(reopened.key_count(), 3);
    assert!(cost.total() <= 40, "opening: {cost:?}");
}

#[test]
fn sort_by_metadata_reads_only_returned_values() {
    let keyspace = Keyspace::new();
    keyspace.put((0..5_000).map(key_name));
    let mut query = RangeQuery::new(KeyRange::all());
    query.limit = 1;
    query.target = types::SortTarget::Create;
    query.order = SortOrder::Descend;
    let (reply, cost) = keyspace.range(&query);
    assert_eq!(reply.kvs[0].key, key_name(4_999));
    assert!(cost <= 3, "{cost}");
}

#[test]
fn compacted_rows_barely_raise_read_cost() {
    const KEYS: u64 = 100;
    let keyspace = Keyspace::new();
    for _ in 0..200 {
        keyspace.put((0..KEYS).map(key_name));
    }
    assert_eq!(keyspace.compact(), KEYS * 199);
    let (reply, cost) = keyspace.range(&RangeQuery::new(KeyRange::all()));
    assert_eq!(reply.count, KEYS);
    assert!(cost <= KEYS * 3, "19,900 dead rows, {cost} steps");
}

#[test]
fn pages_and_old_revisions_skip_long_runs_of_compacted_keys() {
    const JOBS: u64 = 60_000;
    // Without later writes, with a few, and with so many that an old revision is read from the rows first.
    for later_writes in [0, 10, 1_100] {
        let keyspace = Keyspace::new();
        let kept = [20_000, 20_001, 40_000];
        keyspace.put((0..JOBS).map(key_name));
        keyspace.delete((0..JOBS).filter(|number| !kept.contains(number)).map(key_name));
        keyspace.put(["other".to_owned()].into_iter());
        keyspace.compact();
        let at = keyspace.mvcc.revision();
        let query = RangeQuery { at: Some(at), ..RangeQuery::new(KeyRange::with_prefix("key-".into())) };
        let expected = keyspace.range(&query).0.kvs;
        assert!(
            expected.iter().map(|kv| &kv.key).eq(kept.map(|number| Bytes::from(key_name(number))).iter())
        );
        let changed = [20_000, 30_000].into_iter().cycle().take(later_writes);
        keyspace.put_all(changed.map(key_name), &Bytes::from_static(b"later"));

        let (reply, cost) = keyspace.range(&query);
        assert_eq!((&reply.kvs, reply.count), (&expected, 3));
        assert!(cost < JOBS / 6, "{later_writes} later writes: a range takes {cost} steps");
        for keys_max in [1, 100] {
            let limits = PageLimits { keys_max, bytes_max: usize::MAX, keys_only: false };
            let (mut rest, mut kvs) = (Some(query.range.clone()), Vec::new());
            while let Some(range) = rest {
                let (page, cost) =
                    ReadStats::measure(|| keyspace.mvcc.page(&range, at, limits).expect("page"));
                assert!(cost.total() < JOBS / 6, "{later_writes} later writes: a page takes {cost:?}");
                kvs.extend(page.kvs);
                rest = page.rest;
            }
            assert_eq!(kvs, expected);
        }
    }
}

#[test]
fn sweep_step_passes_over_creations_and_ends_at_its_removals() {
    let keyspace = Keyspace::new();
    keyspace.put((0..1_000).map(key_name));
    keyspace.put((0..25).map(key_name));
    let revision = keyspace.mvcc.revision();
    let mut writer = keyspace.mvcc.begin_write();
    writer.compact(revision.to_wire()).expect("compact");
    keyspace.publish(writer);
    let mut steps = Vec::new();
    loop {
        let step = keyspace.mvcc.physical_compaction_step(600, 10).expect("sweep");
        steps.push((step.changes, step.removed));
        if step.done {
            break;
        }
    }
    assert_eq!(steps, [(600, 0), (410, 10), (10, 10), (5, 5)]);
}

#[test]
fn sort_with_limit_equals_head_of_full_sort() {
    const KEYS: u64 = 10_000;
    let keyspace = Keyspace::new();
    keyspace.put((0..KEYS).map(|number| key_name(number * 7_919 % KEYS)));
    keyspace.put((0..KEYS).filter(|number| number % 10 == 3).map(key_name));
    for (target, order) in [
        (types::SortTarget::Create, SortOrder::Ascend),
        (types::SortTarget::Mod, SortOrder::Descend),
        (types::SortTarget::Version, SortOrder::Descend),
        (types::SortTarget::Version, SortOrder::Ascend),
    ] {
        let mut query = RangeQuery::new(KeyRange::all());
        (query.target, query.order) = (target, order);
        let (all, _) = keyspace.range(&query);
        query.limit = 25;
        let (page, _) = keyspace.range(&query);
        assert!(page.more && page.count == KEYS, "{target:?}");
        assert_eq!(page.kvs, all.kvs[..25], "{target:?}, {order:?}");
    }
}

/// Kubernetes reads in pages that can be larger than a response.
#[test]
fn oversized_page_is_truncated() {
    let keyspace = Keyspace::new();
    keyspace.put((0..5_000).map(key_name));
    let mut query = RangeQuery::new(KeyRange::all());
    query.limit = 4_000;
    let bytes_max = 60_000;
    assert!(matches!(keyspace.mvcc.range_with_byte_limit(&query, bytes_max), Err(mvcc::ReadError::TooLarge)));
    let (mut seen, mut pages) = (0, 0);
    loop {
        let (_, part) = keyspace.mvcc.range_or_truncate(&query, bytes_max).expect("it is cut");
        assert_eq!(part.count, 5_000 - seen);
        (seen, pages) = (seen + part.kvs.len() as u64, pages + 1);
        let last = part.kvs.last().expect("at least one page");
        query.range.start = [last.key.as_ref(), b"\0"].concat().into();
        if !part.more {
            break;
        }
    }
    assert!(seen == 5_000 && pages > 2, "{seen} keys in {pages} pages");
    query = RangeQuery::new(KeyRange::all());
    assert!(matches!(keyspace.mvcc.range_or_truncate(&query, bytes_max), Err(mvcc::ReadError::TooLarge)));
}

#[test]
fn truncated_sorted_page_is_the_beginning_of_the_whole() {
    let keyspace = Keyspace::new();
    keyspace.put_all((0..500).rev().map(key_name), &vec![b'v'; 100].into());
    for target in [types::SortTarget::Key, types::SortTarget::Mod, types::SortTarget::Value] {
        for order in [SortOrder::None, SortOrder::Descend] {
            for (keys_only, bytes_max) in [(true, 3_000), (false, 30_000)] {
                let query =
                    RangeQuery { target, order, keys_only, limit: 400, ..RangeQuery::new(KeyRange::all()) };
                let (_, part) = keyspace.mvcc.range_or_truncate(&query, bytes_max).expect("it is cut");
                assert!(part.more && part.count == 500 && (10..300).contains(&part.kvs.len()), "{query:?}");
                assert!(keyspace.range(&query).0.kvs.starts_with(&part.kvs), "{query:?}");
            }
        }
    }
}

#[test]
fn sorted_reply_keeps_no_memory_for_the_keys_that_it_left_out() {
    let keyspace = Keyspace::new();
    keyspace.put_all((0..500).map(key_name), &vec![b'v'].into());
    let oldest = RangeQuery {
        target: types::SortTarget::Create,
        order: SortOrder::Ascend,
        limit: 1,
        ..RangeQuery::new(KeyRange::all())
    };
    assert!(keyspace.range(&oldest).0.kvs.capacity() < 10);
}

#[test]
fn page_of_few_large_values_is_truncated() {
    let keyspace = Keyspace::new();
    keyspace.put_all((0..500).map(key_name), &vec![b'v'; 4_000].into());
    let mut query = RangeQuery::new(KeyRange::all());
    query.limit = 400;
    let (_, part) = keyspace.mvcc.range_or_truncate(&query, 600_000).expect("it is cut");
    assert!(part.more && part.count == 500 && (100..300).contains(&part.kvs.len()), "{}", part.kvs.len());
    for (kv, number) in part.kvs.iter().zip(0..) {
        assert_eq!((&kv.key[..], kv.value.len()), (key_name(number).as_bytes(), 4_000));
    }
}

#[test]
fn values_that_fit_in_cache_are_read_once() {
    let keyspace = Keyspace::new();
    keyspace.put((0..500).map(key_name));
    let query = RangeQuery::new(KeyRange::all());
    let (first, _) = keyspace.range(&query);
    assert_eq!(keyspace.range(&query), (first, 0));
    keyspace.put_all([key_name(7)].into_iter(), &Bytes::from_static(b"new"));
    let (second, cost) = keyspace.range(&query);
    assert_eq!((&second.kvs[7].value[..], &second.kvs[8].value[..], cost), (&b"new"[..], &b"value"[..], 1));
    keyspace.put_all((0..2_000).map(key_name), &vec![b'v'; 4_000].into());
    assert!(keyspace.range(&query).0.kvs.iter().all(|kv| kv.value.len() == 4_000));
    assert!(
        (1_000_000..=keyspace.store.value_cache_bytes() as u64 + 8).contains(&keyspace.mvcc.cache_bytes())
    );
}

#[test]
fn cache_follows_the_live_values() {
    let (keyspace, value) = (Keyspace::new(), Bytes::from(vec![b'v'; 300]));
    let mut sizes = Vec::new();
    for _ in 0..50 {
        keyspace.put_all((0..100).map(key_name), &value);
        keyspace.range(&RangeQuery::new(KeyRange::all()));
        sizes.push(keyspace.mvcc.cache_bytes());
    }
    assert!(sizes[49] == sizes[20] && sizes[49] < 15 * sizes[0], "{sizes:?}");
}

#[test]
fn caches_shrink_and_grow_again() {
    let keyspace = Keyspace::new();
    keyspace.put_all((0..500).map(key_name), &vec![b'v'; 4_000].into());
    keyspace.store.flush().expect("flushed");
    let sizes = [100, 10, 100].map(|percent| {
        keyspace.mvcc.resize_caches(percent);
        assert_eq!(keyspace.range(&RangeQuery::new(KeyRange::all())).0.kvs.len(), 500);
        keyspace.mvcc.cache_bytes()
    });
    assert!(sizes[0] > 2_000_000 && sizes[1] < 320_000 && sizes[2] > 2_000_000, "{sizes:?}");
}

#[test]
fn limited_range_at_old_revision_skips_deleted_keys() {
    let keyspace = Keyspace::new();
    keyspace.put((0..30_000).map(key_name));
    keyspace.delete((0..28_000).map(key_name));
    let pinned = keyspace.mvcc.revision();
    let query = RangeQuery { at: Some(pinned), limit: 1, ..RangeQuery::new(KeyRange::all()) };
    for (deleted, cost_max) in [(28_000..28_010, 50), (28_010..30_000, 5_000)] {
        keyspace.delete(deleted.map(key_name));
        let (reply, cost) = keyspace.range(&query);
        assert_eq!((&reply.kvs[0].key[..], reply.count), (key_name(28_000).as_bytes(), 2_000));
        assert!(cost <= cost_max, "{cost}");
    }
}

/// Whether index and changes answer, or rows, or one after the other, depends on the number of changes since.
#[test]
fn old_revision_range_is_unchanged_by_later_writes() {
    let keyspace = Keyspace::new();
    keyspace.put((0..6_000).map(key_name));
    keyspace.delete((0..6_000).filter(|number| number % 3 != 0 || *number < 900).map(key_name));
    let at = Some(keyspace.mvcc.revision());
    let (expected, _) = keyspace.range(&RangeQuery::new(KeyRange::all()));
    for changes in [1, 300, 1_500, 6_000] {
        let scattered = |step: u64| (0..changes).map(move |number| key_name(number * step % 6_007));
        keyspace.put_all(scattered(7), &Bytes::from_static(b"later"));
        keyspace.delete(scattered(11));
        for limit in [0, 1, 700] {
            let (reply, _) = keyspace.range(&RangeQuery { at, limit, ..RangeQuery::new(KeyRange::all()) });
            let count = if limit == 0 { expected.kvs.len() } else { limit as usize };
            assert!(
                reply.kvs == expected.kvs[..count] && reply.count == expected.count,
                "{changes}, {limit}"
            );
        }
    }
}

#[test]
fn list_at_an_old_revision_is_linear_when_all_keys_have_changed() {
    const KEYS: u64 = 20_000;
    let keyspace = Keyspace::new();
    keyspace.put((0..KEYS).map(key_name));
    let mut query =
        RangeQuery { at: Some(keyspace.mvcc.revision()), limit: 500, ..RangeQuery::new(KeyRange::all()) };
    keyspace.put((0..KEYS + 100).map(key_name));
    let mut total = 0;
    for left in (500..=KEYS).rev().step_by(500) {
        let (page, cost) = keyspace.range(&query);
        assert_eq!((page.count, &page.kvs[0].key[..]), (left, key_name(KEYS - left).as_bytes()));
        query.range.start = [&page.kvs[499].key[..], b"\0"].concat().into();
        total += cost;
    }
    assert!(total < 8 * KEYS, "{total}");
}

#[test]
fn count_and_last_keys_at_an_old_revision_read_only_the_returned_rows() {
    let keyspace = Keyspace::new();
    keyspace.put((0..3_000).map(key_name));
    let query = RangeQuery { at: Some(keyspace.mvcc.revision()), ..RangeQuery::new(KeyRange::all()) };
    keyspace.put((0..20_000).map(key_name));
    keyspace.delete((1..3_000).step_by(2).map(key_name));
    let (reply, cost) = keyspace.range(&RangeQuery { count_only: true, ..query.clone() });
    assert_eq!((reply.count, cost), (3_000, 0));
    for (order, first) in [(SortOrder::Descend, 2_999), (SortOrder::Ascend, 0)] {
        let (reply, cost) = keyspace.range(&RangeQuery { order, limit: 2, ..query.clone() });
        assert_eq!((reply.count, &reply.kvs[0].key[..]), (3_000, key_name(first).as_bytes()));
        assert!(cost <= 20, "{order:?}: {cost}");
    }
}

#[test]
fn last_key_from_before_a_restart_is_found_without_reading_the_later_changes() {
    let mut keyspace = Keyspace::new();
    keyspace.put((0..10).map(key_name));
    let at = Some(keyspace.mvcc.revision());
    keyspace.put((0..20_000).map(|number| format!("other-{number}")));
    keyspace.mvcc = Mvcc::open(Arc::clone(&keyspace.store)).expect("open");
    let range = KeyRange::with_prefix("key-".into());
    let (reply, cost) =
        keyspace.range(&RangeQuery { at, order: SortOrder::Descend, limit: 1, ..RangeQuery::new(range) });
    assert_eq!((reply.count, &reply.kvs[0].key[..]), (10, key_name(9).as_bytes()));
    assert!(cost <= 100, "{cost}");
}

#[test]
fn list_from_before_a_restart_is_linear_wherever_its_pages_begin() {
    const KEYS: u64 = 20_000;
    let mut keyspace = Keyspace::new();
    keyspace.put((0..KEYS).map(key_name));
    let mut query =
        RangeQuery { at: Some(keyspace.mvcc.revision()), limit: 503, ..RangeQuery::new(KeyRange::all()) };
    keyspace.put((0..KEYS).map(key_name));
    keyspace.mvcc = Mvcc::open(Arc::clone(&keyspace.store)).expect("open");
    let mut total = 0;
    for first in (0..KEYS).step_by(500) {
        query.range.start = key_name(first).into();
        let (page, cost) = keyspace.range(&query);
        assert_eq!((page.count, &page.kvs[0].key), (KEYS - first, &query.range.start));
        total += cost;
    }
    assert!(total < 12 * KEYS, "{total}");
}

#[test]
fn delete_reads_prev_kvs_in_one_pass() {
    const KEYS: u64 = 10_000;
    let keyspace = Keyspace::new();
    keyspace.put((0..KEYS).map(key_name));
    keyspace.store.flush().expect("flushed");
    let mut writer = keyspace.mvcc.begin_write();
    let (key, value) =
        (Key::new(key_name(5_000).into()).expect("not empty"), Bytes::from_static(b"unpublished"));
    let put =
        Put { key, value, lease: LeaseId::NONE, prev_kv: false, ignore_value: false, ignore_lease: false };
    writer.put(&put).expect("put");
    let range = KeyRange { start: key_name(0).into(), end: RangeEnd::Unbounded };
    let (reply, cost) = ReadStats::measure(|| writer.delete_range(&DeleteRange { range, prev_kv: true }));
    let previous = reply.expect("deleted").prev_kvs;
    let expected =
        (0..KEYS).map(|number| (key_name(number), if number == 5_000 { "unpublished" } else { "value" }));
    assert!(
        previous
            .iter()
            .map(|kv| (kv.key.clone(), kv.value.clone()))
            .eq(expected.map(|(key, value)| (key.into(), value.into())))
    );
    assert!(cost.blocks < KEYS / 10, "{cost:?}");
}

#[test]
fn batched_change_reads_equal_single_reads() {
    let keyspace = Keyspace::new();
    // Out of key order, with long histories, deletions, and keys in between that are not wanted.
    keyspace.put((0..600).map(key_name));
    keyspace.store.flush().expect("flushed");
    let from = keyspace.mvcc.revision().next();
    keyspace.put((0..900).map(|step| key_name(step * 7 % 300 * 2)));
    keyspace.delete((100..200).rev().map(key_name));
    keyspace.put((150..250).map(key_name));
    let whole = keyspace.mvcc.changes(from, usize::MAX, usize::MAX, true).expect("read");
    let (mut chunk, _) =
        keyspace.mvcc.changes_without_values(from, 0, usize::MAX, usize::MAX, |_| false).expect("read");
    keyspace.mvcc.load_values(chunk.list.iter_mut(), usize::MAX).expect("loaded");
    let pair = |change: &Change| change.to_kv(Bytes::copy_from_slice(change.key()), change.value().clone());
    assert_eq!(chunk.list.len(), 1_100);
    assert!(chunk.list.iter().map(pair).eq(whole.list.iter().map(pair)));
    let changes: Vec<&Change> = chunk.list.iter().collect();
    assert_eq!(keyspace.mvcc.kvs_before_revision(&changes, usize::MAX).expect("read"), whole.previous);
}

#[test]
fn scan_keeps_cached_values_and_a_repeated_list_is_cached_in_the_end() {
    const KEYS: u64 = 10_000;
    let keyspace = Keyspace::new();
    // Three times the cache.
    keyspace.put_all((0..KEYS).map(key_name), &Bytes::from(vec![7; 1000]));
    keyspace.store.flush().expect("flushed");
    let blocks_of_page = |first: u64| {
        let range = KeyRange { start: key_name(first).into(), end: RangeEnd::Unbounded };
        let query = RangeQuery { limit: PAGE_KEYS, ..RangeQuery::new(range) };
        let (reply, cost) = ReadStats::measure(|| keyspace.mvcc.range(&query).expect("range").1);
        assert!(reply.kvs.len() as u64 == PAGE_KEYS && reply.kvs.iter().all(|kv| kv.value == [7; 1000][..]));
        cost.blocks
    };
    for first in (0..KEYS - PAGE_KEYS).step_by(PAGE_KEYS as usize) {
        assert!(blocks_of_page(first) > 0);
    }
    assert_eq!(blocks_of_page(0), 0, "the scan has evicted the first page");
    assert!((0..100).any(|_| blocks_of_page(KEYS - PAGE_KEYS) == 0), "the last page is never cached");
}

#[test]
fn values_that_are_cached_here_and_there_do_not_make_a_list_dearer() {
    let blocks_of_list = |cached_every: Option<usize>| {
        let keyspace = Keyspace::new();
        keyspace.put_all((0..1000).map(key_name), &Bytes::from(vec![7; 100]));
        keyspace.store.flush().expect("flushed");
        for number in cached_every.into_iter().flat_map(|step| (1..1000).step_by(step)) {
            let key = Key::new(key_name(number).into()).expect("not empty");
            keyspace.range(&RangeQuery::new(KeyRange::single(key)));
        }
        ReadStats::measure(|| keyspace.mvcc.range(&RangeQuery::new(KeyRange::all())).expect("range")).1.blocks
    };
    assert!(blocks_of_list(Some(4)) <= blocks_of_list(None));
}
