//! Tests v2 watches on a real keyspace, without a member.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use apply::{Entry, StateMachine};
use backend::{Options, Store};
use command::{Command, Effect};
use types::v2::{Expiry, Path, Timestamp, Write};
use types::{Author, Index, Term};

use super::*;
use crate::state::replicated::ReplicatedState;

/// A keyspace and the watches on it.
struct V2Fixture {
    machine: StateMachine,
    state: Arc<ReplicatedStateCell>,
    watches: Arc<V2Watches>,
}

fn state_machine() -> StateMachine {
    let store = Store::open_in_memory(&Options::in_memory()).expect("open");
    StateMachine::open(Arc::new(store)).expect("open")
}

fn new_v2_watches(prefix: Option<&str>) -> Arc<V2Watches> {
    Arc::new(V2Watches::new(Arc::new(V2Bridge::new(prefix, Arc::new(stdx::SystemClock)))))
}

impl V2Fixture {
    fn new() -> Self {
        let machine = state_machine();
        let state = Arc::new(ReplicatedStateCell::new(ReplicatedState::new(&machine)));
        Self { machine, state, watches: new_v2_watches(None) }
    }

    /// Applies a write without delivering its events.
    fn apply(machine: &mut StateMachine, write: Write) -> Vec<Arc<Event>> {
        let data = Command::V2 { write, now: Timestamp(0) }.encode(&Author::Nobody);
        let index = Index(machine.position().index.0 + 1);
        let applied =
            machine.apply(&[Entry { index, term: Term(1), data, awaited: vec![0] }]).expect("applied");
        let outcome = applied.outcomes.into_iter().flatten().next().expect("one outcome");
        match outcome.result {
            Ok(Effect::V2(Ok(events))) => events,
            other => panic!("{other:?}"),
        }
    }

    fn set_and_notify(&mut self, path: &str) {
        let events = Self::apply(&mut self.machine, set_request(path, false));
        self.watches.notify(&events);
    }

    fn watch(&self, path: &str, stream: bool, since: Option<u64>) -> (u64, Box<dyn V2Events>) {
        let watch = Watch { path: Path::clean(path), recursive: true, stream, since };
        self.watches.start_watch(watch, &self.state).expect("it is readable").expect("in the history")
    }
}

fn set_request(path: &str, refresh: bool) -> Write {
    let (value, dir, expiry) = (bytes::Bytes::new(), false, Expiry::Never);
    Write::Set { path: Path::clean(path), value, dir, expiry, refresh }
}

/// Returns the indexes of the events that a watch delivers now, and whether it has ended.
fn drain_events(events: &mut dyn V2Events) -> (Vec<u64>, bool) {
    let mut indexes = Vec::new();
    loop {
        let next = pin!(events.next());
        match next.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(shared)) => indexes.push(shared.event.index),
            Poll::Ready(None) => return (indexes, true),
            Poll::Pending => return (indexes, false),
        }
    }
}

/// Counts how often a task is woken.
#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl std::task::Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

/// A new keyspace already has an index, but no events.
#[test]
fn watch_on_keyspace_without_events_does_not_busy_loop() {
    let fixture = V2Fixture::new();
    for since in 1..5 {
        let (_, mut wait) = fixture.watch("/a", false, Some(since));
        let woken = Arc::new(WakeCounter::default());
        let next = pin!(wait.next());
        let is_pending = next.poll(&mut Context::from_waker(&Waker::from(Arc::clone(&woken)))).is_pending();
        assert_eq!((is_pending, woken.0.load(Ordering::SeqCst)), (true, 0), "since {since}");
    }
}

#[test]
fn first_event_ends_one_shot_watch_but_not_streaming_watch() {
    let mut fixture = V2Fixture::new();
    fixture.set_and_notify("/a");
    let (index, mut once) = fixture.watch("/a", false, None);
    let (_, mut stream) = fixture.watch("/a", true, None);
    assert_eq!((index, drain_events(&mut *once)), (4, (vec![], false)));
    fixture.set_and_notify("/b");
    fixture.set_and_notify("/a");
    fixture.set_and_notify("/a/../a");
    assert_eq!(drain_events(&mut *once), (vec![6], true));
    assert_eq!(drain_events(&mut *stream), (vec![6, 7], false));
    assert_eq!(fixture.watches.count(), 2);
    drop((once, stream));
    assert_eq!((fixture.watches.count(), fixture.watches.registry.lock().by_path.len()), (0, 0));
}

