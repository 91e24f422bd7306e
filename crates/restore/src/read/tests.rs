//! Compares what is read from backups with the states of a member that has applied all commands.

use std::fs;
use std::io::Cursor;
use std::ops::ControlFlow;

use apply::{Entry, Position, StateMachine};
use backend::{Family, Options, Span, Store};
use backup_store::Access;
use bytes::Bytes;
use command::{Command, Revocation};
use etcd_snapshot::{PreparedExport, Provenance};
use snap::{SnapshotHeader, SnapshotId};
use stdx::{Sha256, error_chain};
use types::{
    AuthChange, Author, ClusterId, Compare, CompareResult, CompareTarget, DeleteRange, HistoryId, Identity,
    Index, Key, LeaseId, MemberId, Permission, Put, RangeEnd, Term, Txn, TxnOp,
};
use wal_archive::{FileHeader, SnapshotFile, Target};

use super::key_set::KeySet;
use super::*;
use crate::replay::SECOND_NS;
use crate::{RestorePlan, SnapshotSource};

const CLUSTER: ClusterId = ClusterId(7);
const MEMBER: MemberId = MemberId(1);
const HISTORY: HistoryId = HistoryId(9);
const TERM: Term = Term(2);
/// The entry with the index `n` is archived `n` seconds after this time.
const START_SECONDS: u64 = 1_800_000_000;

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    fn value(&mut self) -> Bytes {
        self.pick(&["", "x", "y"]).repeat(self.pick(&[1, 1, 200])).into()
    }

    fn key(&mut self) -> Key {
        let key =
            format!("/{}/{}{}", self.pick(&["a", "b", "c", "d"]), self.below(12), self.pick(&["", "", "\0"]));
        Key::new(key.into()).expect("not empty")
    }

    fn range(&mut self) -> KeyRange {
        let key = self.key();
        if self.one_in(5) { KeyRange::with_prefix(key.into_bytes()) } else { KeyRange::single(key) }
    }

    fn lease(&mut self) -> LeaseId {
        LeaseId(1 + self.below(6) as i64)
    }

    fn put(&mut self) -> Put {
        let lease = if self.one_in(4) { self.lease() } else { LeaseId::NONE };
        let (ignore_value, ignore_lease) = (self.one_in(12), !lease.is_some() && self.one_in(12));
        Put {
            key: self.key(),
            value: self.value(),
            lease,
            prev_kv: self.one_in(4),
            ignore_value,
            ignore_lease,
        }
    }

    fn txn(&mut self) -> Txn {
        let target = match self.below(3) {
            0 => CompareTarget::Value(self.value()),
            1 => CompareTarget::Version(self.below(3) as i64),
            _ => CompareTarget::Lease(0),
        };
        let compare = vec![Compare { range: self.range(), result: CompareResult::Equal, target }];
        let success = vec![TxnOp::Put(self.put()), TxnOp::Put(self.put())];
        let failure = match self.below(3) {
            0 => vec![TxnOp::Txn(self.txn())],
            1 => vec![TxnOp::Delete(DeleteRange { range: self.range(), prev_kv: true })],
            _ => Vec::new(),
        };
        Txn { compare, success, failure }
    }

    fn path(&mut self) -> v2::Path {
        let names: Vec<_> =
            (0..self.pick(&[1, 2, 2, 3, 3])).map(|_| self.pick(&["a", "a-b", "b", "_h"])).collect();
        v2::Path::clean(&names.join("/"))
    }

    fn v2_write(&mut self, now: v2::Timestamp) -> v2::Write {
        let (path, value, dir) = (self.path(), self.value(), self.one_in(3));
        let expiry =
            if self.one_in(6) { v2::Expiry::from_ttl(now, self.below(150)) } else { v2::Expiry::Never };
        let condition = v2::Condition { prev_value: Some(self.value()), prev_index: None };
        match self.below(12) {
            0..=3 => v2::Write::Set { path, value, dir, expiry, refresh: self.one_in(8) },
            4..=6 => v2::Write::Create { path, value, dir, expiry, in_order: !self.one_in(3) },
            7 => v2::Write::Update { path, value, expiry, refresh: false },
            8 => v2::Write::CompareAndSwap { path, condition, value, expiry, refresh: false },
            9 => v2::Write::CompareAndDelete { path, condition },
            10 => v2::Write::Delete { path, dir: true, recursive: self.one_in(2) },
            _ => v2::Write::Expire { now, nodes_max: 3 },
        }
    }

    fn command(&mut self, now: v2::Timestamp, has_bridge: bool) -> Command {
        match self.below(20) {
            0..=5 => Command::Put(self.put()),
            6..=8 => Command::Txn(self.txn()),
            9 => Command::DeleteRange(DeleteRange { range: self.range(), prev_kv: false }),
            10 => Command::GrantLease { id: self.lease(), ttl: 10 + self.below(90) as i64 },
            11 if self.one_in(2) => Command::RevokeLeases(vec![Revocation { id: self.lease(), born: None }]),
            12 if has_bridge => match self.v2_write(now) {
                v2::Write::Expire { .. } => Command::CheckHash,
                write => Command::BridgedV2 { prefix: "/c/".into(), write, now, lease: LeaseId(100) },
            },
            _ => Command::V2 { write: self.v2_write(now), now },
        }
    }
}

