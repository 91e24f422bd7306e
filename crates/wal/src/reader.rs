//! Reads entries from the files, on any thread, while the owner appends.
//!
//! A reader copies positions under a short lock and then reads without it. The checksum of every record is verified
//! again: a read returns exactly what was appended, or an error with the position of the damage.
//!
//! INVARIANT: a file that a reader has open is never recycled.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::disk::{DiskContext, DiskError};
use crate::index::{EntryIndex, Position, Segment};
use crate::preallocate::{PreallocatorState, segment_name};
use crate::record::{CrcSeed, HEAD_BYTES, Payload, Record, parse, unverified_record_size};

/// The minimum and maximum read-ahead of one call.
const READ_AHEAD_BYTES: std::ops::RangeInclusive<u64> = 4096..=1 << 20;
/// The maximum number of entries that one call returns.
const MAX_ENTRIES: usize = 65_536;

/// An entry as it was appended.
///
/// `context` and `data` share one buffer with the other entries of the same result: copy them to keep one for longer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The index.
    pub index: u64,
    /// The term of the leader that created it.
    pub term: u64,
    /// Not interpreted by the WAL.
    pub kind: u8,
    /// Not interpreted by the WAL.
    pub context: Bytes,
    /// Not interpreted by the WAL.
    pub data: Bytes,
}

/// Why entries cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The first of the requested entries have been released.
    #[error("the log begins at {first}")]
    Released {
        /// The first entry in the WAL.
        first: u64,
    },
    /// The last of the requested entries do not exist yet.
    #[error("the log ends at {last}")]
    Unwritten {
        /// The last entry in the WAL.
        last: u64,
    },
    /// The stored bytes were changed. The member must stop.
    #[error("the log is damaged: entry {index} cannot be read in {file} at byte {offset}")]
    Damaged {
        /// The index of the entry.
        index: u64,
        /// The file in the WAL's directory.
        file: String,
        /// The start of its record.
        offset: u64,
    },
}

/// Reads the WAL. Cheap to clone.
#[derive(Clone)]
pub struct WalReader {
    index: Arc<Mutex<EntryIndex>>,
    seed: CrcSeed,
    preallocated: Arc<AtomicU64>,
    preallocator: Weak<PreallocatorState>,
}

impl WalReader {
    pub(crate) fn new(index: Arc<Mutex<EntryIndex>>, seed: CrcSeed) -> Self {
        Self { index, seed, preallocated: Arc::default(), preallocator: Weak::new() }
    }

    /// The same for a WAL that is being written.
    pub(crate) fn with_preallocator(
        self,
        preallocated: Arc<AtomicU64>,
        preallocator: Weak<PreallocatorState>,
    ) -> Self {
        Self { preallocated, preallocator, ..self }
    }

    /// If the disk is almost full, removes the old segments that are kept for reuse, and if necessary all prepared
    /// segments but one. They are prepared again when there is free space. No entry is affected.
    pub fn remove_spare_segments(&self) {
        if let Some(preallocator) = self.preallocator.upgrade() {
            preallocator.remove_spare_segments();
        }
    }

    /// Whether [`crate::Wal::release`] has dropped the entries up to `index`, and their files are recycled or removed.
    pub fn has_released(&self, index: u64) -> bool {
        self.first_index() > index
            && !self.index.lock().has_obsolete_segment()
            && self.preallocator.upgrade().is_none_or(|preallocator| !preallocator.is_retiring())
    }

    /// The unused bytes in the current segment and in those that are ready. Appending them needs no free space.
    pub fn preallocated_bytes(&self) -> u64 {
        self.preallocated.load(Ordering::Relaxed)
    }

    /// The names of the segments in use. Each keeps its name until it has left this list, and never returns to it.
    pub fn segment_names(&self) -> Vec<String> {
        let ids = self.index.lock().segment_ids();
        ids.into_iter().map(segment_name).collect()
    }

    /// The first entry that can be read.
    pub fn first_index(&self) -> u64 {
        self.index.lock().first_index()
    }

    /// The index of the last entry, or the one before the first if the WAL is empty.
    pub fn last_index(&self) -> u64 {
        self.index.lock().last_entry_id().index
    }

    /// The term of the entry at `index`. Known from the entry before the first one to the last one.
    pub fn term(&self, index: u64) -> Option<u64> {
        self.index.lock().term(index)
    }

    /// Pairs of an index and the bytes of WAL before that entry, in order: the first entry, the last one, and one for
    /// about every `step_bytes` in between. Empty if the WAL is empty.
    pub fn sample_entry_byte_offsets(&self, step_bytes: u64) -> Vec<(u64, u64)> {
        let index = self.index.lock();
        let (first, last) = (index.first_index(), index.last_entry_id().index);
        let (mut samples, mut bytes) = (Vec::new(), 0);
        let mut before: Option<Position> = None;
        for (at, position) in (first..=last).map_while(|at| Some((at, index.position(at)?))) {
            bytes += before.map_or(0, |before| {
                let end = match index.segment(before.segment()) {
                    // The next entry did not fit into the rest of this segment.
                    Some(segment) if before.segment() != position.segment() => segment.bytes,
                    _ => u64::from(position.offset()),
                };
                end.saturating_sub(u64::from(before.offset()))
            });
            before = Some(position);
            let is_far = samples.last().is_none_or(|(_, known)| bytes >= known + step_bytes);
            if is_far || at == last {
                samples.push((at, bytes));
            }
        }
        samples
    }

