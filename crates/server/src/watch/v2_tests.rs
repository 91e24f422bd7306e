//! Tests v2 waits on a real keyspace, without a member.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use apply::{Entry, Machine};
use command::{Command, Effect};
use store::{Options, Store};
use types::v2::{Expiry, Path, Timestamp, Write};
use types::{Index, Term};

use super::*;
use crate::state::replicated::ReplicatedState;

/// A keyspace and the waits on it.
struct Bench {
    machine: Machine,
    state: Arc<CurrentState>,
    waits: Arc<Waits>,
}

fn machine() -> Machine {
    let store = Store::open(std::path::Path::new("/waits"), &Options::in_memory()).expect("open");
    Machine::open(Arc::new(store)).expect("open")
}

fn waits(prefix: Option<&str>) -> Arc<Waits> {
    Arc::new(Waits::new(Arc::new(Bridging::new(prefix, Arc::new(stdx::SystemClock)))))
}

impl Bench {
    fn new() -> Self {
        let machine = machine();
        let state = Arc::new(CurrentState::new(ReplicatedState::of(&machine)));
        Self { machine, state, waits: waits(None) }
    }

    /// Applies a write without delivering its events.
    fn apply(machine: &mut Machine, write: Write) -> Vec<Arc<Event>> {
        let data = Command::V2 { write, now: Timestamp(0) }.encode();
        let index = Index(machine.position().index.0 + 1);
        let applied =
            machine.apply(&[Entry { index, term: Term(1), data, awaited: vec![0] }]).expect("applied");
        let outcome = applied.outcomes.into_iter().flatten().next().expect("one outcome");
        match outcome.result {
            Ok(Effect::V2(Ok(events))) => events,
            other => panic!("{other:?}"),
        }
    }

    fn set(&mut self, path: &str) {
        let events = Self::apply(&mut self.machine, set(path, false));
        self.waits.tell(&events);
    }

    fn wait(&self, path: &str, stream: bool, since: Option<u64>) -> (u64, Box<dyn V2Events>) {
        let watch = Watch { path: Path::clean(path), recursive: true, stream, since };
        self.waits.begin(watch, &self.state).expect("it is readable").expect("in the history")
    }
}

fn set(path: &str, refresh: bool) -> Write {
    let (value, dir, expiry) = (bytes::Bytes::new(), false, Expiry::Never);
    Write::Set { path: Path::clean(path), value, dir, expiry, refresh }
}

/// Returns the indexes of the events that a wait delivers now, and whether it has ended.
fn told(events: &mut dyn V2Events) -> (Vec<u64>, bool) {
    let mut indexes = Vec::new();
    loop {
        let next = pin!(events.next());
        match next.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(news)) => indexes.push(news.event.index),
            Poll::Ready(None) => return (indexes, true),
            Poll::Pending => return (indexes, false),
        }
    }
}

/// Counts how often a task is woken.
#[derive(Default)]
struct Woken(AtomicUsize);

impl std::task::Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

/// A new keyspace already has an index, but no events.
#[test]
fn a_wait_on_an_unused_keyspace_sleeps() {
    let bench = Bench::new();
    for since in 1..5 {
        let (_, mut wait) = bench.wait("/a", false, Some(since));
        let woken = Arc::new(Woken::default());
        let next = pin!(wait.next());
        let is_pending = next.poll(&mut Context::from_waker(&Waker::from(Arc::clone(&woken)))).is_pending();
        assert_eq!((is_pending, woken.0.load(Ordering::SeqCst)), (true, 0), "since {since}");
    }
}

#[test]
fn the_first_event_ends_a_wait_and_a_stream_goes_on() {
    let mut bench = Bench::new();
    bench.set("/a");
    let (index, mut once) = bench.wait("/a", false, None);
    let (_, mut stream) = bench.wait("/a", true, None);
    assert_eq!((index, told(&mut *once)), (4, (vec![], false)));
    bench.set("/b");
    bench.set("/a");
    bench.set("/a/../a");
    assert_eq!(told(&mut *once), (vec![6], true));
    assert_eq!(told(&mut *stream), (vec![6, 7], false));
    assert_eq!(bench.waits.count(), 2);
    drop((once, stream));
    assert_eq!((bench.waits.count(), bench.waits.registry.lock().by_path.len()), (0, 0));
}

