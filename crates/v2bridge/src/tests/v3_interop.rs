//! v3 keys as seen by v2 clients, and keys that v2 requests must not touch.

use types::v2::{Action, Condition, code};

use super::*;

const NOW: Timestamp = Timestamp(1_700_000_000_000_000_000);

fn list_keys_and_values(fixture: &Fixture, path: &str) -> Vec<(String, Option<String>)> {
    fn flatten_nodes(node: &types::v2::Node, into: &mut Vec<(String, Option<String>)>) {
        let value = node.value.as_ref().map(|value| String::from_utf8_lossy(value).into_owned());
        into.push((node.key.clone(), value));
        node.nodes.iter().for_each(|node| flatten_nodes(node, into));
    }
    let mut all = Vec::new();
    flatten_nodes(&fixture.get(path, true, NOW).expect("there").node, &mut all);
    all
}

fn listed_keys(listing: &[(String, Option<String>)]) -> Vec<&str> {
    listing.iter().map(|(name, _)| name.as_str()).collect()
}

fn error_code_and_cause(result: Result<Event, V2Error>) -> (u16, String) {
    let refusal = result.expect_err("refused");
    (refusal.code, refusal.cause)
}

#[test]
fn directory_hides_v3_value_at_its_path_and_delete_keeps_it() {
    let mut fixture = Fixture::new();
    fixture.put_v3_key("/reg/a", "value");
    assert_eq!(list_keys_and_values(&fixture, "/a"), [("/a".to_owned(), Some("value".to_owned()))]);
    // v2 writes cannot create a node below a file.
    assert_eq!(
        error_code_and_cause(fixture.apply_v2_write(&set_request("/a/b", "x"), NOW)),
        (code::NOT_A_DIRECTORY, "/a".to_owned())
    );
    fixture.put_v3_key("/reg/a/b", "below");
    fixture.put_v3_key("/reg/a/b/c", "deep");
    fixture.put_v3_key("/reg/a-b", "beside");
    assert_eq!(listed_keys(&list_keys_and_values(&fixture, "/")), ["", "/a", "/a/b", "/a/b/c", "/a-b"]);
    assert_eq!(
        error_code_and_cause(fixture.apply_v2_write(&set_request("/a", "x"), NOW)),
        (code::NOT_A_FILE, "/a".to_owned())
    );
    assert_eq!(
        error_code_and_cause(fixture.apply_v2_write(&delete_request("/a", true, false), NOW)),
        (code::DIRECTORY_NOT_EMPTY, "/a".to_owned())
    );
    let event = fixture.apply_v2_write(&delete_request("/a", true, true), NOW).expect("removed");
    assert_eq!((event.node.key.as_str(), event.node.dir, event.index), ("/a", true, 8));
    let left = [("a", "value"), ("a-b", "beside"), ("a/b", "below")];
    assert_eq!(fixture.keys(), left.map(|(key, value)| (key.to_owned(), value.to_owned())));
    assert_eq!(listed_keys(&list_keys_and_values(&fixture, "/")), ["", "/a", "/a/b", "/a-b"]);
    fixture.apply_v2_write(&delete_request("/a/b", false, false), NOW).expect("it is a file");
    assert_eq!(listed_keys(&list_keys_and_values(&fixture, "/")), ["", "/a", "/a-b"]);
}

#[test]
fn keys_without_valid_v2_path_are_hidden_and_untouched() {
    let mut fixture = Fixture::new();
    let invalid: [&[u8]; 7] =
        [b"/reg/", b"/reg//x", b"/reg/d//x", b"/reg/d/../x", b"/reg/d/.", b"/reg/d/\xff", b"/reg/d/x//"];
    for key in invalid {
        fixture.write_v3_key(key, Some("odd"));
    }
    assert_eq!(listed_keys(&list_keys_and_values(&fixture, "/")), [""]);
    assert_eq!(error_code_and_cause(fixture.get("/d", false, NOW)), (code::KEY_NOT_FOUND, "/d".to_owned()));
    fixture.apply_v2_write(&set_request("/d/x", "even"), NOW).expect("set");
    assert_eq!(listed_keys(&list_keys_and_values(&fixture, "/")), ["", "/d", "/d/x"]);
    fixture.apply_v2_write(&delete_request("/d", true, true), NOW).expect("removed");
    assert_eq!(listed_keys(&list_keys_and_values(&fixture, "/")), [""]);
    assert_eq!(fixture.keys().len(), invalid.len());
    assert_eq!(fixture.events_since(4, 10).len(), 2, "only v2 changes have events");
}

