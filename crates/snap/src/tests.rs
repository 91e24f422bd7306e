//! Tests of transferring a snapshot from one directory to another, with interruptions and damage.

use std::fs;
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use tempfile::TempDir;
use types::{ClusterId, Index, Term};

use super::*;

const CLUSTER: ClusterId = ClusterId(0xabc);
const ID: SnapshotId = SnapshotId { index: Index(0x2a), term: Term(3) };

struct Fixture {
    root: TempDir,
    source: PathBuf,
    target: PathBuf,
}

fn sample_bytes(length: usize, salt: usize) -> Vec<u8> {
    (0..length).map(|at| ((at * 31 + salt) % 251) as u8).collect()
}

/// A directory with an empty file, a small one, one of exactly two chunks, and one that is slightly larger.
fn fixture() -> Fixture {
    let root = tempfile::tempdir().expect("a temporary directory");
    let (source, target) = (root.path().join("source"), root.path().join(ID.receive_folder()));
    fs::create_dir(&source).expect("a temporary directory");
    let files = [
        ("CURRENT", 0),
        ("MANIFEST-000004", 77),
        ("000007.sst", 2 * CHUNK_BYTES),
        ("000009.sst", 2 * CHUNK_BYTES + 5),
    ];
    for (name, length) in files {
        fs::write(source.join(name), sample_bytes(length, length + 1)).expect("written");
    }
    fs::hard_link(source.join("000007.sst"), root.path().join("linked")).expect("linked");
    Fixture { root, source, target }
}

impl Fixture {
    fn manifest(&self) -> Manifest {
        let made = Manifest::from_dir(&self.source, CLUSTER, ID).expect("plain files");
        let read = Manifest::decode(&made.encode(), CLUSTER, ID).expect("the same manifest");
        assert_eq!(made, read);
        read
    }

    fn receiver(&self) -> Receiver {
        Receiver::open(&self.target, self.manifest()).expect("a temporary directory")
    }

    fn assert_finishes(&self, receiver: Receiver) {
        assert_eq!(receiver.finish().expect("intact"), self.target);
        let names = |folder: &Path| {
            let mut names: Vec<_> = fs::read_dir(folder)
                .expect("exists")
                .map(|entry| entry.expect("exists").file_name())
                .collect();
            names.sort();
            names
        };
        assert_eq!(names(&self.source), names(&self.target));
        for name in names(&self.source) {
            assert!(
                fs::read(self.source.join(&name)).expect("exists")
                    == fs::read(self.target.join(&name)).expect("exists")
            );
        }
    }
}

/// Gives a receiver the requested data in chunks of `chunk_bytes`, at most `chunks_max` of them.
fn push_requested_chunks(fixture: &Fixture, receiver: &mut Receiver, chunk_bytes: usize, chunks_max: usize) {
    for _ in 0..chunks_max {
        let Some(ChunkRequest { file, offset }) = receiver.next_request() else { return };
        let chunk = read_chunk(&fixture.source, &file, offset, chunk_bytes).expect("read").expect("exists");
        receiver.push(&file, offset, &chunk).expect("valid");
    }
}

#[test]
fn snapshot_is_received_in_chunks_of_any_size() {
    for chunk_bytes in [CHUNK_BYTES, 70_001, 3 * CHUNK_BYTES] {
        let fixture = fixture();
        let mut receiver = fixture.receiver();
        push_requested_chunks(&fixture, &mut receiver, chunk_bytes, usize::MAX);
        assert_eq!(receiver.received_bytes(), fixture.manifest().size_bytes());
        fixture.assert_finishes(receiver);
    }
}