#[test]
fn history_is_delivered_first_without_duplicates() {
    let mut fixture = V2Fixture::new();
    for _ in 0..5 {
        fixture.set_and_notify("/a");
    }
    let (index, mut once) = fixture.watch("/", false, Some(6));
    let (_, mut stream) = fixture.watch("/", true, Some(6));
    let (_, mut later) = fixture.watch("/", true, Some(10));
    assert_eq!(index, 8);
    // Applied before the watch starts, delivered after that.
    let events = V2Fixture::apply(&mut fixture.machine, set_request("/a", false));
    let (_, mut between) = fixture.watch("/", true, Some(8));
    fixture.watches.notify(&events);
    fixture.set_and_notify("/a");
    assert_eq!(drain_events(&mut *once), (vec![6], true));
    assert_eq!(drain_events(&mut *stream), (vec![6, 7, 8, 9, 10], false));
    assert_eq!(drain_events(&mut *between), (vec![8, 9, 10], false));
    assert_eq!(drain_events(&mut *later), (vec![10], false));
}

#[test]
fn queue_is_limited_in_bytes_and_cancel_all_ends_watch() {
    let mut fixture = V2Fixture::new();
    let (_, mut slow) = fixture.watch("/", true, None);
    for _ in 0..9 {
        let (path, value) = (Path::clean("/a"), vec![0; BYTES_WAITING_MAX / 4].into());
        let write = Write::Set { path, value, dir: false, expiry: Expiry::Never, refresh: false };
        let events = V2Fixture::apply(&mut fixture.machine, write);
        fixture.watches.notify(&events);
    }
    assert!(longest_queue(&fixture) <= 4);
    assert_eq!(drain_events(&mut *slow), ((4..13).collect(), false));
    fixture.set_and_notify("/a");
    fixture.watches.cancel_all();
    assert_eq!(drain_events(&mut *slow), (vec![], true));
}

#[test]
fn slow_stream_catches_up_until_history_is_cleared() {
    let mut fixture = V2Fixture::new();
    let (_, mut slow) = fixture.watch("/", true, None);
    let (_, mut too_slow) = fixture.watch("/", true, None);
    for _ in 0..900 {
        fixture.set_and_notify("/a");
    }
    assert!(longest_queue(&fixture) <= EVENTS_WAITING_MAX);
    assert_eq!(drain_events(&mut *slow), ((4..904).collect(), false));
    for _ in 0..300 {
        fixture.set_and_notify("/a");
    }
    assert_eq!(drain_events(&mut *slow), ((904..1204).collect(), false));
    let (indexes, over) = drain_events(&mut *too_slow);
    assert_eq!((indexes, over), ((4..104).collect(), true));
    let watch = Watch { path: Path::clean("/"), recursive: true, stream: false, since: Some(203) };
    let error =
        fixture.watches.start_watch(watch, &fixture.state).expect("readable").err().expect("forgotten");
    assert_eq!((error.code, error.index), (401, 1203));
    assert_eq!(error.cause, "the requested history has been cleared [204/203]");
    assert_eq!(fixture.watches.count(), 2);
}

fn longest_queue(fixture: &V2Fixture) -> usize {
    let registry = fixture.watches.registry.lock();
    let waits = registry.by_path.values().flat_map(BTreeMap::values);
    waits.map(|wait| wait.state.lock().queue.len()).max().unwrap_or(0)
}

#[test]
fn ttl_refresh_notifies_no_watcher() {
    let mut fixture = V2Fixture::new();
    fixture.set_and_notify("/a");
    let (_, mut stream) = fixture.watch("/a", true, Some(4));
    let events = V2Fixture::apply(&mut fixture.machine, set_request("/a", true));
    fixture.watches.notify(&events);
    fixture.set_and_notify("/a");
    assert_eq!(drain_events(&mut *stream), (vec![4, 6], false));
}

#[test]
fn watch_misses_no_event_across_snapshot_install() {
    let mut fixture = V2Fixture::new();
    fixture.set_and_notify("/a");
    let (_, mut once) = fixture.watch("/a", false, None);
    let (_, mut stream) = fixture.watch("/", true, None);
    let (_, mut future) = fixture.watch("/", true, Some(7));
    let mut other = state_machine();
    for path in ["/a", "/b", "/a", "/a", "/c"] {
        V2Fixture::apply(&mut other, set_request(path, false));
    }
    let replicated = ReplicatedState::new(&other);
    let old = fixture.state.replace(Arc::clone(&replicated));
    fixture.watches.resume_after_snapshot_install(&old, &replicated);
    fixture.machine = other;
    fixture.set_and_notify("/d");
    assert_eq!(drain_events(&mut *once), (vec![6], true));
    assert_eq!(drain_events(&mut *stream), (vec![5, 6, 7, 8, 9], false));
    assert_eq!(drain_events(&mut *future), (vec![7, 8, 9], false));
}