/// All keys after an entry.
struct State {
    index: Index,
    revision: Revision,
    v2_index: u64,
    keys: Vec<BackupKey>,
    nodes: Vec<BackupNode>,
}

/// A state machine that archives its entries.
struct Member {
    machine: StateMachine,
    dir: tempfile::TempDir,
    archive: wal_archive::Writer,
    states: Vec<State>,
}

fn time_of(index: Index) -> i64 {
    (START_SECONDS + index.0) as i64 * SECOND_NS
}

impl Member {
    fn new() -> Self {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let mut machine = StateMachine::open(Arc::new(store)).expect("opens");
        machine.bootstrap(Position { index: Index(1), term: TERM }, &[]).expect("written");
        let dir = tempfile::tempdir().expect("created");
        let head = FileHeader { cluster: CLUSTER, member: MEMBER, first: Index(2) };
        let archive = wal_archive::Writer::create(dir.path(), HISTORY, head).expect("created");
        let mut member = Self { machine, dir, archive, states: Vec::new() };
        member.apply(&Command::NameHistory(HISTORY), &Author::Member);
        member
    }

    /// Has random keys, and a snapshot of them, whose path it returns too.
    fn with_snapshot() -> (Self, PathBuf) {
        let mut member = Self::new();
        member.apply_random(&mut Random(1), 150, false);
        let snapshot = member.save_snapshot();
        (member, snapshot)
    }

    fn apply(&mut self, command: &Command, author: &Author) {
        let (index, data) = (Index(self.machine.position().index.0 + 1), command.encode(author));
        let entry = Entry { index, term: TERM, data: data.clone(), awaited: Vec::new() };
        self.machine.replay(&[entry], None).expect("applied");
        self.archive
            .append(time_of(index), &[wal_archive::Entry { index, term: TERM, data }])
            .expect("archived");
        self.states.push(self.state());
    }

    /// Half of the commands are from the user `u`.
    fn apply_random(&mut self, random: &mut Random, count: usize, has_bridge: bool) {
        for _ in 0..count {
            let command = random.command(v2::Timestamp(time_of(self.machine.position().index)), has_bridge);
            let user =
                Author::User(Identity { user: "u".to_owned(), revision: self.machine.auth().revision() });
            self.apply(&command, if random.one_in(2) { &user } else { &Author::Member });
        }
    }

    /// The user `u` may write only some keys.
    fn enable_auth(&mut self) {
        let permission =
            Permission { access: types::Access::ReadWrite, key: "/a/".into(), range_end: "/c/".into() };
        let mut changes = Vec::new();
        for name in ["root", "u"] {
            changes.push(AuthChange::AddUser { name: name.to_owned(), hash: None });
            changes.push(AuthChange::AddRole { name: name.to_owned() });
            changes.push(AuthChange::GrantRole { user: name.to_owned(), role: name.to_owned() });
        }
        changes
            .extend([AuthChange::GrantPermission { role: "u".to_owned(), permission }, AuthChange::Enable]);
        for change in changes {
            self.apply(&Command::Auth(change), &Author::Member);
        }
        assert!(self.machine.auth().is_enabled());
    }