#[test]
fn what_is_past_is_told_first_and_nothing_is_told_twice() {
    let mut bench = Bench::new();
    for _ in 0..5 {
        bench.set("/a");
    }
    let (index, mut once) = bench.wait("/", false, Some(6));
    let (_, mut stream) = bench.wait("/", true, Some(6));
    let (_, mut later) = bench.wait("/", true, Some(10));
    assert_eq!(index, 8);
    // Applied before the wait starts, delivered after that.
    let events = Bench::apply(&mut bench.machine, set("/a", false));
    let (_, mut between) = bench.wait("/", true, Some(8));
    bench.waits.tell(&events);
    bench.set("/a");
    assert_eq!(told(&mut *once), (vec![6], true));
    assert_eq!(told(&mut *stream), (vec![6, 7, 8, 9, 10], false));
    assert_eq!(told(&mut *between), (vec![8, 9, 10], false));
    assert_eq!(told(&mut *later), (vec![10], false));
}

#[test]
fn large_events_fill_the_queue_earlier_and_the_end_of_service_ends_all() {
    let mut bench = Bench::new();
    let (_, mut slow) = bench.wait("/", true, None);
    for _ in 0..9 {
        let (path, value) = (Path::clean("/a"), vec![0; BYTES_WAITING_MAX / 4].into());
        let write = Write::Set { path, value, dir: false, expiry: Expiry::Never, refresh: false };
        let events = Bench::apply(&mut bench.machine, write);
        bench.waits.tell(&events);
    }
    assert!(slow_queue_max(&bench) <= 4);
    assert_eq!(told(&mut *slow), ((4..13).collect(), false));
    bench.set("/a");
    bench.waits.end_all();
    assert_eq!(told(&mut *slow), (vec![], true));
}

#[test]
fn a_slow_stream_reads_on_in_the_history_and_ends_when_that_has_forgotten() {
    let mut bench = Bench::new();
    let (_, mut slow) = bench.wait("/", true, None);
    let (_, mut too_slow) = bench.wait("/", true, None);
    for _ in 0..900 {
        bench.set("/a");
    }
    assert!(slow_queue_max(&bench) <= EVENTS_WAITING_MAX);
    assert_eq!(told(&mut *slow), ((4..904).collect(), false));
    for _ in 0..300 {
        bench.set("/a");
    }
    assert_eq!(told(&mut *slow), ((904..1204).collect(), false));
    let (indexes, over) = told(&mut *too_slow);
    assert_eq!((indexes, over), ((4..104).collect(), true));
    let watch = Watch { path: Path::clean("/"), recursive: true, stream: false, since: Some(203) };
    let refusal = bench.waits.begin(watch, &bench.state).expect("readable").err().expect("forgotten");
    assert_eq!((refusal.code, refusal.index), (401, 1203));
    assert_eq!(refusal.cause, "the requested history has been cleared [204/203]");
    assert_eq!(bench.waits.count(), 2);
}

fn slow_queue_max(bench: &Bench) -> usize {
    let registry = bench.waits.registry.lock();
    let waits = registry.by_path.values().flat_map(BTreeMap::values);
    waits.map(|wait| wait.state.lock().queue.len()).max().unwrap_or(0)
}

#[test]
fn a_refreshed_node_is_told_to_nobody() {
    let mut bench = Bench::new();
    bench.set("/a");
    let (_, mut stream) = bench.wait("/a", true, Some(4));
    let events = Bench::apply(&mut bench.machine, set("/a", true));
    bench.waits.tell(&events);
    bench.set("/a");
    assert_eq!(told(&mut *stream), (vec![4, 6], false));
}

#[test]
fn an_installed_snapshot_takes_nothing_from_a_wait() {
    let mut bench = Bench::new();
    bench.set("/a");
    let (_, mut once) = bench.wait("/a", false, None);
    let (_, mut stream) = bench.wait("/", true, None);
    let (_, mut future) = bench.wait("/", true, Some(7));
    let mut other = machine();
    for path in ["/a", "/b", "/a", "/a", "/c"] {
        Bench::apply(&mut other, set(path, false));
    }
    let replicated = ReplicatedState::of(&other);
    let old = bench.state.replace(Arc::clone(&replicated));
    bench.waits.resume(&old, &replicated);
    bench.machine = other;
    bench.set("/d");
    assert_eq!(told(&mut *once), (vec![6], true));
    assert_eq!(told(&mut *stream), (vec![5, 6, 7, 8, 9], false));
    assert_eq!(told(&mut *future), (vec![7, 8, 9], false));
}

