//! Reads at old revisions equal those of the model, in keyspaces with many leaves and chunks. Restarts, spills and a full log of
//! deletions make the reads take each of their paths.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use backend::{Options, Store};
use bytes::Bytes;
use mvcc::{Importer, KeyEdit, Mvcc, ReadError, Version, VersionData};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use types::{KeyRange, KeyValue, LeaseId, RangeEnd, RangeQuery, Revision, SortOrder, SortTarget};

use crate::histories::model::{KeyValueMap, Model};

const KEYS: u32 = 6000;
const ORDERS: [SortOrder; 3] = [SortOrder::None, SortOrder::Ascend, SortOrder::Descend];
const TARGETS: [SortTarget; 5] =
    [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value];

/// Writes a keyspace, and keeps the keys that it should have now.
struct History {
    store: Arc<Store>,
    live: KeyValueMap,
    rng: StdRng,
    /// Long keys overflow the log of deletions.
    key_bytes: usize,
}

impl History {
    fn new(seed: u64) -> (Self, Mvcc) {
        let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("opens"));
        let mvcc = Mvcc::open(Arc::clone(&store)).expect("opens");
        let key_bytes = if seed.is_multiple_of(2) { 5 } else { 150 };
        (Self { store, live: KeyValueMap::new(), rng: StdRng::seed_from_u64(seed), key_bytes }, mvcc)
    }

    fn key(&self, number: u32) -> Bytes {
        format!("{:\0<1$}", format!("{number:05}"), self.key_bytes).into()
    }

    /// Puts and deletes keys, which are neighbours or scattered, in one batch with large or small revisions.
    fn write(&mut self, mvcc: &Mvcc, changes_max: u32) {
        let rng = &mut self.rng;
        let (first, changes) = (rng.random_range(0..KEYS), rng.random_range(1..=changes_max));
        let stride = [1, 1, 7, 1009][rng.random_range(0..4)];
        let deleted_share = [0.0, 0.0, 0.3, 1.0][rng.random_range(0..4)];
        let per_revision = [1, 50, changes][rng.random_range(0..3)];
        let mut writer = mvcc.begin_write();
        writer.spill_above(if rng.random_ratio(1, 8) { 50_000 } else { usize::MAX }, &drop);
        for change in 0..changes {
            let (key, revision) = (self.key((first + change * stride) % KEYS), writer.revision().next());
            let before = self.live.remove(&key);
            let value = (!self.rng.random_bool(deleted_share))
                .then(|| Bytes::from(self.rng.random::<u16>().to_string()));
            if let Some(value) = value.clone() {
                let (create_revision, version) =
                    before.map_or((revision, 1), |kv| (kv.create_revision, kv.version + 1));
                let kv = KeyValue {
                    key: key.clone(),
                    value,
                    create_revision,
                    mod_revision: revision,
                    version,
                    lease: LeaseId::NONE,
                };
                self.live.insert(key.clone(), kv);
            }
            let content = value.map(|value| (value, LeaseId::NONE));
            writer.apply_edit(KeyEdit { content, ..KeyEdit::delete(key) }).expect("written");
            if (change + 1).is_multiple_of(per_revision) {
                writer.end_request();
            }
        }
        writer.end_request();
        self.publish(writer);
    }

    fn publish(&self, mut writer: mvcc::Writer<'_>) {
        let mut batch = self.store.batch();
        writer.stage(&mut batch);
        self.store.write(batch).expect("written");
        writer.publish();
    }

    fn random_query(&mut self, at: Revision) -> RangeQuery {
        let [start, end] = [(); 2].map(|()| self.rng.random_range(0..KEYS));
        let range = match self.rng.random_range(0..4) {
            0 => KeyRange::all(),
            1 => KeyRange { start: self.key(start), end: RangeEnd::Unbounded },
            _ => {
                KeyRange { start: self.key(start.min(end)), end: RangeEnd::Before(self.key(start.max(end))) }
            }
        };
        let rng = &mut self.rng;
        RangeQuery {
            at: Some(at),
            limit: [0, 1, 40, 1500][rng.random_range(0..4)],
            order: ORDERS[rng.random_range(0..ORDERS.len())],
            target: if rng.random() { SortTarget::Key } else { TARGETS[rng.random_range(0..TARGETS.len())] },
            keys_only: rng.random_ratio(1, 4),
            count_only: rng.random_ratio(1, 5),
            ..RangeQuery::new(range)
        }
    }
}

