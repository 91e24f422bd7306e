//! The rows on disk, the detection of damaged rows, and the limit on the depth of paths.

use backend::{Direction, Family, Span};
use types::v2::{Expiry, Get, PATH_DEPTH_MAX, Path, Write, code};

use super::{Fixture, set_request, timestamp_at_ms};
use crate::node::{Content, Node};
use crate::row::{Damage, decode, decode_index, decode_key};
use crate::{OpenError, V2Store};

/// The rows of a family, with non-printable bytes escaped.
fn dump_rows(fixture: &Fixture, family: Family) -> Vec<String> {
    let mut cursor = fixture.store().scan(family, &Span::default(), Direction::Forward);
    let mut rows = Vec::new();
    while let Some((key, value)) = cursor.row() {
        rows.push(format!("{} = {}", key.escape_ascii(), value.escape_ascii()));
        cursor.step();
    }
    cursor.finish().expect("no error");
    rows
}

#[test]
fn stored_rows_match_golden_file() {
    let fixture = Fixture::new();
    fixture.apply(&set_request("/dir/file", "value", Expiry::Never), timestamp_at_ms(0)).expect("set");
    fixture
        .apply(&set_request("/dir-1", "", Expiry::At(timestamp_at_ms(1))), timestamp_at_ms(0))
        .expect("set");
    let golden = include_str!("../../tests/golden/rows.txt");
    let expect: Vec<&str> = golden.lines().filter(|line| !line.starts_with('#')).collect();
    assert_eq!([dump_rows(&fixture, Family::V2), dump_rows(&fixture, Family::Meta)].concat(), expect);
}

#[test]
fn subtree_delete_keeps_neighbouring_keys() {
    let mut fixture = Fixture::new();
    let kept = ["/a!/x", "/a.", "/a0/x", "/aa/x", "/a\u{0}/x", "/b"];
    let gone = ["/a/x", "/a/\u{0}", "/a/0/y", "/a/~/z", "/a/\u{10ffff}"];
    for path in kept.iter().chain(&gone) {
        fixture
            .apply(&set_request(path, "v", Expiry::At(timestamp_at_ms(9000))), timestamp_at_ms(0))
            .expect("set");
    }
    let delete = Write::Delete { path: Path::clean("/a"), dir: true, recursive: true };
    fixture.apply(&delete, timestamp_at_ms(0)).expect("delete");
    fixture.restart();
    let get = |path: &str| {
        fixture.v2.get(&Get { path: Path::clean(path), recursive: false, sorted: true }, timestamp_at_ms(0))
    };
    for path in gone {
        assert_eq!(get(path).map_err(|refusal| refusal.cause), Err("/a".to_owned()), "{path:?}");
    }
    for path in kept {
        assert!(get(path).is_ok(), "{path:?}");
    }
    let events = fixture
        .apply(&Write::Expire { now: timestamp_at_ms(9000), nodes_max: u64::MAX }, timestamp_at_ms(9000))
        .expect("never refused");
    assert_eq!(events.len(), kept.len(), "deleted nodes do not expire");
    assert_eq!(fixture.v2.next_expiry(), None);
}

#[test]
fn nodes_expire_in_order_of_time_then_path() {
    let fixture = Fixture::new();
    for (path, at_ms) in [("/b", 2), ("/d", 1), ("/a", 2), ("/c", 3), ("/e", 4)] {
        fixture
            .apply(&set_request(path, "v", Expiry::At(timestamp_at_ms(at_ms))), timestamp_at_ms(0))
            .expect("set");
    }
    assert_eq!(fixture.v2.next_expiry(), Some(timestamp_at_ms(1)));
    let events = fixture
        .apply(&Write::Expire { now: timestamp_at_ms(3), nodes_max: u64::MAX }, timestamp_at_ms(99))
        .expect("never refused");
    let gone: Vec<_> = events.iter().map(|event| (event.node.key.as_str(), event.index)).collect();
    assert_eq!(gone, [("/d", 9), ("/a", 10), ("/b", 11), ("/c", 12)]);
    assert_eq!(fixture.v2.next_expiry(), Some(timestamp_at_ms(4)));
    assert_eq!(
        fixture.apply(&Write::Expire { now: timestamp_at_ms(3), nodes_max: u64::MAX }, timestamp_at_ms(3)),
        Ok(Vec::new())
    );
    assert_eq!(fixture.v2.index(), 12, "an expiry that removes nothing does not use an index");
}

#[test]
fn overdue_node_stays_readable_with_negative_ttl() {
    let fixture = Fixture::new();
    fixture
        .apply(&set_request("/a", "v", Expiry::At(timestamp_at_ms(1000))), timestamp_at_ms(0))
        .expect("set");
    let left = |ms: i64| {
        let get = Get { path: Path::clean("/a"), recursive: false, sorted: false };
        fixture.v2.get(&get, timestamp_at_ms(ms)).expect("the node exists").node.ttl
    };
    assert_eq!([0, 1, 999, 1000, 1999, 2000, 3500].map(left), [1, 1, 1, 0, 0, -1, -2]);
}

