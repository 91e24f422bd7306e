//! Tests of the stable encoding: every command survives a round trip, and known encodings do not change.

use types::v2::{Condition, Expiry, Path, Write};
use types::v2_access::{Principal, V2Author};
use types::v2auth::{Change, Rights, Role};
use types::{
    Compare, CompareResult, CompareTarget, Key, KeyRange, LeaseId, MemberId, RangeQuery, Revision,
    TXN_DEPTH_MAX, TxnOp,
};

use super::*;

fn key(text: &'static str) -> Key {
    Key::new(Bytes::from_static(text.as_bytes())).expect("not empty")
}

fn put_request(text: &'static str) -> Put {
    Put {
        key: key(text),
        value: Bytes::from_static(b"v"),
        lease: LeaseId(-7),
        prev_kv: true,
        ignore_value: false,
        ignore_lease: true,
    }
}

fn joining_member() -> MemberRecord {
    let peer_urls = vec!["http://c:3".into()];
    MemberRecord { id: MemberId(3), name: String::new(), peer_urls, client_urls: vec![], learner: true }
}

fn lease_checkpoint_command() -> Command {
    Command::CheckpointLeases(vec![Checkpoint { id: LeaseId(1), born: Index(300), remaining: 5 }])
}

fn v2_writes() -> [Write; 8] {
    let path = Path::clean("/d/é");
    let expiry = Expiry::At(Timestamp(-5));
    let condition = Condition { prev_value: Some(Bytes::new()), prev_index: Some(0) };
    let value = Bytes::from_static(b"\xff");
    [
        Write::Set { path: path.clone(), value: value.clone(), dir: true, expiry, refresh: true },
        Write::Create {
            path: path.clone(),
            value: value.clone(),
            dir: false,
            expiry: Expiry::Never,
            in_order: true,
        },
        Write::Update { path: path.clone(), value: value.clone(), expiry, refresh: true },
        Write::CompareAndSwap {
            path: path.clone(),
            condition: condition.clone(),
            value,
            expiry,
            refresh: false,
        },
        Write::Delete { path: path.clone(), dir: true, recursive: true },
        Write::CompareAndDelete { path, condition },
        Write::Expire { now: Timestamp(i64::MAX), nodes_max: u64::MAX },
        Write::Expire { now: Timestamp(1), nodes_max: 4096 },
    ]
}

fn sample_commands() -> Vec<Command> {
    let range = KeyRange::from_wire(key("a"), Bytes::from_static(b"z"));
    let mut query = RangeQuery::new(range.clone());
    query.at = Some(Revision(7));
    query.mod_bounds.max = Some(Revision(u64::MAX));
    let compare =
        |target| Compare { range: KeyRange::single(key("c")), result: CompareResult::NotEqual, target };
    let inner = Txn {
        compare: vec![compare(CompareTarget::Mod(-1))],
        success: vec![],
        failure: vec![TxnOp::Put(put_request("n"))],
    };
    let txn = Txn {
        compare: vec![compare(CompareTarget::Value(Bytes::new())), compare(CompareTarget::Lease(3))],
        success: vec![TxnOp::Range(query), TxnOp::Put(put_request("p")), TxnOp::Txn(inner)],
        failure: vec![TxnOp::Delete(DeleteRange { range: KeyRange::all(), prev_kv: true })],
    };
    let v2 = v2_writes();
    let mut samples = vec![
        Command::Put(put_request("k")),
        Command::DeleteRange(DeleteRange { range, prev_kv: false }),
        Command::Txn(txn),
        Command::Compact(-3),
        Command::SetMember(MemberRecord {
            id: MemberId(u64::MAX),
            name: "n".into(),
            peer_urls: vec!["http://a:1".into(), "http://b:2".into()],
            client_urls: vec![],
            learner: true,
        }),
        Command::AddMember(joining_member()),
        Command::PromoteMember(MemberId(0x8e9e_05c5_2164_694d)),
        Command::RemoveMember(MemberId(1)),
        Command::UpdateMember { id: MemberId(0), peer_urls: vec!["http://a:1".into(), "http://b:2".into()] },
        Command::Alarm { raise: true, member: MemberId(2), kind: AlarmKind::NoSpace },
        Command::Alarm { raise: false, member: MemberId(0), kind: AlarmKind::Corrupt },
        Command::GrantLease { id: LeaseId(i64::MIN), ttl: -1 },
        Command::RevokeLeases(vec![
            Revocation { id: LeaseId(-7), born: None },
            Revocation { id: LeaseId(7), born: Some(Index(u64::MAX)) },
        ]),
        lease_checkpoint_command(),
    ];
    samples.extend(v2.iter().filter(|write| !matches!(write, Write::Expire { .. })).map(|write| {
        let (prefix, write) = (Bytes::from_static(b"/p\xff/"), write.clone());
        Command::BridgedV2 { prefix, write, now: Timestamp(9), lease: LeaseId(77) }
    }));
    for prefix in [Bytes::new(), Bytes::from_static(b"/p/")] {
        let leases = vec![Revocation { id: LeaseId(1), born: Some(Index(300)) }];
        samples.push(Command::ExpireBridged { prefix, leases });
    }
    samples.extend(auth_changes().into_iter().map(Command::Auth));
    samples.extend(v2.map(|write| Command::V2 { write, now: Timestamp(9) }));
    samples.extend(v2auth_changes().map(Command::V2Auth));
    samples
}

