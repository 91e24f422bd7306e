//! The encoding of records: head, payload, chain of checksums.
//!
//! Every record can be verified alone, because its checksum covers its copy of the previous checksum; and in its chain,
//! because that copy must equal the checksum of the previous record. This module does no file I/O.
//!
//! INVARIANT: the seed of a checksum consists of the WAL's identity, its secret salt and the segment id. So bytes of
//! another WAL, from an earlier use of the file, or chosen by a client are never valid records.

use std::ops::Range;

use bytes::Buf;

use crate::identity::Identity;

/// The size of a head: checksum, previous, segment, synced, length (u32 each), kind (u8), three zeros.
pub(crate) const HEAD_BYTES: usize = 24;
/// Records start at multiples of this.
pub(crate) const ALIGN: usize = 8;
/// The size of a whole start record.
pub(crate) const START_BYTES: usize = HEAD_BYTES + 48;
/// The size of a whole cut or reset record.
pub(crate) const ENTRY_ID_RECORD_BYTES: usize = HEAD_BYTES + 16;
/// The size of an entry's payload before its context.
pub(crate) const ENTRY_BYTES: usize = 24;

/// What consensus needs after a restart besides the entries. The WAL does not interpret it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest known term.
    pub term: u64,
    /// The member that got this member's vote in that term, or zero.
    pub vote: u64,
    /// The last index known to be committed.
    pub commit: u64,
}

/// An index and the term of its entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EntryId {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

/// The first record of every segment. It replaces all older segments, and describes the end of the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentStart {
    pub(crate) previous_end: u32,
    pub(crate) previous_chain: u32,
    pub(crate) hard: HardState,
    pub(crate) last: EntryId,
}

/// An entry as it is stored in its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RawEntry<'a> {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) kind: u8,
    pub(crate) context: &'a [u8],
    pub(crate) data: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Payload<'a> {
    SegmentStart(SegmentStart),
    Entry(RawEntry<'a>),
    Hard(HardState),
    /// The WAL now ends here; the entries after it are being replaced.
    Cut(EntryId),
    /// The WAL is now empty, and continues after this index.
    Reset(EntryId),
}

/// The kinds of records, as stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    SegmentStart = 1,
    Entry = 2,
    Hard = 3,
    Cut = 4,
    Reset = 5,
}

/// A record whose checksum is correct.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    pub(crate) chain: u32,
    pub(crate) previous: u32,
    pub(crate) synced: u32,
    pub(crate) kind: u8,
    pub(crate) payload: &'a [u8],
    /// The record's size in the file, including padding.
    pub(crate) total: usize,
}

/// The seed of all checksums of one WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CrcSeed(u32);

impl CrcSeed {
    pub(crate) fn new(identity: &Identity) -> Self {
        let sum = crc32c::crc32c(&identity.salt.to_le_bytes());
        let sum = crc32c::crc32c_append(sum, &identity.cluster.to_le_bytes());
        Self(crc32c::crc32c_append(sum, &identity.member.to_le_bytes()))
    }

    /// The initial value of a segment's chain.
    pub(crate) fn for_segment(self, id: u32) -> u32 {
        crc32c::crc32c_append(self.0, &id.to_le_bytes())
    }
}

/// The size of a record with a payload of this size.
pub(crate) fn padded_size(payload_bytes: usize) -> usize {
    (HEAD_BYTES + payload_bytes).next_multiple_of(ALIGN)
}

/// The size that the head at the start of `bytes` claims, without any verification.
pub(crate) fn unverified_record_size(bytes: &[u8]) -> Option<usize> {
    Some(padded_size(u32_at(bytes, 16)? as usize))
}

/// Whether `bytes` start like a record of segment `id`, complete or torn.
pub(crate) fn has_segment_id(bytes: &[u8], id: u32) -> bool {
    u32_at(bytes, 8) == Some(id)
}

