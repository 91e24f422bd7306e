//! Tests that the check finds each kind of violation, and accepts valid histories.

use std::time::Duration;

use super::history::{OpKind, Operation, Outcome};
use super::linearizability::check_linearizable;

/// An operation on key 0 with its start and end in milliseconds.
fn timed_operation(kind: OpKind, outcome: Outcome, began: u64, ended: u64) -> Operation {
    let (began, ended) = (Duration::from_millis(began), Duration::from_millis(ended));
    Operation { client: 0, key: 0, kind, outcome, began, ended }
}

fn put_operation(value: &str, at: i64, began: u64, ended: u64) -> Operation {
    timed_operation(OpKind::Put(value.to_owned()), Outcome::Written(at), began, ended)
}

fn put_with_unknown_outcome(value: &str, began: u64) -> Operation {
    timed_operation(OpKind::Put(value.to_owned()), Outcome::Unknown, began, began + 1)
}

fn successful_cas(expected: i64, value: &str, at: i64, began: u64) -> Operation {
    timed_operation(OpKind::Swap(expected, value.to_owned()), Outcome::Written(at), began, began + 1)
}

fn get_operation(at: i64, seen: Option<(&str, i64)>, began: u64, ended: u64) -> Operation {
    let seen = seen.map(|(value, written)| (value.to_owned(), written));
    timed_operation(OpKind::Get, Outcome::Read(at, seen), began, ended)
}

fn failed_cas(expected: i64, at: i64, seen: Option<(&str, i64)>, began: u64) -> Operation {
    Operation {
        kind: OpKind::Swap(expected, "unwritten".to_owned()),
        ..get_operation(at, seen, began, began + 1)
    }
}

fn delete_operation(outcome: Outcome, began: u64) -> Operation {
    timed_operation(OpKind::Delete, outcome, began, began + 1)
}

#[test]
fn linearizable_histories_pass() {
    let good: [&[Operation]; 8] = [
        &[put_operation("a", 2, 0, 1), failed_cas(0, 2, Some(("a", 2)), 2)],
        &[get_operation(1, None, 0, 1), put_operation("a", 2, 2, 3), get_operation(2, Some(("a", 2)), 4, 5)],
        // A read that overlaps a write can see either state.
        &[put_operation("a", 2, 0, 1), put_operation("b", 3, 2, 9), get_operation(2, Some(("a", 2)), 3, 4)],
        &[put_operation("a", 2, 0, 1), put_operation("b", 3, 2, 9), get_operation(3, Some(("b", 3)), 3, 4)],
        // A write without a response may be executed later or never.
        &[
            put_with_unknown_outcome("a", 0),
            put_operation("b", 2, 5, 6),
            get_operation(3, Some(("a", 3)), 7, 8),
        ],
        &[put_with_unknown_outcome("a", 0), put_operation("b", 2, 5, 6), put_operation("c", 4, 7, 8)],
        &[
            put_operation("a", 2, 0, 1),
            delete_operation(Outcome::Unknown, 2),
            get_operation(3, None, 4, 5),
            put_operation("b", 4, 6, 7),
        ],
        &[
            put_operation("a", 2, 0, 1),
            successful_cas(2, "b", 3, 2),
            delete_operation(Outcome::Written(4), 4),
            successful_cas(0, "c", 5, 6),
        ],
    ];
    for history in good {
        check_linearizable(history).unwrap_or_else(|error| panic!("{history:?}\nwas refused: {error:#}"));
    }
}

#[test]
fn each_linearizability_violation_is_detected() {
    let bad: [(&str, &[Operation]); 14] = [
        (
            "a swap that should have succeeded",
            &[put_operation("a", 2, 0, 1), failed_cas(2, 2, Some(("a", 2)), 2)],
        ),
        ("a creation that should have succeeded", &[failed_cas(0, 1, None, 0)]),
        (
            "a stale read",
            &[
                put_operation("a", 2, 0, 1),
                put_operation("b", 3, 2, 3),
                get_operation(2, Some(("a", 2)), 4, 5),
            ],
        ),
        (
            "a stale value",
            &[
                put_operation("a", 2, 0, 1),
                put_operation("b", 3, 2, 3),
                get_operation(3, Some(("a", 2)), 4, 5),
            ],
        ),
        ("a lost write", &[put_operation("a", 2, 0, 1), get_operation(2, None, 2, 3)]),
        ("a value that was never written", &[get_operation(2, Some(("x", 2)), 0, 1)]),
        ("a revision used twice", &[put_operation("a", 2, 0, 1), put_operation("b", 2, 0, 1)]),
        ("a write before its time", &[put_operation("a", 3, 0, 1), put_operation("b", 2, 2, 3)]),
        (
            "a swap that should have failed",
            &[put_operation("a", 2, 0, 1), put_operation("b", 3, 2, 3), successful_cas(2, "c", 4, 4)],
        ),
        ("a swap of what was there", &[put_operation("a", 2, 0, 1), successful_cas(0, "c", 3, 4)]),
        (
            "a removed value is back",
            &[
                put_operation("a", 2, 0, 1),
                delete_operation(Outcome::Unknown, 2),
                get_operation(3, None, 4, 5),
                get_operation(4, Some(("a", 2)), 6, 7),
            ],
        ),
        (
            "a write done twice",
            &[
                put_with_unknown_outcome("a", 0),
                get_operation(2, Some(("a", 2)), 2, 3),
                put_operation("b", 3, 4, 5),
                get_operation(4, Some(("a", 4)), 6, 7),
            ],
        ),
        (
            "a stale later read",
            &[
                put_with_unknown_outcome("a", 0),
                get_operation(2, Some(("a", 2)), 4, 5),
                get_operation(1, None, 6, 7),
            ],
        ),
        ("a revision without a write", &[put_operation("a", 2, 0, 1), put_operation("b", 4, 2, 3)]),
    ];
    for (what, history) in bad {
        assert!(check_linearizable(history).is_err(), "{what} was not seen");
    }
}
