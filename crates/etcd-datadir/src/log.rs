//! etcd's WAL: records with checksums that are chained across all files.
//!
//! The files are read twice. The first pass verifies all checksums and finds the valid record for each index: a record
//! replaces earlier ones with the same or a higher index. The second pass reads the entries.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};

use crate::messages::{Entry, HardState, WalMetadata, WalRecord, WalSnapshotRecord};
use crate::snapshot::V2Snapshot;

/// The maximum size of a record in bytes. By default, etcd accepts no request above 1.5 MiB.
const RECORD_BYTES_MAX: u64 = 1 << 30;
const FRAME_BYTES: u64 = 8;
/// Disks write this many bytes atomically.
const SECTOR_BYTES: u64 = 512;

const IDENTITY: i64 = 1;
const ENTRY: i64 = 2;
const HARD_STATE: i64 = 3;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;

/// Why the WAL cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// An I/O error.
    #[error("cannot read {path}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A file of the WAL is missing.
    #[error("files of the log are missing before {0}")]
    Gap(PathBuf),
    /// A file is damaged.
    #[error("the log is damaged in {path} at byte {offset}: {what}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset of the damaged record.
        offset: u64,
        /// The kind of damage.
        what: &'static str,
    },
}

/// The location of the record of an entry.
#[derive(Clone, Copy, Debug)]
struct RecordLocation {
    segment: u32,
    offset: u64,
    length: u32,
}

/// The entries after an index.
#[derive(Debug)]
pub(crate) struct EtcdWal {
    segments: Vec<(PathBuf, File)>,
    /// The first one has the index after `after`.
    locations: Vec<RecordLocation>,
    pub(crate) identity: WalMetadata,
    pub(crate) hard_state: HardState,
    pub(crate) snapshots: Vec<WalSnapshotRecord>,
}

impl EtcdWal {
    /// Reads all files and finds the entries that continue a snapshot.
    pub(crate) fn open_after_snapshot(paths: &[PathBuf], snapshot: &V2Snapshot) -> Result<Self, WalError> {
        let mut log = Self::open(paths, snapshot.index)?;
        // A snapshot from the leader has replaced the entries of a former leader.
        if log.entry(0)?.is_some_and(|first| first.term < snapshot.term) {
            log.locations.clear();
        }
        Ok(log)
    }

    /// Reads all files and finds the entries after the index `after`.
    pub(crate) fn open(paths: &[PathBuf], after: u64) -> Result<Self, WalError> {
        let mut log = Self {
            segments: Vec::new(),
            locations: Vec::new(),
            identity: WalMetadata::default(),
            hard_state: HardState::default(),
            snapshots: Vec::new(),
        };
        let mut crc = 0;
        for (number, path) in paths.iter().enumerate() {
            if number > 0
                && sequence_number(path)
                    .zip(paths.get(number - 1).and_then(|path| sequence_number(path)))
                    .is_none_or(|(this, before)| this != before + 1)
            {
                return Err(WalError::Gap(path.clone()));
            }
            let failed = |source| WalError::Io { path: path.clone(), source };
            let file = File::open(path).map_err(failed)?;
            let bytes = file.metadata().map_err(failed)?.len();
            let source = BufReader::new(file.try_clone().map_err(failed)?);
            log.segments.push((path.clone(), file));
            let is_last = number + 1 == paths.len();
            Segment { path, source, bytes, offset: 0, is_last }.scan(&mut crc, |location, record| {
                log.add_record(RecordLocation { segment: number as u32, ..location }, record, after).err()
            })?;
        }
        Ok(log)
    }

    /// Notes a record, or the location of an entry. The error says what is wrong with it.
    fn add_record(
        &mut self,
        location: RecordLocation,
        record: WalRecord,
        after: u64,
    ) -> Result<(), &'static str> {
        let invalid = |_| "an entry is invalid";
        match record.kind {
            IDENTITY => self.identity = WalMetadata::decode(record.data).map_err(invalid)?,
            HARD_STATE => self.hard_state = HardState::decode(record.data).map_err(invalid)?,
            SNAPSHOT => self.snapshots.push(WalSnapshotRecord::decode(record.data).map_err(invalid)?),
            ENTRY => match Entry::decode(record.data).map_err(invalid)?.index.checked_sub(after + 1) {
                None => self.locations.clear(),
                Some(at) if at > self.locations.len() as u64 => {
                    return Err("the entries before it are missing");
                }
                Some(at) => {
                    self.locations.truncate(at as usize);
                    self.locations.push(location);
                }
            },
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.locations.len()
    }

    /// The entry at a position, counted from 0.
    pub(crate) fn entry(&self, at: usize) -> Result<Option<Entry>, WalError> {
        let Some(RecordLocation { segment, offset, length }) = self.locations.get(at).copied() else {
            return Ok(None);
        };
        let Some((path, file)) = self.segments.get(segment as usize) else { return Ok(None) };
        let mut bytes = vec![0; length as usize];
        file.read_exact_at(&mut bytes, offset)
            .map_err(|source| WalError::Io { path: path.clone(), source })?;
        let entry = WalRecord::decode(bytes.as_slice()).and_then(|record| Entry::decode(record.data));
        let damaged = |_| WalError::Damaged { path: path.clone(), offset, what: "the file was changed" };
        entry.map(Some).map_err(damaged)
    }
}

