//! The search after a bad record for one that was written after the bad one had been synced.
//!
//! A record can start at any multiple of eight, and a client may have chosen the bytes there, including the length. So
//! candidates are not hashed one by one. Instead, all bytes are hashed once, the running checksum is stored every
//! [`CRC_BLOCK_BYTES`], and the checksum of any range is derived from those at its two ends.
//!
//! INVARIANT: at most [`HASHED_PER_BYTE_MAX`] bytes are hashed per byte searched, whatever the data is.

use std::cell::Cell;

use crate::record::{ALIGN, CrcSeed, parse_unverified};

/// The distance between stored checksums.
const CRC_BLOCK_BYTES: usize = 64;

/// Each byte once for the stored checksums, and up to one block at both ends of every candidate. Two candidates cannot
/// be closer than twice [`ALIGN`], unless the length that they claim is as small as a segment id.
#[cfg(test)]
const HASHED_PER_BYTE_MAX: u64 = 1 + 2 * CRC_BLOCK_BYTES as u64 / ALIGN as u64;

/// Whether the bytes at offset `at`, with `left` bytes to the end of segment `id`, look like a complete record that was
/// written when more than `tail` bytes were synced.
pub(crate) fn looks_like_synced_record(
    bytes: &[u8],
    (at, left): (usize, usize),
    tail: usize,
    id: u32,
) -> bool {
    parse_unverified(bytes, left, id)
        .is_some_and(|candidate| (tail + 1..=at).contains(&(candidate.synced as usize)))
}

/// Whether `behind`, which is everything after `tail`, contains a valid record of segment `id` that was written when
/// more than `tail` bytes were synced.
pub(crate) fn has_synced_record(behind: &[u8], tail: usize, seed: CrcSeed, id: u32) -> bool {
    scan_for_synced_record(&RangeCrcs::new(behind), tail, seed, id)
}

fn scan_for_synced_record(sums: &RangeCrcs<'_>, tail: usize, seed: CrcSeed, id: u32) -> bool {
    let seed = seed.for_segment(id);
    let mut at = tail.next_multiple_of(ALIGN) - tail;
    while let Some(rest) = sums.bytes.get(at..).filter(|rest| !rest.is_empty()) {
        if looks_like_synced_record(rest, (tail + at, rest.len()), tail, id)
            && let Some(candidate) = parse_unverified(rest, rest.len(), id)
            && sums.range_crc(seed, at + candidate.covered.start, at + candidate.covered.end)
                == Some(candidate.chain)
        {
            return true;
        }
        at += ALIGN;
    }
    false
}

/// Checksums of arbitrary ranges of some bytes.
struct RangeCrcs<'a> {
    bytes: &'a [u8],
    /// Built on first use, because there is usually nothing after the tail.
    build_table: std::cell::OnceCell<CrcTable>,
    hashed: Cell<u64>,
}

struct CrcTable {
    /// The checksum of everything before each block.
    prefixes: Vec<u32>,
    /// Factors that extend a checksum by a number of zeros: for each length below [`STRIDE`], and for its multiples.
    short_shifts: Vec<u32>,
    long_shifts: Vec<u32>,
}

/// The one of the checksums' field; the lowest bit is the highest power.
const GF_ONE: u32 = 1 << 31;
/// The Castagnoli polynomial in this bit order.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// Lengths are split into a remainder below this and a multiple of it.
const STRIDE: usize = 4096;

impl<'a> RangeCrcs<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, build_table: std::cell::OnceCell::new(), hashed: Cell::new(0) }
    }

    /// The checksum of the range from `begin` to `end` with this seed. `None` if it is not within the bytes.
    fn range_crc(&self, seed: u32, begin: usize, end: usize) -> Option<u32> {
        let length = end.checked_sub(begin).filter(|_| end <= self.bytes.len())?;
        let table = self.build_table.get_or_init(|| self.build_table());
        let zeros =
            gf_multiply(*table.short_shifts.get(length % STRIDE)?, *table.long_shifts.get(length / STRIDE)?);
        Some(gf_multiply(seed ^ self.prefix_crc(table, begin)?, zeros) ^ self.prefix_crc(table, end)?)
    }

    /// The checksum of everything before `end`.
    fn prefix_crc(&self, table: &CrcTable, end: usize) -> Option<u32> {
        let block = end / CRC_BLOCK_BYTES;
        Some(self.extend_crc(*table.prefixes.get(block)?, self.bytes.get(block * CRC_BLOCK_BYTES..end)?))
    }

    fn build_table(&self) -> CrcTable {
        let mut sum = 0;
        let mut prefixes = vec![0];
        for block in self.bytes.as_chunks::<CRC_BLOCK_BYTES>().0 {
            sum = self.extend_crc(sum, block);
            prefixes.push(sum);
        }
        let short_shifts = gf_powers(crc32c::crc32c_combine(GF_ONE, 0, 1), STRIDE);
        let long_shifts = gf_powers(crc32c::crc32c_combine(GF_ONE, 0, STRIDE), self.bytes.len() / STRIDE + 1);
        CrcTable { prefixes, short_shifts, long_shifts }
    }

    fn extend_crc(&self, sum: u32, bytes: &[u8]) -> u32 {
        self.hashed.set(self.hashed.get() + bytes.len() as u64);
        crc32c::crc32c_append(sum, bytes)
    }
}

