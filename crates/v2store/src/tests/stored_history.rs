//! The history on disk: dropped events leave no rows behind, and all others are restored completely, including the
//! values of files that no longer exist.

use backend::{Direction, Family, Span};
use types::v2::{Expiry, Path, Write};

use super::{Fixture, set_request, timestamp_at_ms};
use crate::history::HISTORY_EVENTS_MAX;
use crate::row::Damage;
use crate::{OpenError, V2Store, event_row, row};

/// The number of event rows.
fn count_event_rows(fixture: &Fixture) -> usize {
    let span = Span { lower: None, upper: Some(event_row::END.to_vec()) };
    let mut cursor = fixture.store().scan(Family::V2, &span, Direction::Forward);
    let mut count = 0;
    while cursor.row().is_some() {
        count += 1;
        cursor.step();
    }
    cursor.finish().expect("no error");
    count
}

/// Checks that the history is the same after a restart.
fn assert_history_survives_reload(fixture: &mut Fixture) {
    let before = fixture.history();
    fixture.reload();
    assert_eq!(fixture.history(), before);
}

#[test]
fn event_row_is_deleted_with_its_last_event() {
    let mut fixture = Fixture::new();
    let put = |number: usize| {
        set_request(["/a", "/b", "/c"][number % 3], ["v", "", "value"][number % 5 % 3], Expiry::Never)
    };
    for batch in 0..400 {
        let writes: Vec<Write> = (0..=batch % 13).map(put).collect();
        fixture.apply_all(&writes, timestamp_at_ms(0));
        if batch % 50 == 0 {
            assert_history_survives_reload(&mut fixture);
        }
    }
    assert_history_survives_reload(&mut fixture);
    let (oldest, events) = fixture.history();
    assert_eq!((oldest + HISTORY_EVENTS_MAX - 1, events.len()), (fixture.v2.index(), 1000));
    // A batch has seven writes on average.
    assert!((140..150).contains(&count_event_rows(&fixture)), "{} rows", count_event_rows(&fixture));
    (0..1000).for_each(|number| drop(fixture.apply(&put(number), timestamp_at_ms(0))));
    assert_eq!(count_event_rows(&fixture), 1000, "a single write has its own row");
    assert_history_survives_reload(&mut fixture);
}

#[test]
fn mass_expiry_leaves_one_event_row() {
    let mut fixture = Fixture::new();
    for batch in 0..30 {
        let path = |number| format!("/d{batch}/{number}");
        let writes: Vec<Write> = (0..100)
            .map(|number| set_request(&path(number), "v", Expiry::At(timestamp_at_ms(number))))
            .collect();
        fixture.apply_all(&writes, timestamp_at_ms(0));
    }
    let expire = Write::Expire { now: timestamp_at_ms(60), nodes_max: u64::MAX };
    assert_eq!(fixture.apply(&expire, timestamp_at_ms(60)).expect("never refused").len(), 61 * 30);
    assert_eq!(count_event_rows(&fixture), 1);
    assert_history_survives_reload(&mut fixture);
    fixture.apply(&set_request("/a", "v", Expiry::Never), timestamp_at_ms(60)).expect("set");
    assert_history_survives_reload(&mut fixture);
}

#[test]
fn history_keeps_values_of_files_deleted_with_their_directory() {
    let mut fixture = Fixture::new();
    let below = |value| set_request("/a/b/c", value, Expiry::Never);
    let delete = Write::Delete { path: Path::clean("/a"), dir: true, recursive: true };
    fixture.apply_all(&[below("first")], timestamp_at_ms(0));
    fixture.apply_all(&[below("second"), delete.clone(), below("third"), delete], timestamp_at_ms(0));
    fixture.apply_all(&[below("fourth")], timestamp_at_ms(0));
    fixture.restart();
    let (_, events) = fixture.history();
    let values: Vec<_> = events.iter().filter_map(|event| event.node.value.as_deref()).collect();
    assert_eq!(values, [&b"first"[..], b"second", b"third", b"fourth"]);
    assert_history_survives_reload(&mut fixture);
}

/// Replaces or removes one row after two events, and checks the error on opening.
fn assert_open_rejects_event_row(key: &[u8], row: Option<Vec<u8>>, expect: Damage) {
    let fixture = Fixture::new();
    fixture.apply(&set_request("/a", "v", Expiry::Never), timestamp_at_ms(0)).expect("set");
    fixture.apply(&set_request("/b", "v", Expiry::Never), timestamp_at_ms(0)).expect("set");
    let mut batch = fixture.store().batch();
    let mut rows = row::RowWriter::new(&mut batch);
    match row {
        Some(row) => rows.put_events(key, row),
        None => rows.remove_events(key),
    }
    fixture.store().write(batch).expect("write");
    match V2Store::open(fixture.store()).err() {
        Some(OpenError::Damaged { damage, .. }) => assert_eq!(damage, expect),
        other => panic!("expected {expect:?}, not {other:?}"),
    }
}