    /// Entries from `low` (inclusive) to `high` (exclusive): as many as fit into `max_bytes` of WAL, but at least one.
    pub fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, ReadError> {
        let (positions, segments) = self.locate_entries(low, high, max_bytes)?;
        let mut entries = Vec::with_capacity(positions.len());
        let mut window = ReadBuffer::default();
        let mut used = 0;
        for (at, (position, index)) in positions.iter().zip(low..).enumerate() {
            let damaged = || ReadError::Damaged {
                index,
                file: segment_name(position.segment()),
                offset: u64::from(position.offset()),
            };
            let segment =
                segments.iter().find(|segment| segment.id == position.segment()).ok_or_else(damaged)?;
            let ahead = read_ahead(positions.get(at..).unwrap_or_default(), max_bytes.saturating_sub(used));
            let bytes = window.read_record(segment, *position, ahead)?.ok_or_else(damaged)?;
            used += bytes.len() as u64;
            if used > max_bytes && at > 0 {
                break;
            }
            let record = parse(&bytes, self.seed, position.segment()).ok_or_else(damaged)?;
            entries.push(
                decode_entry(&bytes, &record).filter(|entry| entry.index == index).ok_or_else(damaged)?,
            );
        }
        Ok(entries)
    }

    /// Copies the positions of as many entries as can fit, and their files.
    fn locate_entries(
        &self,
        low: u64,
        high: u64,
        max_bytes: u64,
    ) -> Result<(Vec<Position>, Vec<Segment>), ReadError> {
        let index = self.index.lock();
        if low < index.first_index() {
            return Err(ReadError::Released { first: index.first_index() });
        }
        let last = index.last_entry_id().index;
        if high > last.saturating_add(1) {
            return Err(ReadError::Unwritten { last });
        }
        let mut positions: Vec<Position> = Vec::new();
        let mut segments: Vec<Segment> = Vec::new();
        let mut bytes = 0;
        for position in (low..high).map_while(|at| index.position(at)).take(MAX_ENTRIES) {
            if let Some(before) = positions.last().filter(|before| before.segment() == position.segment()) {
                bytes += u64::from(position.offset() - before.offset());
            } else {
                segments.extend(index.segment(position.segment()).cloned());
            }
            if bytes >= max_bytes && !positions.is_empty() {
                break;
            }
            positions.push(position);
        }
        Ok((positions, segments))
    }
}

/// How many bytes to read from the first of `positions`: all that are in the same segment, and a little for the last one.
fn read_ahead(positions: &[Position], budget: u64) -> u64 {
    let Some(first) = positions.first() else { return 0 };
    let in_segment = positions.partition_point(|position| position.segment() == first.segment());
    let end = positions[..in_segment].last().unwrap_or(first);
    let span = u64::from(end.offset() - first.offset()) + READ_AHEAD_BYTES.start();
    span.min(budget).clamp(*READ_AHEAD_BYTES.start(), *READ_AHEAD_BYTES.end())
}

/// A cached part of one file.
#[derive(Default)]
struct ReadBuffer {
    segment: u32,
    offset: u64,
    bytes: Bytes,
}

impl ReadBuffer {
    /// The bytes of the record at `position`, or `None` if there cannot be a record.
    fn read_record(
        &mut self,
        segment: &Segment,
        position: Position,
        ahead: u64,
    ) -> Result<Option<Bytes>, DiskError> {
        if self.slice(position, HEAD_BYTES).is_none() {
            self.load(segment, position, ahead)?;
        }
        let Some(total) = self.slice(position, HEAD_BYTES).and_then(|head| unverified_record_size(&head))
        else {
            return Ok(None);
        };
        if self.slice(position, total).is_none()
            && u64::from(position.offset()) + total as u64 <= segment.bytes
        {
            self.load(segment, position, ahead.max(total as u64))?;
        }
        Ok(self.slice(position, total))
    }

    fn slice(&self, position: Position, length: usize) -> Option<Bytes> {
        let at = u64::from(position.offset()).checked_sub(self.offset)? as usize;
        let end = at.checked_add(length)?;
        (self.segment == position.segment() && end <= self.bytes.len()).then(|| self.bytes.slice(at..end))
    }

    fn load(&mut self, segment: &Segment, position: Position, length: u64) -> Result<(), DiskError> {
        let offset = u64::from(position.offset());
        let mut bytes = vec![0; length.min(segment.bytes.saturating_sub(offset)) as usize];
        segment.file.pread(offset, &mut bytes).context("read", &segment_name(segment.id))?;
        *self = Self { segment: segment.id, offset, bytes: bytes.into() };
        Ok(())
    }
}

fn decode_entry(bytes: &Bytes, record: &Record<'_>) -> Option<Entry> {
    let Some(Payload::Entry(raw)) = record.decode() else { return None };
    Some(Entry {
        index: raw.index,
        term: raw.term,
        kind: raw.kind,
        context: bytes.slice_ref(raw.context),
        data: bytes.slice_ref(raw.data),
    })
}