#[test]
fn path_deeper_than_the_limit_is_refused() {
    let mut fixture = Fixture::new();
    let deepest = "/a".repeat(PATH_DEPTH_MAX);
    fixture
        .apply(&set_request(&deepest, "v", Expiry::At(timestamp_at_ms(1))), timestamp_at_ms(0))
        .expect("at the limit");
    let below = Path::clean(&format!("/b{deepest}"));
    let writes = [
        Write::Create {
            path: below.clone(),
            value: "v".into(),
            dir: true,
            expiry: Expiry::Never,
            in_order: false,
        },
        Write::Create {
            path: Path::clean(&"/q".repeat(PATH_DEPTH_MAX)),
            value: "v".into(),
            dir: false,
            expiry: Expiry::Never,
            in_order: true,
        },
        set_request(below.as_str(), "v", Expiry::Never),
    ];
    for write in writes {
        let refusal = fixture.apply(&write, timestamp_at_ms(0)).expect_err("beyond the limit");
        assert_eq!((refusal.code, refusal.index), (code::INVALID_FIELD, 4));
    }
    fixture.restart();
    let root = Get { path: Path::clean("/"), recursive: true, sorted: true };
    let mut node = fixture.v2.get(&root, timestamp_at_ms(0)).expect("the root").node;
    let mut depth = 0;
    while let Some(child) = node.nodes.pop() {
        node = child;
        depth += 1;
    }
    assert_eq!((depth, node.key), (PATH_DEPTH_MAX, deepest));
    let top = Write::Delete { path: Path::clean("/a"), dir: true, recursive: true };
    fixture.apply(&top, timestamp_at_ms(0)).expect("delete");
    let nodes = dump_rows(&fixture, Family::V2).into_iter().filter(|row| row.starts_with('/'));
    assert_eq!(nodes.count(), 0);
}

#[test]
fn row_checksum_detects_any_flipped_bit() {
    let fixture = Fixture::new();
    fixture
        .apply(&set_request("/a", "value", Expiry::At(timestamp_at_ms(1))), timestamp_at_ms(0))
        .expect("set");
    let good = fixture.store().get(Family::V2, b"/a/").expect("read").expect("there").to_vec();
    let node = Node::new(4, Expiry::At(timestamp_at_ms(1)), Content::file(&"value".into()));
    assert_eq!(decode(b"/a/", &good), Ok(node));
    for bit in 0..good.len() * 8 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(decode(b"/a/", &bad), Err(Damage::Checksum), "bit {bit}");
    }
    assert_eq!(decode(b"/b/", &good), Err(Damage::Checksum), "a row under another key");
    for length in 0..good.len() {
        assert!(decode(b"/a/", &good[..length]).is_err(), "cut to {length}");
        assert!(decode_index(&good[..length]).is_err(), "cut to {length}");
    }
    for key in ["", "/", "a/", "/a", "a"] {
        assert_eq!(decode_key(key.as_bytes()), Err(Damage::Key), "{key:?}");
    }
}

/// Writes the row of a file into an empty database, with the given faults, and checks the error on opening.
fn assert_open_rejects_node_row(key: &[u8], index: Option<u64>, created_index: u64, expect: Damage) {
    let fixture = Fixture::new();
    let mut batch = fixture.store().batch();
    let mut node = Node::new(4, Expiry::Never, Content::file(&"v".into()));
    node.created_index = created_index;
    let path = std::str::from_utf8(key).expect("text").strip_suffix('/').expect("a trailing slash");
    let mut rows = crate::row::RowWriter::new(&mut batch);
    rows.put(path, &node);
    if let Some(index) = index {
        rows.put_index(index);
    }
    fixture.store().write(batch).expect("write");
    match V2Store::open(fixture.store()).err() {
        Some(OpenError::Damaged { damage, .. }) => assert_eq!(damage, expect),
        other => panic!("expected {expect:?}, not {other:?}"),
    }
}

#[test]
fn open_rejects_inconsistent_node_rows() {
    assert_open_rejects_node_row(b"/x/y/", Some(4), 4, Damage::Orphan);
    assert_open_rejects_node_row(b"/x/", Some(3), 4, Damage::Index);
    assert_open_rejects_node_row(b"/x/", None, 4, Damage::Index);
    assert_open_rejects_node_row(b"/x/", Some(9), 5, Damage::Index);
    assert_open_rejects_node_row(b"/x//y/", Some(4), 4, Damage::Key);
    assert_open_rejects_node_row(b"/x/../y/", Some(4), 4, Damage::Key);
    let too_deep = format!("{}/", "/x".repeat(PATH_DEPTH_MAX + 1));
    assert_open_rejects_node_row(too_deep.as_bytes(), Some(4), 4, Damage::Key);
}

#[test]
fn only_a_large_directory_is_removed_by_one_range_deletion() {
    for (files, changes) in [(3, 5), (7000, 1)] {
        let (mut fixture, now) = (Fixture::new(), timestamp_at_ms(0));
        let paths = (0..files).map(|number| format!("/d/e/{number}")).chain(["/d0".to_owned()]);
        fixture.apply_all(&paths.map(|path| set_request(&path, "v", Expiry::Never)).collect::<Vec<_>>(), now);
        let mut batch = fixture.store().batch();
        let delete = Write::Delete { path: Path::clean("/d"), dir: true, recursive: true };
        fixture.v2.apply(&delete, now, &mut batch).expect("deleted");
        assert_eq!(batch.len(), changes);
        fixture.v2.stage(&mut batch);
        fixture.store().write(batch).expect("written");
        fixture.reload();
        assert_eq!(["/d", "/d0"].map(|path| fixture.v2.value_len(&Path::clean(path))), [None, Some(1)]);
    }
}