#[test]
fn open_rejects_inconsistent_history() {
    let (_, events) = {
        let fixture = Fixture::new();
        fixture.apply(&set_request("/c", "v", Expiry::Never), timestamp_at_ms(0)).expect("set");
        fixture.history()
    };
    let row = || event_row::encode(events.iter(), &[]);
    assert_open_rejects_event_row(&event_row::key(5), None, Damage::Index);
    assert_open_rejects_event_row(&event_row::key(6), Some(row()), Damage::Index);
    assert_open_rejects_event_row(&event_row::key(5), Some([row(), vec![0xff]].concat()), Damage::Flags);
    assert_open_rejects_event_row(&event_row::key(5), Some(row()), Damage::Lost);
    assert_open_rejects_event_row(&event_row::key(5), Some(vec![0]), Damage::Short);
    assert_open_rejects_event_row(&[0, 9], Some(row()), Damage::Key);
    assert_open_rejects_event_row(&[0, 3, 1], Some(row()), Damage::Key);
    // The history may be missing completely, but not partially.
    assert_open_rejects_event_row(b"/a/", None, Damage::Lost);
}

#[test]
fn history_and_its_rows_follow_the_memory_limit() {
    let mut fixture = Fixture::new();
    let now = timestamp_at_ms(0);
    let removals = [
        Write::Delete { path: Path::clean("/d"), dir: true, recursive: true },
        Write::Expire { now, nodes_max: u64::MAX },
    ];
    for removal in removals {
        fixture.v2.limit_history(64 << 20);
        for batch in 0..40 {
            let set = |number| {
                let (path, value) =
                    (Path::clean(&format!("/d/{batch}-{number}")), vec![batch; 100_000].into());
                Write::Set { path, value, dir: false, expiry: Expiry::At(now), refresh: false }
            };
            fixture.apply_all(&[0, 1, 2].map(set), now);
        }
        assert!(fixture.history().1.len() >= 120, "values in the tree evict nothing");
        let written = fixture.store().written_bytes();
        fixture.apply(&removal, now).expect("removed");
        assert!(fixture.store().written_bytes() - written < 4_500_000);
        let (_, events) = fixture.history();
        fixture.reload();
        assert!(events.len() > 40 && fixture.history().1.ends_with(&events));
    }
}

#[test]
fn almost_full_disk_stores_no_deleted_values_and_later_events_are_stored_again() {
    for recovers in [false, true] {
        let (mut fixture, now) = (Fixture::new(), timestamp_at_ms(0));
        let path = |number: u8| Path::clean(&format!("/d/{number}"));
        for number in 0..60 {
            let value = vec![number; 100_000].into();
            let set =
                Write::Set { path: path(number), value, dir: false, expiry: Expiry::Never, refresh: false };
            fixture.apply(&set, now).expect("set");
        }
        fixture.v2.set_disk_low(true);
        let written = fixture.store().written_bytes();
        for number in 0..50 {
            fixture
                .apply(&Write::Delete { path: path(number), dir: false, recursive: false }, now)
                .expect("deleted");
        }
        assert!(fixture.store().written_bytes() - written < 1_100_000);
        fixture.v2.set_disk_low(!recovers);
        fixture
            .apply(&Write::Delete { path: Path::clean("/d"), dir: true, recursive: true }, now)
            .expect("deleted");
        let (_, events) = fixture.history();
        assert!(events.len() == 111 && fixture.v2.history_bytes() > 6_000_000);
        fixture.reload();
        assert!(fixture.history().1 == events[111 - usize::from(recovers)..]);
    }
}

#[test]
fn history_counts_a_value_once_after_it_has_left_the_tree() {
    const VALUE_BYTES: usize = 1_000_000;
    let mut fixture = Fixture::new();
    let set = |path| Write::Set {
        path: Path::clean(path),
        value: vec![0; VALUE_BYTES].into(),
        dir: false,
        expiry: Expiry::Never,
        refresh: false,
    };
    let delete = |path| Write::Delete { path: Path::clean(path), dir: true, recursive: true };
    for (write, values) in [
        (set("/d/a"), 0),
        (set("/d/e/b"), 0),
        (set("/c"), 0),
        (set("/d/a"), 1),
        (delete("/c"), 2),
        (delete("/d"), 4),
    ] {
        fixture.apply(&write, timestamp_at_ms(0)).expect("applied");
        let bytes = fixture.v2.history_bytes();
        fixture.reload();
        assert_eq!((bytes / VALUE_BYTES, fixture.v2.history_bytes()), (values, bytes));
    }
    fixture.v2.skip_indexes(HISTORY_EVENTS_MAX);
    assert!(fixture.v2.history_bytes() < VALUE_BYTES);
}
