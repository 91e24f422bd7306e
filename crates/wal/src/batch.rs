//! Batches: records that are appended together, already encoded as they are written to disk.
//!
//! A batch is filled, passed to [`crate::Wal::append`], cleared and filled again. Its buffer is the only copy that the
//! WAL makes of an entry. This module does no file I/O.

use crate::error::AppendError;
use crate::record::{
    ENTRY_ID_RECORD_BYTES, EntryId, HardState, Kind, START_BYTES, SegmentStart, encode_entry_header,
    encode_entry_id, encode_hard_state, encode_segment_start, put_record,
};

/// Space reserved before the records, for the records that only the WAL can add: the start record of a segment, and the
/// cut record if the entries replace a suffix.
const PREFIX_BYTES: usize = START_BYTES + ENTRY_ID_RECORD_BYTES;
/// A buffer that grew beyond this size for one batch is shrunk again.
const RETAINED_BYTES_MAX: usize = 4 << 20;
/// Offsets in a segment have 32 bits; half of that leaves space for everything around a batch.
const MAX_BYTES: usize = 1 << 30;

/// Entries and at most one hard state, for one write and one sync.
pub struct Batch {
    buffer: Vec<u8>,
    entry_offsets: Vec<EntryOffset>,
    last_hard_state: Option<HardState>,
    with_reset_record: Option<EntryId>,
    error: Option<BatchError>,
}

/// The start of an entry's record in the buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryOffset {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) at: usize,
}

#[derive(Clone, Copy, Debug)]
enum BatchError {
    Gap(EntryOffset, u64),
    TooLarge,
}

impl Default for Batch {
    fn default() -> Self {
        Self::new()
    }
}

impl Batch {
    /// An empty batch.
    pub fn new() -> Self {
        Self {
            buffer: vec![0; PREFIX_BYTES],
            entry_offsets: Vec::new(),
            last_hard_state: None,
            with_reset_record: None,
            error: None,
        }
    }

    /// Adds the next entry. `kind`, `context` and `data` are returned unchanged by reads.
    ///
    /// If the entry does not follow the previous one, or the batch gets too large, `append` reports the error.
    pub fn entry(&mut self, index: u64, term: u64, kind: u8, context: &[u8], data: &[u8]) {
        let entry = EntryOffset { index, term, at: self.buffer.len() };
        if let Some(last) = self.entry_offsets.last()
            && (last.index.checked_add(1) != Some(index) || term < last.term)
        {
            self.error.get_or_insert(BatchError::Gap(entry, last.index));
            return;
        }
        if self.error.is_some() || self.buffer.len() + context.len() + data.len() > MAX_BYTES {
            self.error.get_or_insert(BatchError::TooLarge);
            return;
        }
        self.entry_offsets.push(entry);
        let head = encode_entry_header(index, term, kind, context.len() as u32);
        put_record(&mut self.buffer, Kind::Entry, &[&head, context, data]);
    }

    /// Sets the hard state. If it is set more than once, the last one applies.
    pub fn hard_state(&mut self, hard: HardState) {
        self.last_hard_state = Some(hard);
        put_record(&mut self.buffer, Kind::Hard, &[&encode_hard_state(&hard)]);
    }

    /// Clears the batch. The buffer keeps its capacity, up to a limit.
    pub fn clear(&mut self) {
        self.buffer.truncate(PREFIX_BYTES);
        self.buffer.shrink_to(RETAINED_BYTES_MAX);
        self.entry_offsets.clear();
        self.last_hard_state = None;
        self.with_reset_record = None;
        self.error = None;
    }

    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.buffer.len() == PREFIX_BYTES && self.error.is_none()
    }

    /// The bytes that the batch will take in the WAL.
    pub fn bytes(&self) -> usize {
        self.buffer.len() - PREFIX_BYTES
    }

    /// A batch that empties the WAL, which continues after `entry_id`.
    pub(crate) fn with_reset_record(entry_id: EntryId, hard: Option<HardState>) -> Self {
        let mut batch = Self::new();
        put_record(&mut batch.buffer, Kind::Reset, &[&encode_entry_id(entry_id)]);
        batch.with_reset_record = Some(entry_id);
        if let Some(hard) = hard {
            batch.hard_state(hard);
        }
        batch
    }

    pub(crate) fn check_no_error(&self) -> Result<(), AppendError> {
        match self.error {
            None => Ok(()),
            Some(BatchError::Gap(entry, last)) => Err(AppendError::Gap { index: entry.index, last }),
            Some(BatchError::TooLarge) => Err(AppendError::TooLarge),
        }
    }

    pub(crate) fn entry_offsets(&self) -> &[EntryOffset] {
        &self.entry_offsets
    }

    pub(crate) fn last_hard_state(&self) -> Option<HardState> {
        self.last_hard_state
    }

    pub(crate) fn reset_entry_id(&self) -> Option<EntryId> {
        self.with_reset_record
    }

    /// Writes the records that only the WAL can add, and returns the start of the bytes to write and the bytes.
    pub(crate) fn prepend_control_records(
        &mut self,
        start: Option<&SegmentStart>,
        cut: Option<EntryId>,
    ) -> (usize, &mut [u8]) {
        let mut front = Vec::with_capacity(PREFIX_BYTES);
        if let Some(start) = start {
            put_record(&mut front, Kind::SegmentStart, &[&encode_segment_start(start)]);
        }
        if let Some(cut) = cut {
            put_record(&mut front, Kind::Cut, &[&encode_entry_id(cut)]);
        }
        let begin = PREFIX_BYTES - front.len();
        if let Some(prefix) = self.buffer.get_mut(begin..PREFIX_BYTES) {
            prefix.copy_from_slice(&front);
        }
        (begin, self.buffer.get_mut(begin..).unwrap_or_default())
    }
}