/// A v3 keyspace that v2 shows, and the waits on it.
struct Bridge {
    machine: Machine,
    state: Arc<CurrentState>,
    waits: Arc<Waits>,
}

impl Bridge {
    fn new() -> Self {
        let machine = machine();
        let state = Arc::new(CurrentState::new(ReplicatedState::of(&machine)));
        Self { machine, state, waits: waits(Some("/p/")) }
    }

    fn apply(&mut self, command: &Command) -> mvcc::Changes {
        let index = Index(self.machine.position().index.0 + 1);
        let entry = Entry { index, term: Term(1), data: command.encode(), awaited: vec![0] };
        self.machine.apply(&[entry]).expect("applied").changes
    }

    fn tell(&self, changes: &mvcc::Changes) {
        let waits = &self.waits;
        let (wanted, mut tell) = (|event: &Event| waits.is_awaited(event), |events: &[_]| waits.tell(events));
        waits.bridging.events(&self.state.load(), changes, &wanted, &mut tell).expect("readable");
    }

    fn do_all(&mut self, command: &Command) {
        let changes = self.apply(command);
        self.tell(&changes);
    }

    fn wait(&self, stream: bool, since: Option<u64>) -> Result<(u64, Box<dyn V2Events>), Refusal> {
        let watch = Watch { path: Path::clean("/"), recursive: true, stream, since };
        self.waits.begin(watch, &self.state).expect("it is readable")
    }
}

/// A transaction that writes this many keys at one revision.
fn puts(keys: usize) -> Command {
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
fn all_events_of_a_revision_are_told_once_however_slow_the_stream_is() {
    let mut bridge = Bridge::new();
    let (index, mut live) = bridge.wait(true, None).expect("remembered");
    assert_eq!(index, 1);
    bridge.do_all(&puts(3));
    assert_eq!(told(&mut *live), (vec![2, 2, 2], false));
    // More events than the queue holds, and it is full in the middle of a revision.
    for _ in 0..4 {
        bridge.do_all(&puts(70));
    }
    let expect: Vec<u64> = (3..7).flat_map(|index| std::iter::repeat_n(index, 70)).collect();
    assert_eq!(told(&mut *live), (expect.clone(), false));
    let (_, mut past) = bridge.wait(true, Some(3)).expect("remembered");
    // Applied before the wait reads the history again, delivered after that.
    let changes = bridge.apply(&puts(2));
    let (_, mut between) = bridge.wait(true, Some(6)).expect("remembered");
    bridge.tell(&changes);
    assert_eq!(told(&mut *past), ([expect.clone(), vec![7, 7]].concat(), false));
    assert_eq!(told(&mut *between), ([vec![6; 70], vec![7, 7]].concat(), false));
    assert_eq!(told(&mut *live), (vec![7, 7], false));
    let (_, mut once) = bridge.wait(false, Some(5)).expect("remembered");
    assert_eq!(told(&mut *once), (vec![5], true));
}

#[test]
fn a_snapshot_brings_a_bridged_wait_what_it_missed_and_compaction_is_401() {
    let mut bridge = Bridge::new();
    let (_, mut live) = bridge.wait(true, None).expect("remembered");
    bridge.do_all(&puts(1));
    let mut other = Bridge::new();
    for _ in 0..3 {
        other.apply(&puts(2));
    }
    let replicated = ReplicatedState::of(&other.machine);
    let old = bridge.state.replace(Arc::clone(&replicated));
    bridge.waits.resume(&old, &replicated);
    bridge.machine = other.machine;
    bridge.do_all(&puts(1));
    assert_eq!(told(&mut *live), (vec![2, 3, 3, 4, 4, 5], false));
    bridge.do_all(&Command::Compact(4));
    let refusal = bridge.wait(false, Some(3)).err().expect("forgotten");
    assert_eq!((refusal.code, refusal.index), (401, 5));
    assert_eq!(refusal.cause, "the requested history has been cleared [4/3]");
}