/// The first aligned offset in `bytes` for which [`has_segment_id`] holds.
pub(crate) fn find_segment_id(bytes: &[u8], id: u32) -> Option<usize> {
    let id = id.to_le_bytes();
    let found = memchr::memmem::find_iter(bytes, &id);
    // Matches do not overlap, so one that is not aligned can cover the beginning of one that is.
    let mut heads = found.filter_map(|at| at.next_multiple_of(ALIGN).checked_sub(ALIGN));
    heads.find(|head| bytes.get(head + ALIGN..).is_some_and(|field| field.starts_with(&id)))
}

/// Bytes that look like a record, but whose checksum has not been verified.
pub(crate) struct UnverifiedRecord {
    pub(crate) chain: u32,
    pub(crate) synced: u32,
    length: usize,
    /// The range that the checksum covers.
    pub(crate) covered: Range<usize>,
}

/// Returns the start of `bytes` as an unverified record if it claims to be a record of segment `id` that fits into `left` bytes.
pub(crate) fn parse_unverified(bytes: &[u8], left: usize, id: u32) -> Option<UnverifiedRecord> {
    if u32_at(bytes, 8)? != id || *bytes.get(20)? == 0 {
        return None;
    }
    let length = u32_at(bytes, 16)? as usize;
    let total = padded_size(length);
    (total <= left).then_some(UnverifiedRecord {
        chain: u32_at(bytes, 0)?,
        synced: u32_at(bytes, 12)?,
        length,
        covered: 4..total,
    })
}

/// The record at the start of `bytes`, if it is complete, belongs to segment `id`, and has a correct checksum.
pub(crate) fn parse(bytes: &[u8], seed: CrcSeed, id: u32) -> Option<Record<'_>> {
    let UnverifiedRecord { chain, synced, length, covered } = parse_unverified(bytes, bytes.len(), id)?;
    let total = covered.end;
    if crc32c::crc32c_append(seed.for_segment(id), bytes.get(covered)?) != chain {
        return None;
    }
    Some(Record {
        chain,
        previous: u32_at(bytes, 4)?,
        synced,
        kind: *bytes.get(20)?,
        payload: bytes.get(HEAD_BYTES..HEAD_BYTES + length)?,
        total,
    })
}

impl<'a> Record<'a> {
    /// The decoded payload, or `None` if this version does not know its kind or layout.
    pub(crate) fn decode(&self) -> Option<Payload<'a>> {
        let mut bytes = self.payload;
        let payload = match self.kind {
            kind if kind == Kind::SegmentStart as u8 => Payload::SegmentStart(SegmentStart {
                previous_end: bytes.try_get_u32_le().ok()?,
                previous_chain: bytes.try_get_u32_le().ok()?,
                hard: decode_hard_state(&mut bytes)?,
                last: decode_entry_id(&mut bytes)?,
            }),
            kind if kind == Kind::Entry as u8 => return decode_raw_entry(bytes).map(Payload::Entry),
            kind if kind == Kind::Hard as u8 => Payload::Hard(decode_hard_state(&mut bytes)?),
            kind if kind == Kind::Cut as u8 => Payload::Cut(decode_entry_id(&mut bytes)?),
            kind if kind == Kind::Reset as u8 => Payload::Reset(decode_entry_id(&mut bytes)?),
            _ => return None,
        };
        bytes.is_empty().then_some(payload)
    }
}

/// Completes the head of every record in `buffer`, and returns the chain value after the last one.
///
/// The records must have the layout that [`put_record`] creates.
pub(crate) fn fill_record_headers(
    buffer: &mut [u8],
    seed: CrcSeed,
    segment: u32,
    synced: u32,
    mut previous: u32,
) -> u32 {
    let segment_seed = seed.for_segment(segment);
    let mut rest = buffer;
    while let Some(total) = unverified_record_size(rest) {
        let Some((record, behind)) = rest.split_at_mut_checked(total) else { break };
        if let Some(head) = record.first_chunk_mut::<16>() {
            head[4..8].copy_from_slice(&previous.to_le_bytes());
            head[8..12].copy_from_slice(&segment.to_le_bytes());
            head[12..16].copy_from_slice(&synced.to_le_bytes());
        }
        let sum = crc32c::crc32c_append(segment_seed, record.get(4..).unwrap_or_default());
        if let Some(head) = record.first_chunk_mut::<4>() {
            *head = sum.to_le_bytes();
        }
        previous = sum;
        rest = behind;
    }
    previous
}