    fn state(&self) -> State {
        let (store, mut keys, mut previous) = (self.machine.store(), Vec::new(), Vec::new());
        let visited = mvcc::for_each_version_by_key::<()>(store, &mut |version| {
            if let Some(held) = version.held.filter(|_| version.key != previous.as_slice()) {
                let lease = self.machine.leases().get(LeaseId(held.lease));
                keys.push(BackupKey {
                    key: Bytes::copy_from_slice(version.key),
                    value: Bytes::copy_from_slice(held.value),
                    create_revision: held.create,
                    mod_revision: version.main,
                    version: held.version,
                    lease: LeaseId(held.lease),
                    lease_ttl: lease.map(|lease| lease.ttl),
                    lease_deadline: lease.and_then(|lease| lease.deadline),
                });
            }
            version.key.clone_into(&mut previous);
            ControlFlow::Continue(())
        });
        assert!(visited.is_ok());
        let (snapshot, mut nodes) = (store.snapshot(), Vec::new());
        let mut cursor = snapshot.scan_bulk(Family::V2, &Span::default());
        while let Some((key, row)) = cursor.row() {
            nodes.extend(BackupNode::decode(key, row).expect("intact").filter(|node| !node.path.is_root()));
            cursor.step();
        }
        let (index, revision) = (self.machine.position().index, self.machine.mvcc().revision());
        State { index, revision, v2_index: self.machine.v2().index(), keys, nodes }
    }

    fn last_state(&self) -> &State {
        self.states.last().expect("the history was named")
    }

    fn save_snapshot(&self) -> PathBuf {
        let (store, state) = (self.machine.store(), self.last_state());
        let id = SnapshotId { index: state.index, term: TERM };
        let head = SnapshotHeader { cluster: CLUSTER, member: MEMBER, id, revision: state.revision };
        let history = apply::load_cluster_history(store).expect("readable");
        let provenance = history.map(|history| Provenance { history, taken_ns: time_of(state.index) });
        let export = PreparedExport::measure(store, &head, provenance, &|| true).expect("measured");
        let seconds = START_SECONDS + state.index.0;
        let path = SnapshotFile::path_in_history(self.dir.path(), HISTORY, MEMBER, state.index, seconds);
        fs::write(&path, with_checksum(export.write(store, Vec::new()).expect("written"))).expect("written");
        path
    }

    fn read_archive(&self, target: Target, selection: &Selection) -> Result<BackupContent, ReadError> {
        let source = BackupSource::find(None, Some(self.dir.path()), target, Access::default(), |_| {});
        read(source.expect("listed"), selection, None, false)
    }
}

fn with_checksum(mut file: Vec<u8>) -> Vec<u8> {
    let sum = Sha256::digest(&file);
    file.extend_from_slice(&sum);
    file
}

fn everything() -> Selection {
    Selection { v3: Some(KeyRange::all()), v2: Some(v2::Path::clean("/")) }
}

fn only_v3() -> Selection {
    Selection { v2: None, ..everything() }
}

fn snapshot_source(path: &Path, access: Access) -> BackupSource {
    BackupSource::find(Some(path.to_owned()), None, Target::End, access, |_| {}).expect("found")
}

/// Also checks that no temporary file is left.
fn read(
    mut source: BackupSource,
    selection: &Selection,
    at: Option<Revision>,
    skip_hash_check: bool,
) -> Result<BackupContent, ReadError> {
    let temp_dir = tempfile::tempdir().expect("created");
    let content = source.read(selection, at, skip_hash_check, temp_dir.path(), &Progress::default());
    assert_eq!(fs::read_dir(temp_dir.path()).expect("listed").count(), 0);
    content
}

fn read_snapshot(path: &Path, selection: &Selection) -> Result<BackupContent, ReadError> {
    read(snapshot_source(path, Access::default()), selection, None, false)
}

