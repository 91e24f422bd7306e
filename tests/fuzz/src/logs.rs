//! Logs that are read from real files: those of the archive, and etcd's WAL.
//!
//! If the first byte of an input is even, the rest is the file. Otherwise it is a list of parts, each with its length in one
//! byte, which get their frames and checksums here.

use std::collections::BTreeMap;
use std::fs;

use types::{ClusterHistory, ClusterId, HistoryId, Index, MemberId, Revision, Term};
use wal_archive::{
    Catalog, EntryCursor, FileHeader, ListedSnapshot, LogFile, SnapshotFile, SnapshotSummary, Target, Writer,
};

use crate::snapshot_rows::{Buckets, bolt_file};

const CLUSTER: ClusterId = ClusterId(7);
const HISTORY: HistoryId = HistoryId(9);

fn parts(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = usize::from(*bytes.split_off_first()?);
        bytes.split_off(..length.min(bytes.len()))
    })
}

/// An archive file after a snapshot at entry 1. A part is the time and the entries of a chunk.
pub(crate) fn fuzz_archive_file(input: &[u8]) {
    let Some((form, bytes)) = input.split_first() else { return };
    let (dir, member) = (tempfile::tempdir().expect("a temporary directory"), MemberId(1));
    let path = LogFile::path(dir.path(), HISTORY, member, Index(2));
    let mut file = bytes.to_vec();
    if form % 2 == 1 {
        let header = FileHeader { cluster: CLUSTER, member, first: Index(2) };
        Writer::create(dir.path(), HISTORY, header).expect("created");
        file = fs::read(&path).expect("just written");
        let mut crc = crc32c::crc32c(&file[..40]);
        for part in parts(bytes).filter(|part| part.len() >= 8) {
            crc = crc32c::crc32c_append(crc, part);
            file.extend([(part.len() as u32 - 8).to_le_bytes(), crc.to_le_bytes()].concat());
            file.extend(part);
        }
    }
    fs::write(&path, file).expect("written");

    let (location, mut catalog) = (backup_store::Location::directory(dir.path()), Catalog::new(dir.path()));
    let history = ClusterHistory::new(HISTORY, Index(1), None);
    let snapshot = SnapshotFile { index: Index(1), seconds: 1, member, path: "snapshot".into() };
    let summary = SnapshotSummary::new(CLUSTER, Term(1), Revision(1), Some(history));
    catalog.snapshots.push(ListedSnapshot::new(snapshot, Some(summary)));
    let _damage = catalog.add_log(&location, LogFile::parse(&path).expect("a valid name"));
    for target in [Target::End, Target::Time(5_000_000_000)] {
        let _plan = catalog.plan(target, None, &mut |files| wal_archive::read_rounds(&location, files).0);
    }
    let files = LogFile::list(&location, None).expect("it can be listed");
    let mut cursor = EntryCursor::new(location, files, CLUSTER, Some(HISTORY), (Index(1), Term(1)));
    let mut next = 2;
    while let Ok(Some(chunk)) = cursor.next_chunk() {
        for entry in chunk.entries {
            assert_eq!(entry.index, Index(next), "an entry is missing or repeated");
            next += 1;
        }
    }
}

/// A file of etcd's WAL. A part is the type of a record in one byte, and its data.
pub(crate) fn fuzz_etcd_wal(input: &[u8]) {
    let Some((form, bytes)) = input.split_first() else { return };
    let mut file = bytes.to_vec();
    if form % 2 == 1 {
        file.clear();
        let mut crc = 0;
        for (kind, data) in parts(bytes).filter_map(<[u8]>::split_first) {
            crc = crc32c::crc32c_append(crc, data);
            let mut record = vec![1 << 3, kind % 8, 2 << 3];
            push_varint(&mut record, crc);
            record.push(3 << 3 | 2);
            push_varint(&mut record, data.len() as u32);
            record.extend(data);
            file.extend((record.len() as u64).to_le_bytes());
            file.extend(record);
        }
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::write(dir.path().join(format!("{:016x}-{:016x}.wal", 0, 0)), file).expect("written");
    let _owner = etcd_datadir::read_wal_owner_and_last_index(dir.path());

    let snap = dir.path().join("member/snap");
    fs::create_dir_all(&snap).expect("created");
    fs::write(snap.join("db"), bolt_file(&Buckets::from([(&b"meta"[..], BTreeMap::new())])))
        .expect("written");
    let folder =
        etcd_datadir::EtcdDataDir::open(dir.path(), Some(dir.path())).expect("it has a database and a WAL");
    let _summary = etcd_datadir::summarize(&folder);
}

fn push_varint(bytes: &mut Vec<u8>, mut number: u32) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}
