//! The encoding of the history in RocksDB: row keys and records. docs/FORMATS.md describes it.
//!
//! Row keys sort like user keys, and newest first within a user key. A record starts with a checksum over its row key
//! and the rest of the record, so both a flipped bit and a record under the wrong key are detected.

use backend::{CHECKSUM_BYTES, Family, row_checksum};
use types::Revision;

use crate::Damage;

/// Ends the escaped user key. Less than [`ESCAPED_ZERO`], so that a key sorts before the keys that it is a prefix of.
const TERMINATOR: [u8; 2] = [0, 0];
/// Greater than the terminator, and less than everything else that can follow a key: the end of a key's history.
const HISTORY_END: [u8; 2] = [0, 1];
/// Represents a zero byte in a user key.
const ESCAPED_ZERO: [u8; 2] = [0, 0xff];
/// `!main` and `!sub`.
const POSITION_BYTES: usize = 12;
/// Checksum, kind, create revision, version, lease; then the value.
const RECORD_HEADER_BYTES: usize = CHECKSUM_BYTES + 1 + 8 + 8 + 8;

/// The revision of the last change.
pub(crate) const META_REVISION: &[u8] = b"mvcc/revision";
/// The compacted revision. Does not exist before the first compaction.
pub(crate) const META_COMPACTED: &[u8] = b"mvcc/compacted";
/// The progress of the sweep: its target, and the position of the next row to check.
pub(crate) const META_SWEPT: &[u8] = b"mvcc/swept";
/// The compacted revision, and the one before it.
pub(crate) const META_PREVIOUS: &[u8] = b"mvcc/previous";
/// The same two revisions, and the hash at the first as it was before its compaction.
pub(crate) const META_HASHED: &[u8] = b"mvcc/hashed";

/// The position of a change: the revision of the request (main), and the number of the change in it (sub).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ChangePosition {
    pub(crate) main: u64,
    pub(crate) sub: u32,
}

impl ChangePosition {
    pub(crate) fn new(main: u64, sub: u32) -> Self {
        Self { main, sub }
    }

    /// The last position of a revision.
    pub(crate) fn last_in_revision(revision: Revision) -> Self {
        Self { main: revision.0, sub: u32::MAX }
    }

    pub(crate) fn revision(self) -> Revision {
        Revision(self.main)
    }

    /// The row key in the `Revisions` family.
    pub(crate) fn to_row_key(self) -> [u8; POSITION_BYTES] {
        let mut row = [0; POSITION_BYTES];
        row[..8].copy_from_slice(&self.main.to_be_bytes());
        row[8..].copy_from_slice(&self.sub.to_be_bytes());
        row
    }

    pub(crate) fn from_row_key(row: &[u8]) -> Option<Self> {
        let (main, sub) = row.split_at_checked(8)?;
        Some(Self {
            main: u64::from_be_bytes(main.try_into().ok()?),
            sub: u32::from_be_bytes(sub.try_into().ok()?),
        })
    }
}

/// The effect of a change on its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// The key did not exist before.
    Created,
    /// The key existed before.
    Updated,
    /// The key was deleted.
    Deleted,
}

impl ChangeKind {
    fn to_byte(self) -> u8 {
        match self {
            Self::Created => 1,
            Self::Updated => 2,
            Self::Deleted => 3,
        }
    }

    fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Created),
            2 => Some(Self::Updated),
            3 => Some(Self::Deleted),
            _ => None,
        }
    }
}

/// A note that the caller attaches to a change. It has no meaning here; 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeTag(pub u16);

/// Set in the kind byte if two bytes of note follow.
const HAS_NOTE: u8 = 0x80;

/// The metadata of the current version of a key, without its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyMeta {
    pub(crate) modified: ChangePosition,
    pub(crate) create: u64,
    pub(crate) version: u64,
    pub(crate) lease: i64,
}

impl KeyMeta {
    /// The first revision at which the key can be read. `etcdctl migrate` has given keys an earlier create revision, from v2.
    pub(crate) fn first_revision(&self) -> u64 {
        if self.version == 1 { self.modified.main } else { self.create }
    }
}

