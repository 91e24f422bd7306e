//! Applies random v2 requests to both the bridge and the native v2 keyspace, which is tested against its own model.
//! Responses, errors, listings, expirations and events must be equal, except for what `normalize_node` removes.

use proptest::prelude::*;
use types::v2::{Action, Condition, Node, Watch};
use v2store::V2Store;

use super::*;

const SECOND_NS: i64 = 1_000_000_000;

/// A request, generated without knowledge of the tree.
#[derive(Clone, Debug)]
struct RandomRequest {
    kind: u8,
    path: &'static str,
    value: &'static str,
    ttl: u8,
    flags: u8,
    /// Use the current index of the node in the condition.
    right: bool,
    wait_s: u8,
}

fn arb_requests() -> impl Strategy<Value = Vec<RandomRequest>> {
    let paths = prop::sample::select(vec![
        "/", "/a", "/b", "/a/b", "/a/c", "/a/b/c", "/a/b/d", "/a-b", "/a/_h", "/_h/x", "/q", "/ä/b", "/a.b/c",
    ]);
    let values = prop::sample::select(vec!["", "x", "y"]);
    let step = (0..7_u8, paths, values, 0..12_u8, any::<u8>(), any::<bool>(), 0..3_u8);
    let step = step.prop_map(|(kind, path, value, ttl, flags, right, wait_s)| RandomRequest {
        kind,
        path,
        value,
        ttl,
        flags,
        right,
        wait_s,
    });
    prop::collection::vec(step, 1..60)
}

fn to_v2_write(step: &RandomRequest, fixture: &Fixture, now: Timestamp) -> Write {
    let path = Path::clean(step.path);
    let value = Bytes::from_static(step.value.as_bytes());
    let expiry = if step.ttl < 5 { Expiry::from_ttl(now, u64::from(step.ttl) + 1) } else { Expiry::Never };
    let (dir, refresh) = (step.flags & 1 > 0, step.flags & 6 == 6);
    let here = fixture.get(step.path, false, now).map(|event| event.node);
    let condition = Condition {
        prev_value: (step.flags & 8 > 0).then(|| value.clone()),
        prev_index: Some(if step.right { here.map_or(9, |node| node.modified_index) } else { 7 }),
    };
    match step.kind {
        0 => Write::Set { path, value, dir, expiry, refresh },
        1 => Write::Create { path, value, dir, expiry, in_order: false },
        2 => Write::Create { path, value, dir, expiry, in_order: true },
        3 => Write::Update { path, value, expiry, refresh },
        4 => Write::CompareAndSwap { path, condition, value, expiry, refresh },
        5 => Write::Delete { path, dir, recursive: step.flags & 2 > 0 },
        _ => Write::CompareAndDelete { path, condition },
    }
}

/// Removes the documented differences (docs/COMPATIBILITY.md): indexes of directories, and the created index of
/// replaced files.
fn normalize_node(node: &Node) -> Node {
    let modified_index = if node.dir { 0 } else { node.modified_index };
    Node {
        created_index: 0,
        modified_index,
        nodes: node.nodes.iter().map(normalize_node).collect(),
        ..node.clone()
    }
}

fn normalize_event(event: &Event) -> Event {
    let prev_node = event.prev_node.as_ref().map(normalize_node);
    Event { node: normalize_node(&event.node), prev_node, ..event.clone() }
}

/// An event as received by a watcher, without times, since those of ended leases are unknown.
fn to_watch_event(event: &Event) -> Event {
    let timeless = |node: Node| Node { expiration: None, ttl: 0, ..node };
    let event = normalize_event(event);
    let replaces_file = event.action == Action::Set && event.node.dir;
    // If a file became a directory, the previous node is missing.
    let prev_node = event.prev_node.filter(|_| !replaces_file).map(timeless);
    Event { node: timeless(event.node), prev_node, ..event }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn bridge_agrees_with_native_v2_store(steps in arb_requests()) {
        let mut fixture = Fixture::new();
        let store = Store::open_in_memory(&Options::in_memory()).expect("open");
        let v2 = V2Store::open(&store).expect("open");
        let mut now = Timestamp(1_700_000_000 * SECOND_NS);
        let own = |write: &Write, now| {
            let mut batch = store.batch();
            v2.apply(write, now, &mut batch)
        };
        for step in &steps {
            now.0 += i64::from(step.wait_s) * SECOND_NS + 1;
            own(&Write::Expire { now, nodes_max: u64::MAX }, now).expect("expired");
            fixture.expire_leases(now);
            let write = to_v2_write(step, &fixture, now);
            let revision = fixture.mvcc.revision();
            let (ours, theirs) = (fixture.apply_v2_write(&write, now), own(&write, now));
            let theirs = theirs.map(|events| normalize_event(&events[0]));
            prop_assert_eq!(ours.as_ref().map(normalize_event).map_err(Clone::clone), theirs, "{:?}", write);
            let made = u64::from(ours.is_ok());
            prop_assert_eq!(fixture.mvcc.revision().0, revision.0 + made, "one revision per successful write");
            for (path, recursive) in [("/", false), ("/", true), ("/a", false), ("/a/b", true), (step.path, true)] {
                let get = Get { path: Path::clean(path), recursive, sorted: true };
                let (ours, theirs) = (fixture.get(path, recursive, now), v2.get(&get, now));
                let ours = ours.as_ref().map(normalize_event).map_err(Clone::clone);
                prop_assert_eq!(ours, theirs.as_ref().map(normalize_event).map_err(Clone::clone), "{} after {:?}", path, write);
            }
            for (id, info) in fixture.leases.list() {
                prop_assert!(info.deadline.is_some() && fixture.leases.key_count(id) > 0, "a lease without a key");
            }
        }
        let everything = Watch { path: Path::clean("/"), recursive: true, stream: true, since: Some(4) };
        let theirs = v2.events_since(&everything, 4, usize::MAX).expect("remembered").events;
        let is_hidden = |event: &Event| event.node.key.contains("/_");
        let theirs: Vec<Event> = theirs.iter().filter(|event| !is_hidden(event)).map(|event| to_watch_event(event)).collect();
        for events_max in [1, 3, 1000] {
            let ours = fixture.events_since(4, events_max);
            let ours: Vec<Event> = ours.iter().filter(|event| !is_hidden(event)).map(|event| to_watch_event(event)).collect();
            prop_assert_eq!(&ours, &theirs, "by {}", events_max);
        }
    }
}