#[test]
fn v3_writes_appear_as_ordered_v2_events_and_indexes() {
    let mut fixture = Fixture::new();
    fixture.put_v3_key("/reg/a", "1");
    fixture.put_v3_key("/reg/a", "2");
    let swap = |index| Write::CompareAndSwap {
        path: Path::clean("/a"),
        condition: Condition { prev_value: Some("2".into()), prev_index: Some(index) },
        value: "3".into(),
        expiry: Expiry::Never,
        refresh: false,
    };
    assert_eq!(
        error_code_and_cause(fixture.apply_v2_write(&swap(4), NOW)),
        (code::COMPARE_FAILED, "[4 != 5]".to_owned())
    );
    let event = fixture.apply_v2_write(&swap(5), NOW).expect("swapped");
    assert_eq!((event.node.created_index, event.node.modified_index, event.index), (4, 6, 6));
    fixture.write_v3_key(b"/reg/a", None);
    fixture.with_write_context(|context| {
        let edit = |key: &'static [u8], value: &'static str| KeyEdit {
            key: key.into(),
            content: Some((value.into(), LeaseId::NONE)),
            note: ChangeTag::default(),
        };
        context.apply_edits(vec![edit(b"/reg/d/", ""), edit(b"/reg/d/x", "1"), edit(b"/reg/d/y", "2")], &[])
    });
    let watched = |events_max| {
        let events = fixture.events_since(4, events_max);
        let summarize = |event: &Arc<Event>| {
            let value = |node: &types::v2::Node| {
                node.value.as_ref().map(|value| String::from_utf8_lossy(value).into_owned())
            };
            let before = event.prev_node.as_ref().and_then(value);
            (event.index, event.action, event.node.key.clone(), value(&event.node), before)
        };
        events.iter().map(summarize).collect::<Vec<_>>()
    };
    let value = |value: &str| Some(value.to_owned());
    let expect = vec![
        (4, Action::Set, "/a".to_owned(), value("1"), None),
        (5, Action::Set, "/a".to_owned(), value("2"), value("1")),
        (6, Action::CompareAndSwap, "/a".to_owned(), value("3"), value("2")),
        (7, Action::Delete, "/a".to_owned(), None, value("3")),
        (8, Action::Set, "/d/x".to_owned(), value("1"), None),
        (8, Action::Set, "/d/y".to_owned(), value("2"), None),
    ];
    assert_eq!((watched(1), watched(2), watched(100)), (expect.clone(), expect.clone(), expect));
}

#[test]
fn v3_lease_shows_as_ttl_and_survives_v2_overwrite() {
    let mut fixture = Fixture::new();
    let info = lease::LeaseInfo { ttl: 30, ..lease::LeaseInfo::default() };
    fixture.with_write_context(|context| {
        context.leases.apply_grant(LeaseId(7), info, context.batch).expect("granted");
        let content = Some(("v".into(), LeaseId(7)));
        context.apply_edits(vec![KeyEdit { key: "/reg/a".into(), content, note: ChangeTag::default() }], &[])
    });
    let node = fixture.get("/a", false, NOW).expect("there").node;
    assert_eq!((node.ttl, node.expiration), (30, Some(Timestamp(NOW.0 + 30_000_000_000))));
    let event = fixture.apply_v2_write(&set_request("/a", "w"), NOW).expect("set");
    assert_eq!((event.node.ttl, event.node.expiration), (0, None));
    assert!(fixture.leases.contains(LeaseId(7)) && fixture.leases.key_count(LeaseId(7)) == 0);
}

#[test]
fn compacted_index_is_refused_and_taken_lease_id_is_skipped() {
    let mut fixture = Fixture::new();
    let info = lease::LeaseInfo { ttl: 30, ..lease::LeaseInfo::default() };
    fixture.with_write_context(|context| {
        context.leases.apply_grant(LeaseId(1000), info, context.batch).expect("granted");
    });
    let expiry = Expiry::from_ttl(NOW, 5);
    let write = Write::Set { path: Path::clean("/a"), value: "v".into(), dir: false, expiry, refresh: false };
    fixture.apply_v2_write(&write, NOW).expect("set");
    assert_eq!(fixture.leases.keys(LeaseId(1001)), [Bytes::from_static(b"/reg/a")]);
    fixture.with_write_context(|context| context.writer.compact(4).expect("compacted"));
    let refusal = fixture
        .event_builder(NOW)
        .read_history(&Path::clean("/"), 3, 0, 0, 10, &|_| true)
        .expect("readable")
        .expect_err("compacted");
    let expect =
        V2Error { code: 401, cause: "the requested history has been cleared [4/3]".to_owned(), index: 4 };
    assert_eq!(refusal, expect);
}

#[test]
fn large_revision_is_read_in_parts_at_linear_cost() {
    let cost = |keys: usize| {
        let mut fixture = Fixture::new();
        let edit = |key: String, value: Option<&'static str>| KeyEdit {
            key: key.into(),
            content: value.map(|value| (value.into(), LeaseId::NONE)),
            note: ChangeTag::default(),
        };
        let edits = |value| (0..keys).map(move |number| edit(format!("/reg/d/{number:05}"), value));
        fixture.with_write_context(|context| context.writer.apply_edits(edits(Some("v")).collect()));
        // The marker has no event, because the other end of the revision writes into its directory.
        let marker =
            String::from_utf8(fixture.layout.dir_marker_key(&Path::clean("/e")).to_vec()).expect("text");
        let mixed = [edit(marker, Some(""))]
            .into_iter()
            .chain(edits(None))
            .chain([edit("/reg/e/a".into(), Some("w"))]);
        fixture.with_write_context(|context| context.writer.apply_edits(mixed.collect()));
        let since = fixture.mvcc.revision().0;
        let (events, effort) = backend::ReadStats::measure(|| fixture.events_since(since, 100));
        let whole = fixture
            .event_builder(Timestamp(0))
            .read_whole_revisions(since, 0, usize::MAX, &|_| true)
            .expect("readable");
        assert_eq!(events, whole.expect("remembered").events);
        assert_eq!((events.len(), events[keys].node.value.as_deref()), (keys + 1, Some(&b"w"[..])));
        effort.total()
    };
    let (small, large) = (cost(1_000), cost(10_000));
    assert!(large < 12 * small, "{small} steps, and {large} for ten times the keys");
}