#[test]
fn interrupted_transfer_resumes_after_valid_chunks() {
    let fixture = fixture();
    let mut receiver = fixture.receiver();
    push_requested_chunks(&fixture, &mut receiver, CHUNK_BYTES / 2, 3);
    let wanted =
        |file: &str, offset: usize| Some(ChunkRequest { file: file.to_owned(), offset: offset as u64 });
    assert_eq!(receiver.next_request(), wanted("000007.sst", CHUNK_BYTES * 3 / 2));
    push_requested_chunks(&fixture, &mut receiver, CHUNK_BYTES / 2, 2);
    drop(receiver);
    // The process was restarted, and a write was incomplete.
    fs::write(fixture.target.join("000009.sst"), sample_bytes(2 * CHUNK_BYTES - 9, 2 * CHUNK_BYTES + 6))
        .expect("written");
    fs::write(fixture.target.join("stray"), "of an earlier one").expect("written");
    let mut receiver = fixture.receiver();
    assert_eq!(receiver.next_request(), wanted("000009.sst", CHUNK_BYTES));
    assert_eq!(receiver.received_bytes(), 3 * CHUNK_BYTES as u64);
    push_requested_chunks(&fixture, &mut receiver, CHUNK_BYTES, usize::MAX);
    fixture.assert_finishes(receiver);
    let receiver = fixture.receiver();
    assert_eq!(receiver.next_request(), None);
    fixture.assert_finishes(receiver);
}

#[test]
fn bad_chunk_is_refused_and_requested_again() {
    let fixture = fixture();
    let mut receiver = fixture.receiver();
    let before = receiver.next_request();
    let mut bad = sample_bytes(CHUNK_BYTES, 2 * CHUNK_BYTES + 1);
    bad[CHUNK_BYTES - 1] ^= 4;
    for (file, offset, bytes, expect) in [
        ("000007.sst", 0, &bad[..], "chunk 0 of 000007.sst does not match the manifest of the snapshot"),
        ("000007.sst", 1, &bad[..], "unexpected data for 000007.sst at offset 1"),
        ("../x", 0, &bad[..], "unexpected data for ../x at offset 0"),
        ("000007.sst", 0, &vec![0; 3 * CHUNK_BYTES][..], "unexpected data for 000007.sst at offset 0"),
    ] {
        assert_eq!(receiver.push(file, offset, bytes).expect_err("wrong").to_string(), expect);
        assert_eq!(receiver.next_request(), before);
    }
    let error = receiver.finish().expect_err("nothing was received");
    assert_eq!(error.to_string(), "the snapshot is incomplete: 000007.sst or a part of it is missing");
}

#[test]
fn damage_on_disk_fails_finish_and_is_repaired_by_retry() {
    type CorruptFileFn = fn(&Path);
    let corruptions: [(&str, CorruptFileFn); 4] = [
        ("chunk 1 of 000009.sst", |folder| {
            let mut bytes = fs::read(folder.join("000009.sst")).expect("exists");
            bytes[CHUNK_BYTES + 3] ^= 1;
            fs::write(folder.join("000009.sst"), bytes).expect("written");
        }),
        ("chunk 1 of 000007.sst", |folder| {
            let file = fs::File::options().write(true).open(folder.join("000007.sst")).expect("exists");
            file.set_len(2 * CHUNK_BYTES as u64 - 1).expect("cut");
        }),
        ("MANIFEST-000004 does not belong", |folder| {
            fs::write(folder.join("MANIFEST-000004"), sample_bytes(78, 78)).expect("written");
        }),
        ("extra does not belong", |folder| fs::write(folder.join("extra"), "x").expect("written")),
    ];
    for (expect, corrupt) in corruptions {
        let fixture = fixture();
        let mut receiver = fixture.receiver();
        // The data is received by two different receivers.
        push_requested_chunks(&fixture, &mut receiver, CHUNK_BYTES, 3);
        drop(receiver);
        let mut receiver = fixture.receiver();
        push_requested_chunks(&fixture, &mut receiver, CHUNK_BYTES, usize::MAX);
        drop(receiver);
        // A receiver reads again what it has not written itself.
        let receiver = fixture.receiver();
        corrupt(&fixture.target);
        let error = receiver.finish().expect_err(expect).to_string();
        assert!(error.contains(expect), "{error}");
        let mut receiver = fixture.receiver();
        push_requested_chunks(&fixture, &mut receiver, CHUNK_BYTES, usize::MAX);
        fixture.assert_finishes(receiver);
    }
}