/// Checks a query, and two more pages of it. They begin at the last key, or just behind it.
fn check_pages(mvcc: &Mvcc, state: &KeyValueMap, mut query: RangeQuery) {
    for page in 0..3 {
        let (reply, expected) =
            (mvcc.range(&query).expect("readable").1, Model::range_of_state(state, &query));
        assert!(reply == expected, "counts {} and {}, page {page} of {query:?}", reply.count, expected.count);
        let Some(last) = reply.kvs.last().filter(|_| reply.more) else { return };
        let edge = [&last.key[..], &b"\0"[..page % 2]].concat().into();
        if query.order == SortOrder::Descend {
            query.range.end = RangeEnd::Before(edge);
        } else {
            query.range.start = edge;
        }
    }
}

fn run_history(seed: u64) {
    let (mut history, mut mvcc) = History::new(seed);
    let mut states = BTreeMap::new();
    for _ in 0..24 {
        history.write(&mvcc, 4000);
        states.insert(mvcc.revision(), history.live.clone());
        let random_revision = |history: &mut History| {
            *states.keys().nth(history.rng.random_range(0..states.len())).expect("there is one")
        };
        match history.rng.random_range(0..10) {
            0 => mvcc = Mvcc::open(Arc::clone(&history.store)).expect("opens"),
            1 => history.store.flush().expect("flushed"),
            2 => {
                let target = random_revision(&mut history);
                if target > mvcc.compacted_revision() {
                    let mut writer = mvcc.begin_write();
                    writer.compact(target.to_wire()).expect("compacted");
                    history.publish(writer);
                }
            }
            _ => drop(mvcc.physical_compaction_step(3000, usize::MAX).expect("swept")),
        }
        for _ in 0..6 {
            let at = random_revision(&mut history);
            let query = history.random_query(at);
            if at < mvcc.compacted_revision() {
                assert!(matches!(mvcc.range(&query), Err(ReadError::Compacted)));
            } else {
                check_pages(&mvcc, &states[&at], query);
            }
        }
    }
}

#[test]
fn reads_at_old_revisions_agree_with_the_model() {
    for seed in 0..6 {
        assert!(std::panic::catch_unwind(|| run_history(seed)).is_ok(), "history {seed} failed, see above");
    }
}

#[test]
fn reads_at_an_old_revision_agree_with_the_model_while_keys_are_written() {
    for seed in 0..2 {
        let (mut history, mvcc) = History::new(seed);
        (0..10).for_each(|_| history.write(&mvcc, 4000));
        let (at, state, is_writing) = (mvcc.revision(), history.live.clone(), AtomicBool::new(true));
        let queries: Vec<_> = (0..50).map(|_| history.random_query(at)).collect();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for query in queries.iter().cycle() {
                    check_pages(&mvcc, &state, query.clone());
                    if !is_writing.load(Ordering::Relaxed) {
                        break;
                    }
                }
            });
            (0..2000).for_each(|_| history.write(&mvcc, 40));
            is_writing.store(false, Ordering::Relaxed);
        });
    }
}

/// `etcdctl migrate` has written one version of each key, with the created and the modified index of v2 as its revisions.
#[test]
fn migrated_key_does_not_exist_before_its_only_version() {
    let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("opens"));
    let mut importer = Importer::new(&store);
    for (key, create, main, version) in [(b"a", 2, 2, 1), (b"b", 5, 9, 1), (b"c", 6, 10, 1), (b"c", 6, 11, 2)]
    {
        let held = Some(VersionData { create, version, lease: 0, value: b"v" });
        importer.add(&Version { main, sub: 0, key, held }).expect("added");
    }
    importer.finish_with_changes(Revision(11), None, &mut drop).expect("imported");
    let mvcc = Mvcc::open(store).expect("opens");
    let query = RangeQuery { at: Some(Revision(7)), ..RangeQuery::new(KeyRange::all()) };
    let reply = mvcc.range(&query).expect("readable").1;
    assert_eq!((reply.count, &reply.kvs[0].key[..]), (1, &b"a"[..]));
    let range = KeyRange { start: "a".into(), end: RangeEnd::Before("c".into()) };
    assert_eq!(mvcc.range(&RangeQuery { range, count_only: true, ..query }).expect("readable").1.count, 1);
}