#[track_caller]
fn assert_state(content: &BackupContent, state: &State, selection: &Selection, case: &str) {
    let keys: Vec<_> = state.keys.iter().filter(|key| selection.has_key(&key.key)).cloned().collect();
    let (nodes, others): (Vec<_>, Vec<_>) =
        state.nodes.iter().cloned().partition(|node| selection.has_node(&node.path));
    let ancestors: Vec<_> = others
        .into_iter()
        .filter(|node| node.value.is_none() && selection.leads_through(&node.path))
        .collect();
    assert_eq!(content.keys().collect::<io::Result<Vec<_>>>().expect("readable"), keys, "{case}");
    assert_eq!(content.nodes().collect::<io::Result<Vec<_>>>().expect("readable"), nodes, "{case}");
    assert_eq!(content.ancestors(), ancestors, "{case}");
    let facts = &content.facts;
    assert_eq!(
        (facts.revision, facts.v2_index, facts.key_count, facts.node_count),
        (
            state.revision,
            selection.v2.as_ref().map(|_| state.v2_index),
            keys.len() as u64,
            nodes.len() as u64
        ),
        "{case}"
    );
}

#[track_caller]
fn assert_fails(read: Result<BackupContent, ReadError>, cause: &str) {
    let text = error_chain(&read.expect_err("refused"));
    assert!(text.contains(cause), "{text}");
}

#[test]
fn archive_gives_the_state_at_each_kind_of_target() {
    for seed in 0..8 {
        let (mut member, mut random, has_bridge) = (Member::new(), Random(seed), seed % 4 == 3);
        if seed % 2 == 0 {
            member.enable_auth();
        }
        member.apply_random(&mut random, 150, has_bridge);
        member.save_snapshot();
        let first = member.states.len() - 1;
        member.apply_random(&mut random, 60, has_bridge);
        member.save_snapshot();
        member.apply_random(&mut random, 30, has_bridge);
        let states = &member.states[first..];
        for kind in 0..9 {
            let state = &states[random.below(states.len() as u64) as usize];
            let (target, state) = match kind {
                0 => (Target::End, member.last_state()),
                1 | 2 => (Target::Time(time_of(state.index)), state),
                3..=5 => {
                    let reached = states.iter().find(|other| other.revision == state.revision);
                    (Target::Revision(state.revision), reached.expect("it is one of them"))
                }
                _ => (Target::Index(state.index), state),
            };
            let prefix = random.pick(&["/", "/a/", "/b/1", "/c/"]);
            let path = v2::Path::clean(random.pick(&["/", "/a", "/b/a", "/_h"]));
            let selection = Selection {
                v3: (!random.one_in(5)).then(|| KeyRange::with_prefix(prefix.into())),
                v2: (!random.one_in(5)).then_some(path),
            };
            let case = format!("seed {seed}, {target:?}, {selection:?}");
            let content =
                member.read_archive(target, &selection).unwrap_or_else(|error| panic!("{case}: {error:?}"));
            assert_state(&content, state, &selection, &case);
        }
    }
}

#[test]
fn snapshot_gives_its_state_and_the_uncompacted_revisions_of_v3() {
    let (mut member, _) = Member::with_snapshot();
    let compacted = member.states[60].revision;
    member.apply(&Command::Compact(compacted.to_wire()), &Author::Member);
    let (snapshot, state) = (member.save_snapshot(), member.last_state());
    assert!(state.keys.len() > 20 && state.nodes.len() > 5);
    let content = read_snapshot(&snapshot, &everything()).expect("read");
    assert_state(&content, state, &everything(), "the whole snapshot");
    assert_eq!((content.facts.cluster, content.facts.time_ns), (Some(CLUSTER), Some(time_of(state.index))));

    let read_at = |at, selection: &Selection| {
        read(snapshot_source(&snapshot, Access::default()), selection, Some(at), false)
    };
    let pairs = |keys: Vec<BackupKey>| {
        keys.into_iter().map(|key| (key.key, key.value, key.mod_revision)).collect::<Vec<_>>()
    };
    for earlier in [&member.states[60], &member.states[100]] {
        let content = read_at(earlier.revision, &only_v3()).expect("read");
        assert_eq!(
            pairs(content.keys().collect::<io::Result<_>>().expect("readable")),
            pairs(earlier.keys.clone())
        );
        assert_eq!(content.facts.revision, earlier.revision);
    }
    assert_fails(read_at(compacted, &everything()), "no earlier states of its v2 keys");
    for missing in [compacted.0 - 1, state.revision.0 + 1] {
        assert_fails(read_at(Revision(missing), &only_v3()), &format!("but not {missing}"));
    }
}