/// Appends a record. Its head has only the kind and the length; [`chain`] adds the rest.
pub(crate) fn put_record(buffer: &mut Vec<u8>, kind: Kind, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    buffer.reserve(padded_size(length));
    buffer.extend_from_slice(&[0; 16]);
    buffer.extend_from_slice(&(length as u32).to_le_bytes());
    buffer.extend_from_slice(&[kind as u8, 0, 0, 0]);
    for part in parts {
        buffer.extend_from_slice(part);
    }
    let padding = padded_size(length) - HEAD_BYTES - length;
    buffer.extend_from_slice(&[0; ALIGN][..padding]);
}

pub(crate) fn encode_segment_start(start: &SegmentStart) -> [u8; 48] {
    let mut bytes = [0; 48];
    bytes[..4].copy_from_slice(&start.previous_end.to_le_bytes());
    bytes[4..8].copy_from_slice(&start.previous_chain.to_le_bytes());
    bytes[8..32].copy_from_slice(&encode_hard_state(&start.hard));
    bytes[32..].copy_from_slice(&encode_entry_id(start.last));
    bytes
}

pub(crate) fn encode_hard_state(hard: &HardState) -> [u8; 24] {
    let mut bytes = [0; 24];
    bytes[..8].copy_from_slice(&hard.term.to_le_bytes());
    bytes[8..16].copy_from_slice(&hard.vote.to_le_bytes());
    bytes[16..].copy_from_slice(&hard.commit.to_le_bytes());
    bytes
}

pub(crate) fn encode_entry_id(entry_id: EntryId) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&entry_id.index.to_le_bytes());
    bytes[8..].copy_from_slice(&entry_id.term.to_le_bytes());
    bytes
}

pub(crate) fn encode_entry_header(index: u64, term: u64, kind: u8, context_bytes: u32) -> [u8; ENTRY_BYTES] {
    let mut bytes = [0; ENTRY_BYTES];
    bytes[..8].copy_from_slice(&index.to_le_bytes());
    bytes[8..16].copy_from_slice(&term.to_le_bytes());
    bytes[16..20].copy_from_slice(&context_bytes.to_le_bytes());
    bytes[20] = kind;
    bytes
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk::<4>().map(|word| u32::from_le_bytes(*word))
}

fn decode_hard_state(bytes: &mut &[u8]) -> Option<HardState> {
    Some(HardState {
        term: bytes.try_get_u64_le().ok()?,
        vote: bytes.try_get_u64_le().ok()?,
        commit: bytes.try_get_u64_le().ok()?,
    })
}

fn decode_entry_id(bytes: &mut &[u8]) -> Option<EntryId> {
    Some(EntryId { index: bytes.try_get_u64_le().ok()?, term: bytes.try_get_u64_le().ok()? })
}

