//! Tests with complete, overlapping and damaged archives.

use std::fs;
use std::path::{Path, PathBuf};

use backup_store::Location;
use types::{ClusterId, HistoryId, Index, MemberId, Term};

use super::*;

const CLUSTER: ClusterId = ClusterId(7);

fn log_entry(index: u64) -> Entry {
    entry_with_term(index, 2)
}

fn entry_with_term(index: u64, term: u64) -> Entry {
    Entry { index: Index(index), term: Term(term), data: format!("entry {index}").into_bytes().into() }
}

/// The path that versions before 0.3 gave to a file. It names no history.
fn old_path(folder: &Path, member: MemberId, first: Index) -> PathBuf {
    folder.join(format!("log-{:016x}-{:016x}.kvlog", member.0, first.0))
}

fn create_old_file(folder: &Path, head: FileHeader) -> Writer {
    let path = LogFile::path(folder, HistoryId(1), head.member, head.first);
    let renamed = old_path(folder, head.member, head.first);
    let writer = Writer::create(folder, HistoryId(1), head).expect("created");
    fs::rename(path, renamed).expect("renamed");
    writer
}

/// Writes a file of `member` with the entries `first` to `last`, two per chunk. The time of a chunk is its last index.
fn write_file(folder: &Path, member: u64, first: u64, last: u64) {
    write_file_with_terms(folder, member, first, last, &|_| 2);
}

/// The same, with a term for each index.
fn write_file_with_terms(folder: &Path, member: u64, first: u64, last: u64, term: &dyn Fn(u64) -> u64) {
    let head = FileHeader { cluster: CLUSTER, member: MemberId(member), first: Index(first) };
    let mut writer = create_old_file(folder, head);
    let entries: Vec<Entry> = (first..=last).map(|index| entry_with_term(index, term(index))).collect();
    for chunk in entries.chunks(2) {
        writer.append(chunk.last().map_or(0, |last| last.index.0 as i64), chunk).expect("written");
    }
    let length = fs::metadata(old_path(folder, MemberId(member), Index(first))).expect("there").len();
    assert_eq!(writer.bytes(), length);
}

fn edit_file(folder: &Path, member: u64, first: u64, change: impl FnOnce(&mut Vec<u8>)) {
    let path = old_path(folder, MemberId(member), Index(first));
    let mut bytes = fs::read(&path).expect("read");
    change(&mut bytes);
    fs::write(&path, bytes).expect("written");
}

/// The indexes after `after`, or the error.
fn read_indexes(folder: &Path, after: u64) -> Result<Vec<u64>, String> {
    read_indexes_with_term(folder, after, 2)
}

fn read_indexes_with_term(folder: &Path, after: u64, term: u64) -> Result<Vec<u64>, String> {
    let location = Location::directory(folder);
    let files = LogFile::list(&location, None).expect("the directory exists");
    let mut walk = EntryCursor::new(location, files, CLUSTER, None, (Index(after), Term(term)));
    let mut indexes = Vec::new();
    loop {
        match walk.next_chunk() {
            Ok(Some(chunk)) => {
                for found in chunk.entries {
                    assert_eq!(found, entry_with_term(found.index.0, found.term.0), "the entry is unchanged");
                    indexes.push(found.index.0);
                }
            }
            Ok(None) => return Ok(indexes),
            Err(error) => return Err(error.to_string()),
        }
    }
}

#[test]
fn overlapping_files_give_each_entry_once() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let folder = folder.path();
    write_file(folder, 1, 5, 9);
    write_file(folder, 1, 10, 14);
    write_file(folder, 2, 8, 17);
    assert_eq!(read_indexes(folder, 4), Ok((5..=17).collect()));
    assert_eq!(read_indexes(folder, 11), Ok((12..=17).collect()));
    assert_eq!(read_indexes(folder, 20), Ok(vec![]));
    assert_eq!(read_indexes(folder, 2), Err("the archive has a gap: entries 3 to 4 are missing".to_owned()));
}

