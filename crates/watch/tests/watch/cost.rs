//! The cost of watches, counted in allocations and reads of the database.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use allocation_counter::measure;
use backend::{Options, ReadStats, Store};
use bytes::Bytes;
use mvcc::{Changes, Mvcc};
use types::{DeleteRange, Key, KeyRange, LeaseId, Put, RangeEnd, Revision, WatchSpec};
use watch::{Hub, Limits, Outbox, Reply, StreamId};

struct Bench {
    store: Arc<Store>,
    mvcc: Arc<Mvcc>,
    hub: Hub,
}

impl Bench {
    fn new() -> Self {
        // With less memory, RocksDB flushes by itself. Meanwhile there are two memtables, and a lookup counts twice.
        let options = Options { memory_bytes: 256 << 20, ..Options::in_memory() };
        let store = Arc::new(Store::open_in_memory(&options).expect("open"));
        let mvcc = Arc::new(Mvcc::open(Arc::clone(&store)).expect("open"));
        let hub = Hub::new(Arc::clone(&mvcc), Limits::default());
        Self { store, mvcc, hub }
    }

    /// Publishes one put per key.
    fn put(&self, keys: impl Iterator<Item = String>) -> Changes {
        let mut writer = self.mvcc.begin_write();
        for key in keys {
            let put = Put {
                key: Key::new(key.into()).expect("not empty"),
                value: Bytes::from_static(&[b'v'; 100]),
                lease: LeaseId::NONE,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            };
            writer.put(&put).expect("put");
        }
        self.commit_and_publish(writer)
    }

    /// Deletes the keys of a range at one revision.
    fn delete(&self, range: KeyRange) -> Changes {
        let mut writer = self.mvcc.begin_write();
        writer.delete_range(&DeleteRange { range, prev_kv: false }).expect("deleted");
        self.commit_and_publish(writer)
    }

    fn commit_and_publish(&self, mut writer: mvcc::Writer<'_>) -> Changes {
        let mut batch = self.store.batch();
        writer.stage(&mut batch);
        self.store.write(batch).expect("written");
        writer.publish()
    }

    /// Serves the lagging watches until there are none.
    fn sync_lagging_watchers(&mut self) {
        while let Some(fetch) = self.hub.next_fetch() {
            self.hub.on_history_fetched(fetch.run()).expect("readable");
        }
    }

    fn watch(&mut self, stream: u64, key: String, start: Option<u64>) {
        self.watch_range(stream, KeyRange { start: key.into(), end: RangeEnd::Single }, start, false);
    }

    fn watch_range(&mut self, stream: u64, range: KeyRange, start: Option<u64>, prev_kv: bool) {
        let spec = WatchSpec {
            range,
            start: start.map(Revision),
            progress_notify: false,
            without_puts: false,
            without_deletes: false,
            prev_kv,
            fragment: false,
            id: None,
        };
        self.hub.create(StreamId(stream), &spec, Instant::now());
    }

    fn open_streams(&mut self, streams: u64) -> Vec<Arc<Outbox>> {
        let open = |stream| {
            let outbox = Arc::new(Outbox::default());
            self.hub.open(StreamId(stream), Arc::clone(&outbox), false);
            outbox
        };
        (0..streams).map(open).collect()
    }
}

/// Reads all waiting replies. Returns the number of events.
fn drain_outboxes(bench: &mut Bench, outboxes: &[Arc<Outbox>], replies: &mut VecDeque<Reply>) -> usize {
    let mut events = 0;
    for (stream, outbox) in (0..).zip(outboxes) {
        let mut context = Context::from_waker(Waker::noop());
        if let Poll::Ready(taken) = outbox.poll_take(&mut context, replies) {
            if taken == (watch::TakeResult::Replies { room: true }) {
                bench.hub.unblock(StreamId(stream));
            }
            for reply in replies.drain(..) {
                if let watch::Body::Events { events: some, .. } = reply.body {
                    events += some.len();
                }
            }
        }
    }
    events
}

fn large_values_key_range() -> KeyRange {
    KeyRange { start: "large/".into(), end: RangeEnd::Before("large0".into()) }
}

#[test]
fn resumed_watch_loads_only_its_own_values() {
    let mut bench = Bench::new();
    let outboxes = bench.open_streams(1);
    bench.put((0..2_000).map(|number| format!("large/{number}")));
    bench.delete(large_values_key_range());
    bench.put(["small", "small"].map(String::from).into_iter());
    bench.watch_range(0, KeyRange { start: "small".into(), end: RangeEnd::Single }, Some(1), true);
    let ((), effort) = ReadStats::measure(|| bench.sync_lagging_watchers());
    assert_eq!((drain_outboxes(&mut bench, &outboxes, &mut VecDeque::new()), effort.gets), (2, 3));
}