fn v2auth_changes() -> [Change; 11] {
    let name = || "n".to_owned();
    let hash = || Some("h".to_owned());
    let rights = || Rights { read: None, write: Some(vec!["/a*".to_owned(), String::new()]) };
    [
        Change::PutUser { name: name(), hash: hash(), listed: true },
        Change::PutUser { name: String::new(), hash: None, listed: false },
        Change::CreateUser { name: name(), hash: None, roles: vec![name()] },
        Change::UpdateUser { name: name(), hash: hash(), grant: vec![name()], revoke: vec![name(), name()] },
        Change::DeleteUser(name()),
        Change::CreateRole(Role { name: name(), rights: rights() }),
        Change::UpdateRole { name: name(), grant: Some(rights()), revoke: None },
        Change::UpdateRole { name: name(), grant: None, revoke: Some(Rights::default()) },
        Change::DeleteRole(name()),
        Change::Enable,
        Change::Disable,
    ]
}

#[test]
fn size_estimate_grows_for_commands_that_rewrite_stored_values() {
    let put = |ignore_value| types::Put {
        key: types::Key::new(Bytes::from_static(b"k")).expect("not empty"),
        value: Bytes::new(),
        lease: LeaseId::NONE,
        prev_kv: false,
        ignore_value,
        ignore_lease: false,
    };
    let copies = |command: &Command, author: &Author| {
        let encoded = command.encode(author);
        (weight(&encoded) - encoded.len()) / COPY_BYTES
    };
    let [light, heavy] = [false, true].map(|copied| TxnOp::Put(put(copied)));
    let inner = Txn { failure: vec![heavy.clone(), light.clone()], ..Txn::default() };
    let txn = Txn { success: vec![heavy.clone(), TxnOp::Txn(inner), heavy], ..Txn::default() };
    let refresh = |refresh| Command::V2 {
        write: v2::Write::Update {
            path: v2::Path::clean("/a"),
            value: Bytes::new(),
            expiry: v2::Expiry::Never,
            refresh,
        },
        now: Timestamp(0),
    };
    let user = Author::User(types::Identity { user: "alice".into(), revision: 3 });
    for author in [Author::Nobody, Author::Member, user] {
        let counted = [Command::Put(put(false)), Command::Put(put(true)), Command::Txn(txn.clone())];
        assert_eq!(counted.map(|command| copies(&command, &author)), [0, 1, 3]);
        assert_eq!([refresh(false), refresh(true)].map(|command| copies(&command, &author)), [0, 1]);
        // One in 65,536 binary values ends like the field for that number.
        let value = Bytes::from_static(b"\x9d\x01\xff\xff\xff\xff");
        assert_eq!(copies(&Command::Put(types::Put { value, ..put(false) }), &author), 0);
    }
}

#[test]
fn concatenated_encodings_decode_as_a_sequence() {
    let joined: Vec<u8> =
        sample_commands().iter().flat_map(|command| command.encode(&Author::Nobody).to_vec()).collect();
    assert_eq!(decode_without_authors(joined.into()), sample_commands());
}