fn decode_raw_entry(mut bytes: &[u8]) -> Option<RawEntry<'_>> {
    let index = bytes.try_get_u64_le().ok()?;
    let term = bytes.try_get_u64_le().ok()?;
    let context_bytes = bytes.try_get_u32_le().ok()? as usize;
    let [kind, 0, 0, 0] = bytes.try_get_u32_le().ok()?.to_le_bytes() else { return None };
    let (context, data) = bytes.split_at_checked(context_bytes)?;
    Some(RawEntry { index, term, kind, context, data })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_records(parts: &[(Kind, &[u8])]) -> (Vec<u8>, CrcSeed) {
        let seed = CrcSeed::new(&Identity { cluster: 1, member: 2, salt: 3 });
        let mut buffer = Vec::new();
        for (kind, payload) in parts {
            put_record(&mut buffer, *kind, &[payload]);
        }
        fill_record_headers(&mut buffer, seed, 7, 0, seed.for_segment(7));
        (buffer, seed)
    }

    #[test]
    fn records_round_trip() {
        let hard = HardState { term: 1, vote: 2, commit: 3 };
        let start =
            SegmentStart { previous_end: 9, previous_chain: 8, hard, last: EntryId { index: 4, term: 5 } };
        let (bytes, seed) = encode_records(&[
            (Kind::SegmentStart, &encode_segment_start(&start)),
            (Kind::Hard, &encode_hard_state(&hard)),
        ]);
        let first = parse(&bytes, seed, 7).expect("just written");
        assert_eq!(first.decode(), Some(Payload::SegmentStart(start)));
        assert_eq!(first.total, START_BYTES);
        let second = parse(&bytes[first.total..], seed, 7).expect("just written");
        assert_eq!(second.decode(), Some(Payload::Hard(hard)));
        assert_eq!(second.previous, first.chain);
    }

    #[test]
    fn parse_rejects_any_changed_byte() {
        let (bytes, seed) =
            encode_records(&[(Kind::Entry, &encode_entry_header(1, 1, 0, 0)), (Kind::Entry, b"odd")]);
        let total = parse(&bytes, seed, 7).expect("just written").total;
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x40;
            let record = if at < total { &changed[..] } else { &changed[total..] };
            assert!(parse(record, seed, 7).is_none(), "byte {at}");
        }
    }

    // CVE-2020-15106: a length is checked against the available bytes before it is used.
    #[test]
    fn cve_2020_15106_forged_length_is_rejected() {
        let (bytes, seed) = encode_records(&[(Kind::Entry, &encode_entry_header(1, 1, 0, 0))]);
        for length in [u32::MAX, 1 << 31, 1 << 24, bytes.len() as u32] {
            let mut forged = bytes.clone();
            forged[16..20].copy_from_slice(&length.to_le_bytes());
            // With a correct checksum, as far as there are bytes.
            let sum = crc32c::crc32c_append(seed.for_segment(7), &forged[4..]);
            forged[..4].copy_from_slice(&sum.to_le_bytes());
            assert!(parse(&forged, seed, 7).is_none(), "a length of {length}");
        }
    }

    #[test]
    fn parse_rejects_record_of_other_segment_or_identity() {
        let (bytes, seed) = encode_records(&[(Kind::Hard, &[0; 24])]);
        assert!(parse(&bytes, seed, 8).is_none());
        for identity in [
            Identity { cluster: 9, member: 2, salt: 3 },
            Identity { cluster: 1, member: 9, salt: 3 },
            Identity { cluster: 1, member: 2, salt: 9 },
        ] {
            assert!(parse(&bytes, CrcSeed::new(&identity), 7).is_none());
        }
    }

    #[test]
    fn record_layout_is_stable() {
        let (bytes, _) = encode_records(&[(Kind::Cut, &encode_entry_id(EntryId { index: 0x0102, term: 3 }))]);
        assert_eq!(bytes.len(), ENTRY_ID_RECORD_BYTES);
        assert_eq!(
            &bytes[8..],
            [7, 0, 0, 0, 0, 0, 0, 0, 16, 0, 0, 0, 4, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0]
        );
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(0u8.., 0..200)) {
            let seed = CrcSeed::new(&Identity::default());
            let _ = parse(&bytes, seed, 0).and_then(|record| record.decode());
            let record =
                Record { chain: 0, previous: 0, synced: 0, kind: bytes.len() as u8 % 7, payload: &bytes, total: 0 };
            let _ = record.decode();
        }
    }

    #[test]
    fn segment_id_is_found_at_the_first_aligned_head() {
        for id in [1_u32, 0x0101_0101, 0x0100_0000] {
            for (start, length) in (0..40).flat_map(|start| (1..7).map(move |length| (start, length))) {
                let mut bytes = [0; 64];
                bytes[start..start + length].fill(1);
                let first = (0..bytes.len()).step_by(ALIGN).find(|at| has_segment_id(&bytes[*at..], id));
                assert_eq!(find_segment_id(&bytes, id), first, "{id:x} in {bytes:?}");
            }
        }
    }
}
