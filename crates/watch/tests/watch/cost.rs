//! The cost of watches: memory of idle watches, and the time to deliver an event to a thousand of them. Prints the
//! measurements, and only asserts bounds that a worse complexity would exceed.

use std::collections::VecDeque;
use std::process::Command;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use std::{env, thread};

use bytes::Bytes;
use mvcc::{Changes, Mvcc};
use store::{Options, ReadStats, Store};
use types::{DeleteRange, Key, KeyRange, LeaseId, Put, RangeEnd, Revision, WatchSpec};
use watch::{Hub, Limits, Outbox, Reply, StreamId};

struct Bench {
    store: Arc<Store>,
    mvcc: Arc<Mvcc>,
    hub: Hub,
}

impl Bench {
    fn new() -> Self {
        let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("open"));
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

/// The processor time used by this thread.
fn processor_time() -> Duration {
    let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux");
    let taken = schedstat.split(' ').next().and_then(|taken| taken.parse().ok());
    Duration::from_nanos(taken.expect("a number"))
}

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("Linux");
    let pages: usize = statm.split(' ').nth(1).expect("two numbers").parse().expect("a number");
    pages * 4096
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
fn watch_memory_and_delivery_time_are_bounded() {
    // Memory is measured for the whole process, which `cargo test` shares between tests.
    const ALONE: &str = "TESTS_OWN_PROCESS";
    if env::var_os(ALONE).is_none() {
        let mut command = Command::new(env::current_exe().expect("this program"));
        command.args(["--nocapture", "--exact", thread::current().name().expect("the name of the test")]);
        let output = command.env(ALONE, "1").output().expect("it starts");
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
        return;
    }
    measure_idle_memory();
    for streams in [1, 10, 1000] {
        measure_one_key_fan_out(streams);
    }
    measure_delivery_with_many_keys();
    measure_catch_up();
}

fn measure_idle_memory() {
    const WATCHES: usize = 100_000;
    let mut bench = Bench::new();
    let outboxes = bench.open_streams(10);
    let before = resident_bytes();
    for at in 0..WATCHES {
        bench.watch(at as u64 % 10, format!("/registry/pods/{at:012}"), None);
        if at % 1000 == 999 {
            drain_outboxes(&mut bench, &outboxes, &mut VecDeque::new());
        }
    }
    let each = resident_bytes().saturating_sub(before) / WATCHES;
    eprintln!("{each} bytes for an idle watch, with a key of 26 bytes");
    assert!(each <= 200, "{each} bytes for an idle watch");
}

fn measure_one_key_fan_out(streams: u64) {
    const PUTS: usize = 2_000;
    let mut bench = Bench::new();
    let outboxes = bench.open_streams(streams);
    (0..1000).for_each(|at| bench.watch(at % streams, "key".to_owned(), None));
    let mut replies = VecDeque::new();
    drain_outboxes(&mut bench, &outboxes, &mut replies);
    let (mut events, mut taken) = (0, Duration::ZERO);
    for _ in 0..PUTS {
        let changes = bench.put(std::iter::once("key".to_owned()));
        let began = processor_time();
        bench.hub.apply(changes).expect("undamaged");
        events += drain_outboxes(&mut bench, &outboxes, &mut replies);
        taken += processor_time().saturating_sub(began);
    }
    assert_eq!(events, PUTS * 1000);
    check_time_per_event(&format!("1 key to 1000 watches of {streams} streams"), events, taken);
}

fn measure_delivery_with_many_keys() {
    const PUTS: usize = 200;
    let mut bench = Bench::new();
    let outboxes = bench.open_streams(10);
    (0..1000).for_each(|at| bench.watch(at % 10, format!("key{at}"), None));
    let mut replies = VecDeque::new();
    drain_outboxes(&mut bench, &outboxes, &mut replies);
    let (mut events, mut taken) = (0, Duration::ZERO);
    for _ in 0..PUTS {
        let changes = bench.put((0..1000).map(|at| format!("key{at}")));
        let began = processor_time();
        bench.hub.apply(changes).expect("undamaged");
        events += drain_outboxes(&mut bench, &outboxes, &mut replies);
        taken += processor_time().saturating_sub(began);
    }
    assert_eq!(events, PUTS * 1000);
    check_time_per_event("1000 keys to one watch each, of 10 streams", events, taken);
}

fn measure_catch_up() {
    const CHANGES: usize = 100_000;
    let mut bench = Bench::new();
    for from in (0..CHANGES).step_by(1000) {
        drop(bench.put((from..from + 1000).map(|at| format!("key{}", at % 10_000))));
    }
    let outboxes = bench.open_streams(100);
    (0..10_000).for_each(|at| bench.watch(at % 100, format!("key{at}"), Some(2)));
    let mut replies = VecDeque::new();
    let (mut events, mut chunks) = (0, 0);
    let began = processor_time();
    while let Some(fetch) = bench.hub.next_fetch() {
        bench.hub.on_history_fetched(fetch.run()).expect("undamaged");
        events += drain_outboxes(&mut bench, &outboxes, &mut replies);
        chunks += 1;
    }
    assert_eq!((events, bench.hub.counts().lagging), (CHANGES, 0));
    check_time_per_event(
        &format!("10,000 lagging watches, {chunks} pieces of history"),
        events,
        processor_time().saturating_sub(began),
    );
    assert!(chunks <= 2 * CHANGES / 1000, "{chunks} pieces were read");
}

fn check_time_per_event(what: &str, events: usize, taken: Duration) {
    let each = taken.as_nanos() / events as u128;
    eprintln!("{what}: {events} events in {taken:?}, {each} ns each");
    assert!(each < 20_000, "{each} ns for an event");
}