/// A decoded record of the `Keys` family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VersionRecord<'a> {
    pub(crate) kind: ChangeKind,
    pub(crate) create: u64,
    pub(crate) version: u64,
    pub(crate) lease: i64,
    pub(crate) value: &'a [u8],
}

impl<'a> VersionRecord<'a> {
    pub(crate) fn meta(&self, modified: ChangePosition) -> KeyMeta {
        KeyMeta { modified, create: self.create, version: self.version, lease: self.lease }
    }

    /// Replaces the content of `into`.
    pub(crate) fn encode(&self, row_key: &[u8], into: &mut Vec<u8>) {
        into.clear();
        into.reserve(RECORD_HEADER_BYTES + self.value.len());
        into.extend_from_slice(&[0; CHECKSUM_BYTES]);
        into.push(self.kind.to_byte());
        into.extend_from_slice(&self.create.to_be_bytes());
        into.extend_from_slice(&self.version.to_be_bytes());
        into.extend_from_slice(&self.lease.to_be_bytes());
        into.extend_from_slice(self.value);
        fill_checksum(row_key, into);
    }

    pub(crate) fn decode(row_key: &[u8], record: &'a [u8]) -> Result<Self, Damage> {
        let body = verified_body(Family::Keys, row_key, record)?;
        let read = || {
            let (kind, body) = body.split_first()?;
            let (create, body) = body.split_first_chunk()?;
            let (version, body) = body.split_first_chunk()?;
            let (lease, value) = body.split_first_chunk()?;
            Some(Self {
                kind: ChangeKind::from_byte(*kind)?,
                create: u64::from_be_bytes(*create),
                version: u64::from_be_bytes(*version),
                lease: i64::from_be_bytes(*lease),
                value,
            })
        };
        read().ok_or_else(|| Damage::malformed_row(Family::Keys, row_key))
    }
}

/// A record of the `Revisions` family: the change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EventRecord<'a> {
    pub(crate) kind: ChangeKind,
    /// The position of the version that this change replaced. A created key has none.
    pub(crate) replaced: ChangePosition,
    pub(crate) note: ChangeTag,
    pub(crate) key: &'a [u8],
}

impl<'a> EventRecord<'a> {
    /// Replaces the content of `into`.
    pub(crate) fn encode(&self, row_key: &[u8], into: &mut Vec<u8>) {
        into.clear();
        into.extend_from_slice(&[0; CHECKSUM_BYTES]);
        if self.note == ChangeTag::default() {
            into.push(self.kind.to_byte());
        } else {
            into.push(self.kind.to_byte() | HAS_NOTE);
            into.extend_from_slice(&self.note.0.to_be_bytes());
        }
        if self.kind != ChangeKind::Created {
            into.extend_from_slice(&self.replaced.to_row_key());
        }
        into.extend_from_slice(self.key);
        fill_checksum(row_key, into);
    }

    /// Returns the change and its position.
    pub(crate) fn decode(row_key: &[u8], record: &'a [u8]) -> Result<(ChangePosition, Self), Damage> {
        let body = verified_body(Family::Revisions, row_key, record)?;
        let read = || {
            let (kind, body) = body.split_first()?;
            let (note, body) = if kind & HAS_NOTE == 0 {
                (ChangeTag::default(), body)
            } else {
                let (note, body) = body.split_first_chunk()?;
                (ChangeTag(u16::from_be_bytes(*note)), body)
            };
            let kind = ChangeKind::from_byte(kind & !HAS_NOTE)?;
            let (replaced, key) = match kind {
                ChangeKind::Created => (ChangePosition::default(), body),
                ChangeKind::Updated | ChangeKind::Deleted => {
                    let (replaced, key) = body.split_at_checked(POSITION_BYTES)?;
                    (ChangePosition::from_row_key(replaced)?, key)
                }
            };
            Some((ChangePosition::from_row_key(row_key)?, Self { kind, replaced, note, key }))
        };
        read().ok_or_else(|| Damage::malformed_row(Family::Revisions, row_key))
    }
}