#[test]
fn author_round_trips_with_its_command() {
    let authors = [
        Author::Nobody,
        Author::Member,
        Author::User(types::Identity { user: "alice".into(), revision: u64::MAX }),
    ];
    for (command, author) in sample_commands().into_iter().zip(authors.into_iter().cycle()) {
        let authored = CommandWithAuthor { author: author.clone(), command };
        assert_eq!(decode_commands(authored.command.encode(&author)).expect("decodes"), [authored]);
    }
}

#[test]
fn v2_author_has_a_stable_encoding() {
    let identity = types::Identity { user: "a".into(), revision: 7 };
    let of = |principal| V2Author { principal, ..V2Author::default() };
    let (raw_path, bridge_prefix) = (Some("/".to_owned()), Some(Bytes::new()));
    let cases: [(V2Author, &[u8]); 6] = [
        (V2Author::default(), b""),
        (of(Principal::Guest), b"\x08\x01"),
        (of(Principal::Certificate("a".into())), b"\x08\x02\x12\x01a"),
        (of(Principal::Password { name: "a".into(), hash_checksum: 7 }), b"\x08\x03\x12\x01a\x1d\x07\0\0\0"),
        (of(Principal::Token(identity)), b"\x08\x04\x12\x01a\x20\x07"),
        (
            V2Author { raw_path, recursive: true, bridge_prefix, ..V2Author::default() },
            b"\x2a\x01/\x30\x01\x3a\0",
        ),
    ];
    let with_author = |record: &[u8]| {
        let length = u8::try_from(record.len()).expect("short");
        Bytes::from([&[length + 5, 0x20, 0x02, 0xd2, 0x01, length], record].concat())
    };
    for (author, record) in cases {
        let authored =
            CommandWithAuthor { author: Author::V2(Box::new(author)), command: Command::Compact(1) };
        assert_eq!(authored.command.encode(&authored.author), with_author(record));
        assert_eq!(decode_commands(with_author(record)).expect("decodes"), [authored]);
    }
    assert!(decode_commands(with_author(b"\x08\x05")).is_err());
}

fn auth_changes() -> Vec<AuthChange> {
    let (name, role) = (|| "alice".to_owned(), || "r".to_owned());
    let permission = types::Permission {
        access: types::Access::Write,
        key: Bytes::from_static(b"a"),
        range_end: Bytes::from_static(b"\0"),
    };
    vec![
        AuthChange::Enable,
        AuthChange::Disable,
        AuthChange::AddUser { name: name(), hash: Some("$2a$".into()) },
        AuthChange::AddUser { name: name(), hash: None },
        AuthChange::DeleteUser { name: name() },
        AuthChange::SetPassword { name: name(), hash: String::new() },
        AuthChange::GrantRole { user: name(), role: role() },
        AuthChange::RevokeRole { user: name(), role: role() },
        AuthChange::AddRole { name: role() },
        AuthChange::DeleteRole { name: role() },
        AuthChange::GrantPermission { role: role(), permission },
        AuthChange::RevokePermission { role: role(), key: "a".into(), range_end: Bytes::new() },
        AuthChange::Authenticate { user: name(), token: "abc".into(), revision: 7, issued_s: 1 },
        AuthChange::Logout { user: name(), token: "abc.7".into() },
    ]
}

#[test]
fn truncated_command_fails_to_decode() {
    for command in sample_commands() {
        let bytes = command.encode(&Author::Nobody);
        for cut in 1..bytes.len() {
            assert!(decode_commands(bytes.slice(..cut)).is_err(), "{command:?} cut at {cut}");
        }
    }
}

// If a request were accepted from a client but could not be decoded from the log, the member would stop, and fail at
// every start.
#[test]
fn txn_of_maximum_depth_round_trips() {
    let leaf = || DeleteRange { range: KeyRange::single(key("k")), prev_kv: false };
    let innermost = Txn { failure: vec![TxnOp::Delete(leaf())], ..Txn::default() };
    let txn = (1..TXN_DEPTH_MAX)
        .fold(innermost, |inner, _| Txn { success: vec![TxnOp::Txn(inner)], ..Txn::default() });
    let command = Command::Txn(txn);
    assert_eq!(decode_without_authors(command.encode(&Author::Nobody)), [command]);
}

#[test]
fn unknown_operations_are_refused() {
    // Field 99, length 0: an operation of a newer version.
    assert!(matches!(decode_commands(Bytes::from_static(&[3, 0x9a, 0x06, 0])), Err(DecodeError::Unknown(_))));
}

