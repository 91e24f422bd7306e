//! A compaction cancels a running watch only if its client is the cause of its lag.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use backend::{Options, Store};
use mvcc::Mvcc;
use types::{Key, KeyRange, LeaseId, Put, Revision, WatchSpec};
use watch::{Body, HistoryDemand, Hub, Limits, Outbox, StreamId, TakeResult};

const STREAM: StreamId = StreamId(1);
const UPDATES: usize = 200;

/// A watch of a key whose updates have not reached the hub, and are compacted. Its outbox has room for one event.
struct LaggingWatch {
    mvcc: Arc<Mvcc>,
    hub: Hub,
    outbox: Arc<Outbox>,
    now: Instant,
    events: usize,
    cancellations: usize,
}

pub(crate) fn spec(start: Option<Revision>) -> WatchSpec {
    WatchSpec {
        range: KeyRange::all(),
        start,
        progress_notify: false,
        without_puts: false,
        without_deletes: false,
        prev_kv: true,
        fragment: false,
        id: None,
    }
}

impl LaggingWatch {
    fn new() -> Self {
        let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("opens"));
        let mvcc = Arc::new(Mvcc::open(Arc::clone(&store)).expect("opens"));
        mvcc.retain_history();
        let limits = Limits { replies_max: 1, piece_changes_max: 1, ..Limits::default() };
        let (mut hub, outbox, now) = (Hub::new(Arc::clone(&mvcc), limits), Arc::default(), Instant::now());
        hub.open(STREAM, Arc::clone(&outbox), false);
        hub.create(STREAM, &spec(None), now);
        let key = Key::new("key".into()).expect("not empty");
        let put = Put {
            key,
            value: "v".into(),
            lease: LeaseId::NONE,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        let (mut writer, mut batch) = (mvcc.begin_write(), store.batch());
        for _ in 0..UPDATES {
            writer.put(&put).expect("written");
        }
        writer.compact(writer.revision().0 as i64).expect("compacted");
        writer.stage(&mut batch);
        store.write(batch).expect("written");
        writer.publish();
        Self { mvcc, hub, outbox, now, events: 0, cancellations: 0 }
    }

    /// Lets time pass, and sweeps what is released. Returns whether that is everything.
    fn release_after(&mut self, seconds: u64) -> bool {
        self.now += Duration::from_secs(seconds);
        let is_released = self.hub.release_history(self.mvcc.compacted_revision(), None, self.now);
        while !self.mvcc.physical_compaction_step(100, usize::MAX).expect("swept").done {}
        is_released
    }

    /// Like [`Self::release_after`], while the stream waits for its client.
    fn release_after_waiting(&mut self, millis: u64) -> bool {
        self.outbox.set_waiting_for_client(true, self.now);
        self.now += Duration::from_millis(millis);
        self.outbox.set_waiting_for_client(false, self.now);
        self.release_after(0)
    }

    /// The client takes its replies, and the hub fills the outbox again. Returns whether there were any.
    fn read(&mut self) -> bool {
        let mut replies = VecDeque::new();
        let taken = self.outbox.poll_take(&mut Context::from_waker(Waker::noop()), &mut replies);
        if taken == Poll::Ready(TakeResult::Replies { room: true }) {
            self.hub.unblock(STREAM);
        }
        for reply in replies {
            self.cancellations += usize::from(matches!(reply.body, Body::Canceled { .. }));
            if let Body::Events { events, .. } = reply.body {
                assert_eq!(events[0].event.prev.is_some(), self.events > 0);
                self.events += events.len();
            }
        }
        self.hub.on_changes_dropped();
        while let Some(fetch) = self.hub.next_fetch() {
            self.hub.on_history_fetched(fetch.run()).expect("readable");
        }
        taken.is_ready()
    }
}

#[test]
fn history_is_retained_for_as_long_as_the_member_lags() {
    let mut watch = LaggingWatch::new();
    assert!(!watch.release_after(0) && !watch.release_after(3600));
    watch.hub.on_changes_dropped();
    assert!(!watch.release_after(3600));
    while watch.read() {}
    assert_eq!((watch.events, watch.cancellations), (UPDATES, 0));
    assert!(watch.release_after(0));
    assert_eq!(watch.mvcc.physical_compaction_backlog().expect("readable"), 0);
}

#[test]
fn reading_client_gets_retained_history_and_new_watch_does_not() {
    let mut watch = LaggingWatch::new();
    watch.hub.create(STREAM, &spec(Some(Revision(100))), watch.now);
    while watch.read() {
        watch.release_after(watch.events as u64 % 2);
    }
    assert_eq!((watch.events, watch.cancellations), (UPDATES, 1));
}

#[test]
fn stalled_client_loses_retained_history() {
    let mut watch = LaggingWatch::new();
    watch.read();
    assert_eq!([0, 2, 1].map(|seconds| watch.release_after(seconds)), [false, false, true]);
    while watch.read() {}
    assert_eq!((watch.events, watch.cancellations), (1, 1));
}

#[test]
fn slow_client_retains_history_for_a_limited_time() {
    let mut watch = LaggingWatch::new();
    while watch.read() {
        watch.release_after(2);
    }
    assert_eq!((watch.events, watch.cancellations), (61, 1));
}

#[test]
fn demand_takes_the_history_only_from_a_client_that_causes_the_lag() {
    for (demand, member_millis, expected) in [
        (HistoryDemand::None, 0, (UPDATES, 0)),
        (HistoryDemand::Removal, 0, (10, 1)),
        (HistoryDemand::Space, 0, (10, 1)),
        (HistoryDemand::Space, 200, (UPDATES, 0)),
    ] {
        let mut watch = LaggingWatch::new();
        watch.hub.set_history_demand(demand);
        while watch.read() {
            watch.release_after_waiting(200);
            watch.now += Duration::from_millis(member_millis);
        }
        assert_eq!((watch.events, watch.cancellations), expected, "{demand:?}");
    }
}

#[test]
fn slow_client_retains_nothing_while_its_next_events_are_read() {
    let mut watch = LaggingWatch::new();
    watch.hub.on_changes_dropped();
    assert!(!watch.release_after_waiting(2000));
    watch.hub.set_history_demand(HistoryDemand::Removal);
    assert!(watch.release_after(0));
}

#[test]
fn stalled_client_is_canceled_rather_than_left_without_previous_values() {
    let mut watch = LaggingWatch::new();
    // One event is in the outbox, and only the last one is not.
    while watch.events < UPDATES - 2 {
        watch.read();
    }
    assert_eq!([0, 3].map(|seconds| watch.release_after(seconds)), [false, true]);
    while watch.read() {}
    assert_eq!((watch.events, watch.cancellations), (UPDATES - 1, 1));
}

#[test]
fn watch_from_the_compacted_revision_gets_its_event_without_the_previous_value() {
    let mut watch = LaggingWatch::new();
    watch.hub.close(STREAM);
    assert!(watch.release_after(0));
    watch.outbox = Arc::default();
    watch.hub.open(STREAM, Arc::clone(&watch.outbox), false);
    watch.hub.create(STREAM, &spec(Some(watch.mvcc.compacted_revision())), watch.now);
    while watch.read() {}
    assert_eq!((watch.events, watch.cancellations), (1, 0));
}