/// Encodes the numbers of a row in the `Meta` family.
pub(crate) fn encode_meta_numbers(row_key: &[u8], numbers: &[u64]) -> Vec<u8> {
    let mut record = vec![0; CHECKSUM_BYTES];
    for number in numbers {
        record.extend_from_slice(&number.to_be_bytes());
    }
    fill_checksum(row_key, &mut record);
    record
}

/// Decodes the numbers of a row in the `Meta` family.
pub(crate) fn decode_meta_numbers<const N: usize>(row_key: &[u8], record: &[u8]) -> Result<[u64; N], Damage> {
    let body = verified_body(Family::Meta, row_key, record)?;
    let mut numbers = [0; N];
    let (chunks, rest) = body.as_chunks::<8>();
    if chunks.len() != N || !rest.is_empty() {
        return Err(Damage::malformed_row(Family::Meta, row_key));
    }
    for (number, chunk) in numbers.iter_mut().zip(chunks) {
        *number = u64::from_be_bytes(*chunk);
    }
    Ok(numbers)
}

fn fill_checksum(row_key: &[u8], record: &mut [u8]) {
    let (head, body) = record.split_at_mut(CHECKSUM_BYTES);
    head.copy_from_slice(&row_checksum(row_key, body));
}

fn verified_body<'a>(family: Family, row_key: &[u8], record: &'a [u8]) -> Result<&'a [u8], Damage> {
    let (head, body) = record.split_first_chunk().ok_or_else(|| Damage::malformed_row(family, row_key))?;
    if *head == row_checksum(row_key, body) {
        Ok(body)
    } else {
        Err(Damage::checksum_mismatch(family, row_key))
    }
}

/// The lower bound of the rows of `key` and of all greater keys. Replaces the content of `into`.
pub(crate) fn lower_bound(key: &[u8], into: &mut Vec<u8>) {
    into.clear();
    escape_user_key(key, into);
}

/// The row key of `key` at `position`. Seeking to it finds the newest version at or before the position.
pub(crate) fn row_key(key: &[u8], position: ChangePosition, into: &mut Vec<u8>) {
    into.clear();
    escape_user_key(key, into);
    into.extend_from_slice(&TERMINATOR);
    push_position(position, into);
}

/// The common prefix of all rows of a user key, from one of its rows.
pub(crate) fn user_key_prefix(row_key: &[u8]) -> Result<&[u8], Damage> {
    let prefix = row_key.len().checked_sub(POSITION_BYTES).and_then(|length| row_key.get(..length));
    prefix
        .filter(|prefix| prefix.ends_with(&TERMINATOR))
        .ok_or_else(|| Damage::malformed_row(Family::Keys, row_key))
}

/// The position in a row key of the `Keys` family.
pub(crate) fn decode_position(row_key: &[u8]) -> Result<ChangePosition, Damage> {
    let read = || {
        let (_, position) = row_key.split_last_chunk::<POSITION_BYTES>()?;
        let position = ChangePosition::from_row_key(position)?;
        Some(ChangePosition { main: !position.main, sub: !position.sub })
    };
    read().ok_or_else(|| Damage::malformed_row(Family::Keys, row_key))
}

/// Like [`row_key`], for a prefix instead of a user key.
pub(crate) fn row_key_from_prefix(prefix: &[u8], position: ChangePosition, into: &mut Vec<u8>) {
    into.clear();
    into.extend_from_slice(prefix);
    push_position(position, into);
}

/// A bound after all rows of the user key of `prefix`, and before those of all greater keys.
pub(crate) fn upper_bound(prefix: &[u8], into: &mut Vec<u8>) {
    into.clear();
    into.extend_from_slice(prefix.strip_suffix(&TERMINATOR).unwrap_or(prefix));
    into.extend_from_slice(&HISTORY_END);
}

/// Decodes the user key of a prefix. Replaces the content of `into`.
pub(crate) fn unescape_user_key(prefix: &[u8], into: &mut Vec<u8>) -> Result<(), Damage> {
    into.clear();
    let mut rest = prefix.strip_suffix(&TERMINATOR).unwrap_or(prefix);
    while let Some(at) = find_zero_byte(rest) {
        let (head, tail) = rest.split_at(at);
        into.extend_from_slice(head);
        into.push(0);
        rest = tail.strip_prefix(&ESCAPED_ZERO).ok_or_else(|| Damage::malformed_row(Family::Keys, prefix))?;
    }
    into.extend_from_slice(rest);
    Ok(())
}