#[test]
fn encodings_match_golden_bytes() {
    let expect: &[u8] = &[
        21, 0x0a, 19, 0x0a, 1, b'k', 0x12, 1, b'v', 0x19, 0xf9, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff,
        0x20, 1, 0x30, 1,
    ];
    assert_eq!(Command::Put(put_request("k")).encode(&Author::Nobody).as_ref(), expect);

    let expect: &[u8] = &[
        25, 0x3a, 23, 0x09, 3, 0, 0, 0, 0, 0, 0, 0, 0x1a, 10, b'h', b't', b't', b'p', b':', b'/', b'/', b'c',
        b':', b'3', 0x28, 1,
    ];
    assert_eq!(Command::AddMember(joining_member()).encode(&Author::Nobody).as_ref(), expect);
    let expect: &[u8] = &[9, 0x49, 1, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(Command::RemoveMember(MemberId(1)).encode(&Author::Nobody).as_ref(), expect);
    let expect: &[u8] = &[15, 0x5a, 13, 0x08, 1, 0x11, 2, 0, 0, 0, 0, 0, 0, 0, 0x18, 1];
    let alarm = Command::Alarm { raise: true, member: MemberId(2), kind: AlarmKind::NoSpace };
    assert_eq!(alarm.encode(&Author::Nobody).as_ref(), expect);

    let expect: &[u8] = &[13, 0x62, 11, 0x09, 7, 0, 0, 0, 0, 0, 0, 0, 0x10, 20];
    assert_eq!(Command::GrantLease { id: LeaseId(7), ttl: 10 }.encode(&Author::Nobody).as_ref(), expect);
    let expect: &[u8] = &[15, 0x6a, 13, 0x0a, 11, 0x09, 7, 0, 0, 0, 0, 0, 0, 0, 0x10, 9];
    let revocation = Revocation { id: LeaseId(7), born: Some(Index(9)) };
    assert_eq!(Command::RevokeLeases(vec![revocation]).encode(&Author::Nobody).as_ref(), expect);
    let expect: &[u8] = &[18, 0x72, 16, 0x0a, 14, 0x09, 1, 0, 0, 0, 0, 0, 0, 0, 0x10, 0xac, 0x02, 0x18, 10];
    assert_eq!(lease_checkpoint_command().encode(&Author::Nobody).as_ref(), expect);

    let expect: &[u8] = &[11, 0xa2, 1, 8, 0x08, 1, 0x12, 1, b'n', 0x1a, 1, b'h'];
    let user = Change::PutUser { name: "n".to_owned(), hash: Some("h".to_owned()), listed: false };
    assert_eq!(Command::V2Auth(user).encode(&Author::Nobody).as_ref(), expect);
}

#[test]
fn unknown_field_is_refused_at_any_depth() {
    // A put of the key `a`, with field 15 inside the put, and with field 30 beside it.
    for entry in [&b"\x08\x0a\x06\x0a\x01a\x7a\x01v"[..], b"\x08\x0a\x03\x0a\x01a\xf0\x01\x01"] {
        let decoded = crate::decode_commands(Bytes::from_static(entry));
        assert!(matches!(decoded, Err(crate::DecodeError::Unknown("field"))), "{decoded:?}");
    }
    assert!(crate::decode_commands(Bytes::from_static(b"\x05\x0a\x03\x0a\x01a")).is_ok());
}

#[test]
fn commands_of_levels_keep_their_encoding_and_higher_level_is_refused() {
    for (command, bytes) in [
        (Command::RaiseLevel(2), &b"\x06\xb0\x01\x02\x90\x01\x01"[..]),
        (Command::CheckHash, b"\x06\xb8\x01\x01\x90\x01\x01"),
        (Command::NameHistory(types::HistoryId(7)), &[13, 0xc1, 1, 7, 0, 0, 0, 0, 0, 0, 0, 0x90, 1, 1]),
    ] {
        let encoded = command.encode(&Author::Member);
        assert_eq!(encoded, bytes, "{command:?}");
        assert_eq!(decode_without_authors(encoded), [command]);
    }
    assert!(decode_commands(Command::RaiseLevel(types::LEVEL + 1).encode(&Author::Member)).is_err());
}

fn decode_without_authors(entry: Bytes) -> Vec<Command> {
    decode_commands(entry).expect("decodes").into_iter().map(|authored| authored.command).collect()
}