/// The first `count` powers of `base`, starting with the power zero.
fn gf_powers(base: u32, count: usize) -> Vec<u32> {
    std::iter::successors(Some(GF_ONE), |power| Some(gf_multiply(*power, base))).take(count).collect()
}

/// The product of two elements of the checksums' field.
fn gf_multiply(left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    for bit in (0..32).rev() {
        product ^= right & 0_u32.wrapping_sub(left >> bit & 1);
        right = (right >> 1) ^ (POLYNOMIAL & 0_u32.wrapping_sub(right & 1));
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Identity;
    use crate::record::{HardState, Kind, encode_hard_state, fill_record_headers, parse, put_record};

    const ID: u32 = 7;

    fn sample_crc_seed() -> CrcSeed {
        CrcSeed::new(&Identity { cluster: 1, member: 2, salt: 3 })
    }

    /// A record that says that `synced` bytes were synced before it.
    fn sample_record(synced: u32, payload: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_record(&mut bytes, Kind::Entry, &[payload]);
        fill_record_headers(&mut bytes, sample_crc_seed(), ID, synced, 9);
        bytes
    }

    /// Bytes of which every sixteenth claims to start a record of `length` bytes, written after `synced` bytes were
    /// synced.
    fn forged_headers(bytes: usize, synced: u32, length: u32) -> Vec<u8> {
        let words = [length, 0x0101_0101, ID, synced].map(u32::to_le_bytes).concat();
        words.repeat(bytes / words.len())
    }

    #[test]
    fn forged_lengths_keep_hashing_linear() {
        // A torn record whose value claims, at every position, a record of half its size. This once needed 270 GB of
        // hashing.
        let bytes = forged_headers(1 << 20, 8, 1 << 19);
        let sums = RangeCrcs::new(&bytes);
        assert!(!scan_for_synced_record(&sums, 0, sample_crc_seed(), ID));
        let hashed = sums.hashed.get();
        assert!(hashed > bytes.len() as u64, "the candidates were checked: {hashed}");
        assert!(hashed <= HASHED_PER_BYTE_MAX * bytes.len() as u64, "{hashed} for {}", bytes.len());
        // Claimed lengths as small as a segment id are possible at every position.
        let dense = [ID, 0x0101_0101].map(u32::to_le_bytes).concat().repeat(1 << 15);
        let sums = RangeCrcs::new(&dense);
        assert!(!scan_for_synced_record(&sums, 0, sample_crc_seed(), ID));
        assert!(sums.hashed.get() <= HASHED_PER_BYTE_MAX * dense.len() as u64, "{}", sums.hashed.get());
    }

    #[test]
    fn synced_record_is_found_among_forged_headers() {
        let tail = 4096;
        let hard = encode_hard_state(&HardState { term: 1, vote: 2, commit: 3 });
        for (synced, found) in [(0, false), (4096, false), (4097, true), (65_536, true), (u32::MAX, false)] {
            for payload in [&hard[..], &forged_headers(8192, 4100, 5000), b""] {
                let mut bytes = forged_headers(1 << 17, 4100, 1 << 12);
                let whole = sample_record(synced, payload);
                bytes[80_000..80_000 + whole.len()].copy_from_slice(&whole);
                assert_eq!(
                    has_synced_record(&bytes, tail, sample_crc_seed(), ID),
                    found,
                    "{synced} of {} bytes",
                    whole.len()
                );
                bytes[80_001] ^= 1;
                assert!(!has_synced_record(&bytes, tail, sample_crc_seed(), ID), "a changed byte");
            }
        }
    }

    #[test]
    fn search_without_candidates_hashes_no_bytes() {
        for bytes in [vec![0; 100_000], vec![0xff; 99_999], Vec::new()] {
            let sums = RangeCrcs::new(&bytes);
            assert!(!scan_for_synced_record(&sums, 0, sample_crc_seed(), ID));
            assert_eq!(sums.hashed.get(), 0);
        }
    }

    proptest::proptest! {
        #[test]
        fn range_crc_equals_direct_crc(
            bytes in proptest::collection::vec(0u8.., 0..20_000),
            seed in 0u32..,
            ends in (0usize..20_000, 0usize..20_000),
        ) {
            let (begin, end) = (ends.0.min(ends.1), ends.0.max(ends.1));
            let direct = bytes.get(begin..end).map(|chunk| crc32c::crc32c_append(seed, chunk));
            proptest::prop_assert_eq!(RangeCrcs::new(&bytes).range_crc(seed, begin, end), direct);
        }

        #[test]
        fn search_agrees_with_brute_force(
            chunks in proptest::collection::vec((0u8..4, 0u32..900, 0usize..9), 0..30),
            tail in 0usize..300,
        ) {
            let mut bytes = Vec::new();
            for (what, number, length) in chunks {
                match what {
                    0 => bytes.extend(sample_record(number, &vec![1; length])),
                    1 => bytes.extend(forged_headers(16 * length, number, number)),
                    2 => bytes.extend(vec![0; 8 * length]),
                    _ => bytes.extend(vec![number as u8; length]),
                }
            }
            let tried = (tail.next_multiple_of(ALIGN)..bytes.len()).step_by(ALIGN).any(|at| {
                parse(&bytes[at..], sample_crc_seed(), ID)
                    .is_some_and(|record| (tail + 1..=at).contains(&(record.synced as usize)))
            });
            proptest::prop_assert_eq!(has_synced_record(bytes.get(tail..).unwrap_or_default(), tail, sample_crc_seed(), ID), tried);
        }
    }
}
