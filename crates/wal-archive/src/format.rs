//! The format of an archive file: a header, followed by chunks with chained checksums.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use types::{ClusterId, Index, MemberId, Term};

pub(crate) const MAGIC: &[u8; 8] = b"KVORUMLG";
pub(crate) const FORMAT: u32 = 1;
pub(crate) const HEADER_BYTES: usize = 48;
/// Length, checksum and time, before the entries of a chunk.
pub(crate) const FRAME_BYTES: usize = 16;
/// Index, term and length, before the data of an entry.
const ENTRY_BYTES: usize = 20;

/// The header of an archive file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHeader {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member that wrote the file.
    pub member: MemberId,
    /// The index of the first entry.
    pub first: Index,
}

/// An applied log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its index.
    pub index: Index,
    /// The term in which it was proposed.
    pub term: Term,
    /// Encoded commands; may be empty.
    pub data: Bytes,
}

/// Entries that were written together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The writer's wall clock after it had applied all of the entries, in nanoseconds since 1970-01-01 UTC.
    pub wall_ns: i64,
    /// The entries, in order and without gaps.
    pub entries: Vec<Entry>,
}

impl FileHeader {
    pub(crate) fn encode(&self) -> (Vec<u8>, u32) {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.put_slice(MAGIC);
        bytes.put_u32_le(FORMAT);
        bytes.put_u32_le(0);
        bytes.put_u64_le(self.cluster.0);
        bytes.put_u64_le(self.member.0);
        bytes.put_u64_le(self.first.0);
        let crc = crc32c::crc32c(&bytes);
        bytes.put_u32_le(crc);
        bytes.put_u32_le(0);
        (bytes, crc)
    }

    /// Decodes a header and returns it with its checksum, with which the chain starts. `None` if it is not a valid
    /// header.
    pub(crate) fn decode(bytes: &[u8; HEADER_BYTES]) -> Option<(Self, u32)> {
        let mut rest = bytes.strip_prefix(MAGIC)?;
        if rest.get_u32_le() != FORMAT {
            return None;
        }
        rest.advance(4);
        let head = Self {
            cluster: ClusterId(rest.get_u64_le()),
            member: MemberId(rest.get_u64_le()),
            first: Index(rest.get_u64_le()),
        };
        let (same, crc) = head.encode();
        (same == bytes).then_some((head, crc))
    }
}

/// Encodes a chunk. Returns it with its checksum, with which the chain continues.
pub(crate) fn encode(crc: u32, wall_ns: i64, entries: &[Entry]) -> (BytesMut, u32) {
    let bytes: usize = entries.iter().map(|entry| ENTRY_BYTES + entry.data.len()).sum();
    let mut chunk = BytesMut::with_capacity(FRAME_BYTES + bytes);
    chunk.put_u32_le(bytes as u32);
    chunk.put_u32_le(0);
    chunk.put_i64_le(wall_ns);
    for Entry { index, term, data } in entries {
        chunk.put_u64_le(index.0);
        chunk.put_u64_le(term.0);
        chunk.put_u32_le(data.len() as u32);
        chunk.put_slice(data);
    }
    let crc = crc32c::crc32c_append(crc, chunk.get(8..).unwrap_or_default());
    if let Some(place) = chunk.get_mut(4..8) {
        place.copy_from_slice(&crc.to_le_bytes());
    }
    (chunk, crc)
}

/// Decodes the entries of a chunk with a valid checksum. `None` if the content is invalid.
pub(crate) fn decode_entries(mut bytes: Bytes) -> Option<Vec<Entry>> {
    let mut entries: Vec<Entry> = Vec::new();
    while !bytes.is_empty() {
        let index = Index(bytes.try_get_u64_le().ok()?);
        let term = Term(bytes.try_get_u64_le().ok()?);
        let length = bytes.try_get_u32_le().ok()? as usize;
        let is_next = entries.last().is_none_or(|last| last.index.0 + 1 == index.0);
        if length > bytes.len() || !is_next || matches!(index.0, 0 | u64::MAX) {
            return None;
        }
        entries.push(Entry { index, term, data: bytes.split_to(length) });
    }
    Some(entries)
}
