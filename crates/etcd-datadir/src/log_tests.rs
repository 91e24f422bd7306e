//! Reads WALs as written by etcd, intact and damaged.

use std::fs;

use prost::Message;

use super::*;

/// The type of a record with the Raft hard state.
const STATE: i64 = 3;

/// A WAL that is being written.
struct WalBuilder {
    folder: tempfile::TempDir,
    paths: Vec<PathBuf>,
    bytes: Vec<u8>,
    crc: u32,
}

impl WalBuilder {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut log = Self { folder, paths: Vec::new(), bytes: Vec::new(), crc: 0 };
        log.append_record(CHECKSUM, Vec::new());
        log
    }

    fn append_record(&mut self, kind: i64, data: Vec<u8>) {
        self.crc = crc32c::crc32c_append(self.crc, &data);
        let record = WalRecord { kind, crc: self.crc, data: data.into() }.encode_to_vec();
        let padding = record.len().wrapping_neg() % 8;
        let marked = if padding > 0 { (0x80 | padding as u64) << 56 } else { 0 };
        self.bytes.extend_from_slice(&(record.len() as u64 | marked).to_le_bytes());
        self.bytes.extend_from_slice(&record);
        self.bytes.resize(self.bytes.len() + padding, 0);
    }

    fn append_entry(&mut self, index: u64, term: u64, bytes: usize) {
        let data = vec![b'x'; bytes].into();
        self.append_record(ENTRY, Entry { kind: 0, term, index, data }.encode_to_vec());
    }

    /// Completes the file, with preallocated space at its end, like etcd.
    fn finish_segment(&mut self, sequence: u64) {
        let path = self.folder.path().join(format!("{sequence:016x}-{:016x}.wal", 0));
        self.bytes.resize(self.bytes.len() + 4096, 0);
        fs::write(&path, std::mem::take(&mut self.bytes)).expect("written");
        self.paths.push(path);
        self.append_record(CHECKSUM, Vec::new());
    }

    /// The terms of the entries after an index, or the error.
    fn read_terms_after(&self, after: u64) -> Result<Vec<u64>, String> {
        let log = EtcdWal::open(&self.paths, after).map_err(|error| error.to_string())?;
        let entry = |at| log.entry(at).expect("read").expect("there").term;
        Ok((0..log.len()).map(entry).collect())
    }

    fn edit_file(&self, file: usize, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(&self.paths[file]).expect("read");
        change(&mut bytes);
        fs::write(&self.paths[file], bytes).expect("written");
    }
}

/// Two files. The entries 3 and 4 are overwritten by a later leader.
fn sample_wal() -> WalBuilder {
    let mut log = WalBuilder::new();
    for index in 1..=4 {
        log.append_entry(index, 1, 40);
    }
    log.finish_segment(0);
    log.append_record(STATE, vec![8, 2]);
    for index in 3..=6 {
        log.append_entry(index, 2, 3000);
    }
    log.finish_segment(1);
    log
}

#[test]
fn later_entries_overwrite_earlier_ones() {
    let log = sample_wal();
    assert_eq!(log.read_terms_after(0), Ok(vec![1, 1, 2, 2, 2, 2]));
    assert_eq!(log.read_terms_after(3), Ok(vec![2, 2, 2]));
    assert_eq!(log.read_terms_after(9), Ok(vec![]));
}

#[test]
fn torn_sector_ends_the_wal() {
    let log = sample_wal();
    log.edit_file(1, |bytes| {
        let sector = (bytes.len() - 4096 - 1500) / 512 * 512;
        bytes[sector..sector + 512].fill(0);
    });
    assert_eq!(log.read_terms_after(0), Ok(vec![1, 1, 2, 2, 2]));
}

#[test]
fn truncated_last_record_ends_the_wal() {
    for cut in [4096 + 10, 4096 + 1000, 4096 + 2990] {
        let log = sample_wal();
        log.edit_file(1, |bytes| bytes.truncate(bytes.len() - cut));
        assert_eq!(log.read_terms_after(0), Ok(vec![1, 1, 2, 2, 2]), "{cut}");
    }
}

#[test]
fn damage_before_the_tail_is_an_error() {
    let check = |file: usize, change: fn(&mut Vec<u8>), expect: &str| {
        let log = sample_wal();
        log.edit_file(file, change);
        let refused = log.read_terms_after(0).expect_err(expect);
        assert!(refused.contains(expect), "{refused}");
    };
    check(0, |bytes| bytes[100] ^= 1, "a checksum does not match");
    check(1, |bytes| bytes[5000] ^= 1, "a checksum does not match");
    // The length of a record.
    check(1, |bytes| bytes[4] ^= 1, "a record is longer than what is left of the file");
    check(0, |bytes| bytes.truncate(bytes.len() - 4096 - 90), "a record is longer than");
}

#[test]
fn missing_entries_and_files_are_reported() {
    let mut log = sample_wal();
    log.append_entry(9, 2, 1);
    log.finish_segment(2);
    assert!(log.read_terms_after(0).expect_err("a gap").contains("the entries before it are missing"));
    log.paths.remove(1);
    assert!(log.read_terms_after(0).expect_err("a file").contains("files of the log are missing before"));
}
