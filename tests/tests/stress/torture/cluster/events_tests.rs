//! Tests that the check of events finds each kind of violation, and accepts correct events.

use std::time::Duration;

use super::events::{WatchEvent, check_watch_events};
use super::history::{OpKind, Operation, Outcome};

/// Events of a key that is written twice, deleted and written again, and then the same with two additional keys.
fn valid_events() -> Vec<WatchEvent> {
    let put = |value: &str, revision, created, version, before: Option<(&str, i64)>| WatchEvent {
        key: "key-1".to_owned(),
        value: Some(value.to_owned()),
        revision,
        created,
        version,
        prev: before.map(|(value, revision)| (value.to_owned(), revision)),
    };
    let removal = WatchEvent {
        value: None,
        created: 0,
        version: 0,
        prev: Some(("b".to_owned(), 3)),
        ..put("", 4, 0, 0, None)
    };
    let part = |event: WatchEvent, number| WatchEvent { key: format!("key-1/{number}"), ..event };
    let made = put("d+2", 6, 6, 1, None);
    let gone = WatchEvent { revision: 7, prev: Some(("d+2".to_owned(), 6)), ..removal.clone() };
    vec![
        put("a", 2, 2, 1, None),
        put("b", 3, 2, 2, Some(("a", 2))),
        removal,
        put("c", 5, 5, 1, None),
        WatchEvent { created: 5, version: 2, prev: Some(("c".to_owned(), 5)), ..made.clone() },
        part(made.clone(), 0),
        part(made, 1),
        gone.clone(),
        part(gone.clone(), 0),
        part(gone, 1),
    ]
}

fn acknowledged_write(kind: OpKind, at: i64) -> Operation {
    let now = Duration::ZERO;
    Operation { client: 0, key: 1, kind, outcome: Outcome::Written(at), began: now, ended: now }
}

#[test]
fn correct_events_pass() {
    let operations =
        [acknowledged_write(OpKind::Put("a".to_owned()), 2), acknowledged_write(OpKind::Delete, 4)];
    check_watch_events(&valid_events(), 7, &operations).expect("the events are correct");
}

#[test]
fn each_wrong_event_is_detected() {
    let refused = |change: fn(&mut Vec<WatchEvent>)| {
        let mut events = valid_events();
        change(&mut events);
        check_watch_events(&events, 7, &[acknowledged_write(OpKind::Put("b".to_owned()), 3)]).is_err()
    };
    assert!(refused(|events| drop(events.remove(1))), "an event is missing");
    assert!(refused(|events| drop(events.pop())), "the last event is missing");
    assert!(refused(|events| events.insert(1, events[0].clone())), "an event came twice");
    assert!(refused(|events| events.swap(0, 1)), "two events came in the wrong order");
    assert!(refused(|events| drop(events.remove(5))), "one key of a transaction is missing");
    assert!(refused(|events| events.swap(5, 6)), "keys of a transaction came in another order");
    assert!(refused(|events| drop(events.remove(8))), "one key of a removal is missing");
    assert!(refused(|events| events[6].prev = Some(("c".to_owned(), 5))), "a key that was not there before");
    assert!(refused(|events| events[1].prev = None), "the previous value is missing");
    assert!(refused(|events| events[1].version = 1), "the version is wrong");
    assert!(refused(|events| events[3].created = 2), "the create revision is wrong");
    assert!(refused(|events| events[0].key = "other".to_owned()), "the event does not match the filter");
    assert!(refused(|events| events[1].value = Some("x".to_owned())), "a value that was not written");
}