#[test]
fn truncated_last_chunk_ends_the_archive() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let folder = folder.path();
    write_file(folder, 1, 5, 9);
    edit_file(folder, 1, 5, |bytes| bytes.truncate(bytes.len() - 1));
    assert_eq!(read_indexes(folder, 4), Ok(vec![5, 6, 7, 8]));
    write_file(folder, 1, 9, 10);
    assert_eq!(read_indexes(folder, 4), Ok(vec![5, 6, 7, 8, 9, 10]), "another file continues");
    fs::remove_file(old_path(folder, MemberId(1), Index(9))).expect("removed");
    write_file(folder, 1, 10, 10);
    assert_eq!(read_indexes(folder, 4), Err("the archive has a gap: entries 9 to 9 are missing".to_owned()));
}

#[test]
fn damaged_file_fails_unless_another_has_its_entries() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let folder = folder.path();
    for (at, expect) in [(100, "damaged at byte 48"), (20, "not an archive"), (3, "not an archive")] {
        write_file(folder, 1, 5, 9);
        edit_file(folder, 1, 5, |bytes| bytes[at] ^= 1);
        let error = read_indexes(folder, 4).expect_err("damaged");
        assert!(error.contains(expect), "{error}");
    }
    write_file(folder, 2, 5, 9);
    assert_eq!(read_indexes(folder, 4), Ok(vec![5, 6, 7, 8, 9]));
}

/// Member 2 died with entries that member 1 never had. Member 1 was forced to go on alone.
#[test]
fn histories_before_and_after_force_new_cluster_never_mix() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let folder = folder.path();
    let forced = |index: u64| if index > 9 { 3 + types::FORCED_TERMS } else { 2 };
    write_file_with_terms(folder, 1, 5, 9, &forced);
    write_file_with_terms(folder, 1, 10, 30, &forced);
    assert_eq!(read_indexes(folder, 4), Ok((5..=30).collect()), "one member has everything");
    write_file(folder, 0, 5, 9);
    assert_eq!(read_indexes(folder, 4), Ok((5..=30).collect()), "others have the beginning, too");
    write_file(folder, 2, 7, 20);
    write_file(folder, 2, 33, 40);
    let error = "the cluster was started with --force-new-cluster after entry ";
    let refused = read_indexes(folder, 4).expect_err("two histories");
    assert!(refused.starts_with(error), "{refused}");
    assert_eq!(
        read_indexes_with_term(folder, 15, forced(15)),
        Ok((16..=30).collect()),
        "from a later snapshot"
    );
    // The lost history ends right where a new member begins.
    fs::remove_file(old_path(folder, MemberId(1), Index(10))).expect("removed");
    write_file_with_terms(folder, 3, 21, 30, &forced);
    assert_eq!(
        read_indexes(folder, 4),
        Err(format!("{error}20: specify a snapshot from after that, or an earlier target"))
    );
    assert_eq!(read_indexes_with_term(folder, 20, forced(20)), Ok((21..=30).collect()));
    // The new history is still shorter.
    fs::remove_file(old_path(folder, MemberId(3), Index(21))).expect("removed");
    write_file_with_terms(folder, 1, 10, 12, &forced);
    let refused = read_indexes(folder, 4).expect_err("two histories");
    assert!(refused.starts_with(error), "{refused}");
    assert_eq!(read_indexes_with_term(folder, 12, forced(12)), Ok(vec![]));
}

#[test]
fn files_of_another_cluster_are_skipped() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let folder = folder.path();
    let head = FileHeader { cluster: ClusterId(8), member: MemberId(9), first: Index(1) };
    create_old_file(folder, head).append(0, &[log_entry(1)]).expect("written");
    write_file(folder, 1, 3, 4);
    fs::write(folder.join("log-1.kvlog"), "not ours").expect("written");
    assert_eq!(read_indexes(folder, 2), Ok(vec![3, 4]));
}

#[test]
fn snapshot_files_are_listed_by_parsing_their_names() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let folder = folder.path();
    let path = SnapshotFile::path(folder, MemberId(0xa), Index(0x1f), 1_700_000_000);
    fs::write(&path, "").expect("written");
    fs::write(path.with_extension("db.tmp"), "").expect("written");
    let known = SnapshotFile { index: Index(0x1f), seconds: 1_700_000_000, member: MemberId(0xa), path };
    assert_eq!(SnapshotFile::list(&Location::directory(folder), None).expect("read"), [known]);
}