/// A v3 keyspace that v2 shows, and the watches on it.
struct BridgeFixture {
    machine: StateMachine,
    state: Arc<ReplicatedStateCell>,
    watches: Arc<V2Watches>,
}

impl BridgeFixture {
    fn new() -> Self {
        let machine = state_machine();
        let state = Arc::new(ReplicatedStateCell::new(ReplicatedState::new(&machine)));
        Self { machine, state, watches: new_v2_watches(Some("/p/")) }
    }

    fn apply(&mut self, command: &Command) -> mvcc::Changes {
        let index = Index(self.machine.position().index.0 + 1);
        let entry = Entry { index, term: Term(1), data: command.encode(&Author::Nobody), awaited: vec![0] };
        self.machine.apply(&[entry]).expect("applied").changes
    }

    fn notify(&self, changes: &mvcc::Changes) {
        let waits = &self.watches;
        let (wanted, mut notify) =
            (|event: &Event| waits.is_watched(event), |events: &[_]| waits.notify(events));
        waits.bridge.emit_events(&self.state.load(), changes, &wanted, &mut notify).expect("readable");
    }

    fn apply_and_notify(&mut self, command: &Command) {
        let changes = self.apply(command);
        self.notify(&changes);
    }

    fn watch(&self, stream: bool, since: Option<u64>) -> Result<(u64, Box<dyn V2Events>), V2Error> {
        let watch = Watch { path: Path::clean("/"), recursive: true, stream, since };
        self.watches.start_watch(watch, &self.state).expect("it is readable")
    }
}

/// A transaction that writes this many keys at one revision.
fn txn_of_puts(keys: usize) -> Command {
    let put = |key: usize| {
        types::TxnOp::Put(types::Put {
            key: types::Key::new(format!("/p/{key:03}").into()).expect("not empty"),
            value: "v".into(),
            lease: types::LeaseId::NONE,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        })
    };
    let success = (0..keys).map(put).collect();
    Command::Txn(types::Txn { compare: Vec::new(), success, failure: Vec::new() })
}

#[test]
fn slow_bridged_stream_gets_each_event_once() {
    let mut bridge = BridgeFixture::new();
    let (index, mut live) = bridge.watch(true, None).expect("remembered");
    assert_eq!(index, 1);
    bridge.apply_and_notify(&txn_of_puts(3));
    assert_eq!(drain_events(&mut *live), (vec![2, 2, 2], false));
    // More events than the queue holds, and it is full in the middle of a revision.
    for _ in 0..4 {
        bridge.apply_and_notify(&txn_of_puts(70));
    }
    let expect: Vec<u64> = (3..7).flat_map(|index| std::iter::repeat_n(index, 70)).collect();
    assert_eq!(drain_events(&mut *live), (expect.clone(), false));
    let (_, mut past) = bridge.watch(true, Some(3)).expect("remembered");
    // Applied before the watch reads the history again, delivered after that.
    let changes = bridge.apply(&txn_of_puts(2));
    let (_, mut between) = bridge.watch(true, Some(6)).expect("remembered");
    bridge.notify(&changes);
    assert_eq!(drain_events(&mut *past), ([expect.clone(), vec![7, 7]].concat(), false));
    assert_eq!(drain_events(&mut *between), ([vec![6; 70], vec![7, 7]].concat(), false));
    assert_eq!(drain_events(&mut *live), (vec![7, 7], false));
    let (_, mut once) = bridge.watch(false, Some(5)).expect("remembered");
    assert_eq!(drain_events(&mut *once), (vec![5], true));
}

#[test]
fn bridged_watch_survives_snapshot_and_compaction_gives_401() {
    let mut bridge = BridgeFixture::new();
    let (_, mut live) = bridge.watch(true, None).expect("remembered");
    bridge.apply_and_notify(&txn_of_puts(1));
    let mut other = BridgeFixture::new();
    for _ in 0..3 {
        other.apply(&txn_of_puts(2));
    }
    let replicated = ReplicatedState::new(&other.machine);
    let old = bridge.state.replace(Arc::clone(&replicated));
    bridge.watches.resume_after_snapshot_install(&old, &replicated);
    bridge.machine = other.machine;
    bridge.apply_and_notify(&txn_of_puts(1));
    assert_eq!(drain_events(&mut *live), (vec![2, 3, 3, 4, 4, 5], false));
    bridge.apply_and_notify(&Command::Compact(4));
    let error = bridge.watch(false, Some(3)).err().expect("forgotten");
    assert_eq!((error.code, error.index), (401, 5));
    assert_eq!(error.cause, "the requested history has been cleared [4/3]");
}