fn escape_user_key(key: &[u8], into: &mut Vec<u8>) {
    let mut rest = key;
    while let Some(at) = find_zero_byte(rest) {
        let (head, tail) = rest.split_at(at);
        into.extend_from_slice(head);
        into.extend_from_slice(&ESCAPED_ZERO);
        rest = tail.get(1..).unwrap_or_default();
    }
    into.extend_from_slice(rest);
}

fn find_zero_byte(bytes: &[u8]) -> Option<usize> {
    memchr::memchr(0, bytes)
}

fn push_position(position: ChangePosition, into: &mut Vec<u8>) {
    into.extend_from_slice(&(!position.main).to_be_bytes());
    into.extend_from_slice(&(!position.sub).to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_row_key(key: &[u8], main: u64, sub: u32) -> Vec<u8> {
        let mut row = Vec::new();
        row_key(key, ChangePosition::new(main, sub), &mut row);
        row
    }

    #[test]
    fn rows_sort_by_key_and_newest_first() {
        let keys: [&[u8]; 8] = [b"\0", b"\0\0", b"\0\x01", b"\0\xff", b"a", b"a\0", b"a\0\0", b"a\x01"];
        for (smaller, greater) in keys.iter().zip(keys.iter().skip(1)) {
            assert!(build_row_key(smaller, 1, 0) < build_row_key(greater, 9, 9), "{smaller:?} {greater:?}");
            let mut edge = Vec::new();
            lower_bound(greater, &mut edge);
            assert!(build_row_key(smaller, 0, 0) < edge && edge < build_row_key(greater, u64::MAX, u32::MAX));
            upper_bound(user_key_prefix(&build_row_key(smaller, 1, 0)).expect("well-formed"), &mut edge);
            assert!(build_row_key(smaller, 0, 0) < edge && edge < build_row_key(greater, u64::MAX, u32::MAX));
        }
        assert!(
            build_row_key(b"a", 2, 0) < build_row_key(b"a", 1, 7)
                && build_row_key(b"a", 1, 7) < build_row_key(b"a", 1, 6)
        );
    }

    #[test]
    fn row_key_round_trips() {
        for key in [&b"a"[..], b"\0", b"a\0\0b\0", b"\xff\0\xff"] {
            let row = build_row_key(key, 7, 3);
            let mut back = Vec::new();
            unescape_user_key(user_key_prefix(&row).expect("well-formed"), &mut back).expect("well-formed");
            assert_eq!(back, key);
            assert_eq!(decode_position(&row).expect("well-formed"), ChangePosition::new(7, 3));
        }
    }

    #[test]
    fn event_record_round_trips() {
        let position = ChangePosition::new(9, 1);
        for (kind, replaced) in [
            (ChangeKind::Created, ChangePosition::default()),
            (ChangeKind::Updated, ChangePosition::new(8, 0)),
            (ChangeKind::Deleted, ChangePosition::new(7, 3)),
        ] {
            for note in [ChangeTag(0), ChangeTag(0x8102)] {
                let event = EventRecord { kind, replaced, note, key: b"k" };
                let mut bytes = Vec::new();
                event.encode(&position.to_row_key(), &mut bytes);
                let back = EventRecord::decode(&position.to_row_key(), &bytes).expect("sealed");
                assert_eq!(back, (position, event));
            }
        }
    }

    #[test]
    fn checksum_detects_wrong_key_and_flipped_bit() {
        let record =
            VersionRecord { kind: ChangeKind::Updated, create: 2, version: 3, lease: -4, value: b"value" };
        let mut bytes = Vec::new();
        record.encode(b"row", &mut bytes);
        assert_eq!(VersionRecord::decode(b"row", &bytes).expect("sealed"), record);
        assert!(VersionRecord::decode(b"raw", &bytes).is_err());
        for bit in 0..bytes.len() * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(VersionRecord::decode(b"row", &bytes).is_err());
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        assert!(VersionRecord::decode(b"row", &bytes[..3]).is_err());
    }
}