#[test]
fn previous_values_of_a_large_delete_do_not_delay_other_watches() {
    const KEYS: usize = 20_000;
    let mut bench = Bench::new();
    let outboxes = bench.open_streams(2);
    bench.put((0..KEYS).map(|number| format!("large/{number}")));
    bench.watch_range(0, large_values_key_range(), None, true);
    bench.watch_range(1, large_values_key_range(), None, false);
    let changes = bench.delete(large_values_key_range());
    let ((), effort) = ReadStats::measure(|| bench.hub.apply(changes).expect("delivered"));
    assert_eq!(effort, ReadStats::default(), "previous values were read while other watches wait");
    assert_eq!(drain_outboxes(&mut bench, &outboxes, &mut VecDeque::new()), KEYS);
    bench.sync_lagging_watchers();
    assert_eq!(
        (drain_outboxes(&mut bench, &outboxes, &mut VecDeque::new()), bench.hub.counts().lagging),
        (KEYS, 0)
    );
}

#[test]
fn values_of_a_large_revision_are_read_in_one_pass_over_their_blocks() {
    const KEYS: usize = 20_000;
    let mut bench = Bench::new();
    let outboxes = bench.open_streams(1);
    bench.put((0..KEYS).map(|number| format!("large/{number}")));
    let deleted = bench.delete(large_values_key_range()).until;
    bench.store.flush().expect("flushed");
    bench.watch_range(0, large_values_key_range(), Some(deleted.0), true);
    let ((), effort) = ReadStats::measure(|| bench.sync_lagging_watchers());
    assert_eq!(drain_outboxes(&mut bench, &outboxes, &mut VecDeque::new()), KEYS);
    assert!(effort.blocks < KEYS as u64 / 10, "{effort:?}");
}

#[test]
fn idle_watch_takes_at_most_200_bytes() {
    const WATCHES: u64 = 100_000;
    let mut bench = Bench::new();
    let outboxes = bench.open_streams(10);
    let allocated = measure(|| {
        for at in 0..WATCHES {
            bench.watch(at % 10, format!("/registry/pods/{at:012}"), None);
            if at % 1000 == 999 {
                drain_outboxes(&mut bench, &outboxes, &mut VecDeque::new());
            }
        }
    });
    assert!((1..=200).contains(&(allocated.bytes_current / WATCHES.cast_signed())), "{allocated:?}");
}

/// Delivers `changes` as 1,000 events, and returns the number of allocations. The database must not be read.
fn count_delivery_allocations(bench: &mut Bench, outboxes: &[Arc<Outbox>], changes: Changes) -> u64 {
    let mut replies = VecDeque::with_capacity(1000);
    let (allocated, reads) = ReadStats::measure(|| {
        measure(|| {
            bench.hub.apply(changes).expect("undamaged");
            assert_eq!(drain_outboxes(bench, outboxes, &mut replies), 1000);
        })
    });
    assert_eq!(reads, ReadStats::default());
    allocated.count_total
}

#[test]
fn event_for_many_watches_is_built_once() {
    for streams in [1, 10, 1000] {
        let mut bench = Bench::new();
        let outboxes = bench.open_streams(streams);
        (0..1000).for_each(|at| bench.watch(at % streams, "key".to_owned(), None));
        drain_outboxes(&mut bench, &outboxes, &mut VecDeque::new());
        for _ in 0..20 {
            let changes = bench.put(std::iter::once("key".to_owned()));
            let count = count_delivery_allocations(&mut bench, &outboxes, changes);
            assert!(count <= 100 + 2 * streams, "{count} allocations for {streams} streams");
        }
    }
}

#[test]
fn events_of_many_keys_need_few_allocations_each() {
    let mut bench = Bench::new();
    let outboxes = bench.open_streams(10);
    (0..1000).for_each(|at| bench.watch(at % 10, format!("key{at}"), None));
    drain_outboxes(&mut bench, &outboxes, &mut VecDeque::new());
    for _ in 0..20 {
        let changes = bench.put((0..1000).map(|at| format!("key{at}")));
        let count = count_delivery_allocations(&mut bench, &outboxes, changes);
        assert!(count <= 6 * 1000, "{count} allocations");
    }
}

#[test]
fn lagging_watches_share_one_pass_over_the_history() {
    const CHANGES: usize = 100_000;
    let mut bench = Bench::new();
    for from in (0..CHANGES).step_by(1000) {
        drop(bench.put((from..from + 1000).map(|at| format!("key{}", at % 10_000))));
    }
    let outboxes = bench.open_streams(100);
    (0..10_000).for_each(|at| bench.watch(at % 100, format!("key{at}"), Some(2)));
    let mut replies = VecDeque::new();
    let (mut events, mut chunks) = (0, 0);
    let (allocated, reads) = ReadStats::measure(|| {
        measure(|| {
            while let Some(fetch) = bench.hub.next_fetch() {
                bench.hub.on_history_fetched(fetch.run()).expect("undamaged");
                events += drain_outboxes(&mut bench, &outboxes, &mut replies);
                chunks += 1;
            }
        })
    });
    assert_eq!((events, bench.hub.counts().lagging), (CHANGES, 0));
    assert!(chunks <= 2 * CHANGES / 1000, "{chunks} pieces were read");
    assert!(reads.gets <= CHANGES as u64, "{reads:?}");
    assert!(allocated.count_total <= 15 * CHANGES as u64, "{allocated:?}");
}