#[test]
fn received_file_with_changed_length_fails_finish() {
    for length in [2 * CHUNK_BYTES - 1, 2 * CHUNK_BYTES + 1] {
        let fixture = fixture();
        let mut receiver = fixture.receiver();
        push_requested_chunks(&fixture, &mut receiver, CHUNK_BYTES, usize::MAX);
        let file = fs::File::options().write(true).open(fixture.target.join("000007.sst")).expect("exists");
        file.set_len(length as u64).expect("cut");
        let error = receiver.finish().expect_err("too short or too long").to_string();
        assert!(error.contains("000007.sst"), "{error}");
    }
}

#[test]
fn file_names_with_path_traversal_are_refused() {
    let fixture = fixture();
    let good = fixture.manifest().encode();
    for name in ["../00007.sst", "/00007.sst0", "a/00007.sst", ".00007.sst", "000\u{0}07.sst"] {
        let mut bad = good.to_vec();
        let at = good.windows(10).position(|part| part == b"000007.sst").expect("listed");
        bad.splice(at - 1..at + 10, [&[name.len() as u8], name.as_bytes()].concat());
        let body = bad.len() - 4;
        let crc = crc32c::crc32c(&bad[..body]).to_le_bytes();
        bad[body..].copy_from_slice(&crc);
        assert_eq!(Manifest::decode(&bad, CLUSTER, ID), Err(ManifestError::Name(name.to_owned())));
        assert_eq!(read_chunk(&fixture.source, name, 0, 10).expect("no error"), None);
    }
    fs::write(fixture.source.join("a b"), "x").expect("written");
    assert!(matches!(Manifest::from_dir(&fixture.source, CLUSTER, ID), Err(ListFilesError::Unfit(_))));
}

#[test]
fn damaged_or_foreign_manifest_is_refused() {
    let good = fixture().manifest().encode();
    for bit in 0..good.len() * 8 {
        let mut bad = good.to_vec();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(Manifest::decode(&bad, CLUSTER, ID), Err(ManifestError::Damaged), "bit {bit}");
    }
    for length in 0..good.len() {
        assert_eq!(Manifest::decode(&good[..length], CLUSTER, ID), Err(ManifestError::Damaged), "{length}");
    }
    let other = SnapshotId { index: Index(5), ..ID };
    let refused = Manifest::decode(&good, CLUSTER, other).expect_err("another snapshot");
    assert_eq!(refused, ManifestError::Other { cluster: CLUSTER, id: ID });
    assert!(Manifest::decode(&good, ClusterId(1), ID).is_err());
}

#[test]
fn prune_removes_only_leftover_snapshot_dirs() {
    let fixture = fixture();
    let root = fixture.root.path();
    let keep = SnapshotId { index: Index(9), term: Term(1) };
    for name in [ID.send_folder(), ID.receive_folder(), keep.receive_folder(), "x.send".to_owned()] {
        fs::create_dir(root.join(name)).expect("a temporary directory");
    }
    prune(root, |name| name == keep.receive_folder()).expect("removed");
    let mut names: Vec<_> =
        fs::read_dir(root).expect("exists").map(|entry| entry.expect("exists").file_name()).collect();
    names.sort();
    assert_eq!(names, ["0000000000000009-0000000000000001.recv", "linked", "source", "x.send"]);
}

#[test]
fn snapshot_id_parses_only_in_canonical_form() {
    assert_eq!(ID.to_string(), "000000000000002a-0000000000000003");
    assert_eq!(ID.to_string().parse(), Ok(ID));
    for text in ["", "2a-3", "000000000000002A-0000000000000003", "000000000000002a-0000000000000003-"] {
        assert!(text.parse::<SnapshotId>().is_err(), "{text}");
    }
}

proptest! {
    #[test]
    fn manifest_decode_never_panics(mut bytes in proptest::collection::vec(any::<u8>(), 0..200), head in any::<bool>()) {
        if head {
            let good = empty_manifest().encode();
            bytes.splice(0..0, good[..good.len() - 4].iter().copied());
        }
        let crc = crc32c::crc32c(&bytes).to_le_bytes();
        bytes.extend(crc);
        let _ = Manifest::decode(&bytes, CLUSTER, ID);
    }
}

/// A manifest without files.
fn empty_manifest() -> Manifest {
    let folder = tempfile::tempdir().expect("a temporary directory");
    Manifest::from_dir(folder.path(), CLUSTER, ID).expect("an empty directory")
}