/// The file without the buckets that only Kvorum writes, and without a checksum.
fn as_etcd_database(snapshot: &Path) -> Vec<u8> {
    fn copy<W: io::Write>(from: &bolt::Reader<Vec<u8>>, mut to: bolt::Writer<W>) -> (W, bolt::FileLayout) {
        for name in from.bucket_names().expect("listed").iter().filter(|name| !name.starts_with(b"kvorum")) {
            to.bucket(name).expect("written");
            let mut rows = from.bucket(name).expect("readable").expect("listed");
            while let Some(row) = rows.next_row().expect("readable") {
                to.put(row.key, row.value).expect("written");
            }
        }
        to.finish().expect("written")
    }
    let file = bolt::Reader::open(fs::read(snapshot).expect("readable")).expect("a database");
    let (_, layout) = copy(&file, bolt::Writer::for_layout_pass());
    copy(&file, bolt::Writer::begin(Vec::new(), layout).expect("written")).0
}

#[test]
fn snapshot_of_etcd_has_only_v3_and_needs_a_checksum_or_the_flag() {
    let (member, snapshot) = Member::with_snapshot();
    let (database, path) = (as_etcd_database(&snapshot), member.dir.path().join("etcd.db"));
    fs::write(&path, &database).expect("written");
    assert_fails(read_snapshot(&path, &only_v3()), "--skip-hash-check");
    let content = read(snapshot_source(&path, Access::default()), &only_v3(), None, true).expect("read");
    assert_state(&content, member.last_state(), &only_v3(), "without a checksum");

    fs::write(&path, with_checksum(database)).expect("written");
    let content = read_snapshot(&path, &everything()).expect("read");
    assert_state(&content, member.last_state(), &only_v3(), "with a checksum");
    assert_fails(read_snapshot(&path, &Selection { v3: None, ..everything() }), "has no v2 keys");
}

#[test]
fn encrypted_snapshot_is_read_from_a_file_or_a_stream_only_with_its_identity() {
    let (member, snapshot) = Member::with_snapshot();
    let package = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it");
    let key = Path::new(&package).join("../../tests/fixtures/encrypted-archive/key.txt");
    let text = fs::read_to_string(&key).expect("readable");
    let recipient =
        text.lines().find_map(|line| line.strip_prefix("# public key: ")).expect("age-keygen has written it");
    let (mut encrypted, plain) = (Vec::new(), fs::read(snapshot).expect("readable"));
    let access = Access::default().with_recipients(recipient).expect("a recipient");
    backup_store::write_stream(&access, &mut encrypted, |file| file.write_all(&plain)).expect("encrypted");
    let path = member.dir.path().join("encrypted.age");
    fs::write(&path, &encrypted).expect("written");

    assert_fails(read_snapshot(&path, &everything()), "encrypted");
    let access = Access::default().with_identity_file(&key).expect("an identity");
    let stream = |bytes: &[u8]| {
        snapshot_source(Path::new("-"), access.clone())
            .with_stream(Some(Box::new(Cursor::new(bytes.to_vec()))))
    };
    for source in [snapshot_source(&path, access.clone()), stream(&encrypted), stream(&plain)] {
        let content = read(source, &everything(), None, false).expect("read");
        assert_state(&content, member.last_state(), &everything(), "decrypted");
    }
    assert_fails(
        read(stream(&encrypted[..encrypted.len() - 9]), &everything(), None, false),
        "cannot read -",
    );
}