/// The owner of the WAL in the file `path`, and the highest index in it. etcd may be writing to it.
pub(crate) fn read_metadata_and_last_index(path: &Path) -> Result<(WalMetadata, u64), WalError> {
    let failed = |source| WalError::Io { path: path.to_owned(), source };
    let file = File::open(path).map_err(failed)?;
    let bytes = file.metadata().map_err(failed)?.len();
    let (mut identity, mut last) = (WalMetadata::default(), 0);
    let segment = Segment { path, source: BufReader::new(file), bytes, offset: 0, is_last: true };
    let scanned = segment.scan(&mut 0, |_, record| {
        match record.kind {
            IDENTITY => identity = WalMetadata::decode(record.data).unwrap_or_default(),
            HARD_STATE => last = last.max(HardState::decode(record.data).unwrap_or_default().commit),
            ENTRY => last = last.max(Entry::decode(record.data).unwrap_or_default().index),
            _ => {}
        }
        None
    });
    match scanned {
        // The last record may be half written.
        Ok(()) | Err(WalError::Damaged { .. }) => Ok((identity, last)),
        Err(error) => Err(error),
    }
}

/// A file that is being scanned.
struct Segment<'a> {
    path: &'a Path,
    source: BufReader<File>,
    bytes: u64,
    offset: u64,
    is_last: bool,
}

impl Segment<'_> {
    fn scan(
        mut self,
        crc: &mut u32,
        mut take: impl FnMut(RecordLocation, WalRecord) -> Option<&'static str>,
    ) -> Result<(), WalError> {
        while let Some((length, padding)) = self.read_frame()? {
            let offset = self.offset + FRAME_BYTES;
            let is_there = length <= RECORD_BYTES_MAX && offset + length + padding <= self.bytes;
            let mut bytes = vec![0; if is_there { (length + padding) as usize } else { 0 }];
            self.source.read_exact(&mut bytes).map_err(|source| self.io_error(source))?;
            let record = bytes.get(..length as usize).and_then(|bytes| WalRecord::decode(bytes).ok());
            let record = record.filter(|record| verify_crc(record, crc));
            let Some(record) = record else {
                if !is_there {
                    // The disk was full, or the power failed, unless the length itself is damaged.
                    if self.is_last && self.is_truncated(length)? {
                        return Ok(());
                    }
                    return Err(self.damage_error("a record is longer than what is left of the file"));
                }
                // The last write before a power failure may be incomplete.
                if self.is_last && is_torn_write(&bytes, offset) {
                    return Ok(());
                }
                return Err(self.damage_error("a checksum does not match"));
            };
            if let Some(what) = take(RecordLocation { segment: 0, offset, length: length as u32 }, record) {
                return Err(self.damage_error(what));
            }
            self.offset = offset + length + padding;
        }
        Ok(())
    }

    /// Whether the rest of the file is the start of a record with this length: it contains the length of its data, too.
    fn is_truncated(&mut self, length: u64) -> Result<bool, WalError> {
        const HEAD_BYTES: u64 = 32;
        let mut head = Vec::new();
        self.source
            .by_ref()
            .take(HEAD_BYTES)
            .read_to_end(&mut head)
            .map_err(|source| self.io_error(source))?;
        let mut rest = head.as_slice();
        while let Ok((field, kind)) = decode_key(&mut rest) {
            let Ok(number) = decode_varint(&mut rest) else { break };
            match kind {
                WireType::Varint => {}
                WireType::LengthDelimited if field == 3 => {
                    return Ok(number.checked_add((head.len() - rest.len()) as u64) == Some(length));
                }
                _ => return Ok(false),
            }
        }
        // So little is left that no other record can follow.
        Ok((head.len() as u64) < HEAD_BYTES)
    }

    /// The length and the padding of the next record, or `None` at the end.
    fn read_frame(&mut self) -> Result<Option<(u64, u64)>, WalError> {
        if self.bytes.saturating_sub(self.offset) < FRAME_BYTES {
            return Ok(None);
        }
        let mut frame = [0; FRAME_BYTES as usize];
        self.source.read_exact(&mut frame).map_err(|source| self.io_error(source))?;
        let frame = u64::from_le_bytes(frame);
        let padding = if frame >> 63 == 1 { frame >> 56 & 7 } else { 0 };
        // Preallocated space is filled with zeros.
        Ok((frame != 0).then_some((frame & ((1 << 56) - 1), padding)))
    }

    fn io_error(&self, source: io::Error) -> WalError {
        WalError::Io { path: self.path.to_owned(), source }
    }

    fn damage_error(&self, what: &'static str) -> WalError {
        WalError::Damaged { path: self.path.to_owned(), offset: self.offset, what }
    }
}

/// The sequence number in a file name such as `0000000000000001-00000000000000c9.wal`.
fn sequence_number(path: &Path) -> Option<u64> {
    let (sequence, _) = path.file_stem()?.to_str()?.split_once('-')?;
    u64::from_str_radix(sequence, 16).ok()
}

/// Verifies a record and updates the chained checksum. Each file starts with the last checksum of the previous one.
fn verify_crc(record: &WalRecord, crc: &mut u32) -> bool {
    if record.kind == CHECKSUM {
        let is_next = *crc == 0 || *crc == record.crc;
        *crc = record.crc;
        return is_next;
    }
    let next = crc32c::crc32c_append(*crc, &record.data);
    let is_sound = next == record.crc;
    if is_sound {
        *crc = next;
    }
    is_sound
}

/// Whether one of its sectors was never written.
fn is_torn_write(bytes: &[u8], offset: u64) -> bool {
    let first = (SECTOR_BYTES - offset % SECTOR_BYTES) as usize;
    let (head, rest) = bytes.split_at(first.min(bytes.len()));
    let is_empty = |sector: &[u8]| !sector.is_empty() && sector.iter().all(|byte| *byte == 0);
    is_empty(head) || rest.chunks(SECTOR_BYTES as usize).any(is_empty)
}

#[cfg(test)]
#[path = "log_tests.rs"]
mod tests;