#[test]
fn data_directory_gives_its_state() {
    let (member, snapshot) = Member::with_snapshot();
    let (dir, url) = (member.dir.path().join("data"), "http://localhost:2380");
    let plan = RestorePlan::new(dir.clone(), "m", &format!("m={url}"), url, "token").expect("a member");
    let plan = RestorePlan { bump: crate::BumpOptions::UNCHANGED, ..plan };
    let mut source = SnapshotSource::open(&snapshot, Progress::default()).expect("opens");
    crate::restore(&mut source, &plan).expect("restored");
    let content = read_data_dir(&dir, None, false, &everything(), member.dir.path(), &Progress::default());
    let content = content.expect("read");
    // The restore may have raised the revision and the index.
    let (revision, v2_index) = (content.facts.revision, content.facts.v2_index.expect("selected"));
    assert!(revision >= member.last_state().revision && v2_index >= member.last_state().v2_index);
    assert_state(
        &content,
        &State { revision, v2_index, ..member.state() },
        &everything(),
        "a data directory",
    );
}

#[test]
fn damaged_cut_or_foreign_snapshot_is_refused() {
    let (member, snapshot) = Member::with_snapshot();
    let (intact, path) = (fs::read(snapshot).expect("readable"), member.dir.path().join("bad.db"));
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    for (content, cause) in [
        (&flipped[..], "is damaged"),
        (&intact[..intact.len() / 2], "truncated"),
        (&intact[..intact.len() - 32], "cut off"),
        (&intact[100..], "is not a snapshot"),
        (&intact[..0], "is not a snapshot"),
    ] {
        fs::write(&path, content).expect("written");
        assert_fails(read_snapshot(&path, &everything()), cause);
    }
}

#[test]
fn archive_replaces_a_damaged_snapshot_and_refuses_targets_that_it_does_not_reach() {
    let (mut member, _) = Member::with_snapshot();
    member.apply_random(&mut Random(2), 30, false);
    let newer = member.save_snapshot();
    member.apply_random(&mut Random(3), 30, false);
    let mut damaged = fs::read(&newer).expect("readable");
    *damaged.last_mut().expect("not empty") ^= 1;
    fs::write(&newer, damaged).expect("written");
    let (content, last) =
        (member.read_archive(Target::End, &everything()).expect("read"), member.last_state());
    assert_state(&content, last, &everything(), "from the older snapshot");
    assert!(content.facts.is_end_of_archive && content.facts.path != newer);

    let read = |target| member.read_archive(target, &everything());
    assert_fails(
        read(Target::Revision(last.revision.next())),
        &format!("ends at revision {}", last.revision),
    );
    assert_fails(read(Target::Index(Index(last.index.0 + 1))), "ends");
    assert_fails(read(Target::Time(time_of(Index(3)))), "snapshot");
}

#[test]
fn missing_temporary_directory_and_a_stop_are_told_apart() {
    let (member, snapshot) = Member::with_snapshot();
    let read = |temp_dir: &Path, progress: &Progress| {
        snapshot_source(&snapshot, Access::default()).read(&everything(), None, false, temp_dir, progress)
    };
    let (missing, progress) = (member.dir.path().join("missing"), Progress::default());
    let error = read(&missing, &progress).expect_err("refused");
    assert!(error.concerns_temp_dir() && error.to_string().contains("missing"), "{error}");
    progress.stop();
    assert!(read(member.dir.path(), &progress).expect_err("stopped").is_stopped());
}

#[test]
fn key_set_has_exactly_its_ranges_until_they_are_too_many() {
    let range =
        |start: u8, end: u8| KeyRange { start: vec![start].into(), end: RangeEnd::Before(vec![end].into()) };
    for seed in 0..50 {
        let (mut random, mut set, mut ranges) = (Random(seed), KeySet::default(), Vec::new());
        for _ in 0..8 {
            let added = range(random.below(30) as u8, random.below(30) as u8);
            set.insert_range(&added);
            ranges.push(added);
            for key in 0..32 {
                assert_eq!(
                    set.contains(&[key]),
                    ranges.iter().any(|range| range.contains(&[key])),
                    "{ranges:?}"
                );
            }
        }
    }
    let mut set = KeySet::default();
    (0..100).for_each(|start| set.insert_range(&range(2 * start, 2 * start + 1)));
    assert!((0..=u8::MAX).all(|key| set.contains(&[key])));
}
