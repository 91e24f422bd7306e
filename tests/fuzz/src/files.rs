//! External files: snapshots of Kvorum and etcd, their manifests, and WAL segments. The rows in etcd's snapshots
//! are in [`crate::rows`].
//!
//! All of these have checksums, which random input cannot match. So an input is used either unchanged, or without
//! checksums, which are then calculated.

use std::sync::Arc;

use bolt::Reader;
use bytes::Buf;
use snap::{Manifest, SnapshotId};
use types::{ClusterId, Index, Term};
use wal::sim::SimDisk;
use wal::{Batch, Config, Disk, Durability, Identity, Wal};

/// The manifest of a snapshot without its checksum, decoded with the numbers that it contains.
pub(crate) fn fuzz_manifest(input: &[u8]) {
    let checksummed = [input, &crc32c::crc32c(input).to_le_bytes()].concat();
    let mut numbers = input.get(16..).unwrap_or_default();
    let mut number = || numbers.try_get_u64_le().unwrap_or(0);
    let (cluster, index, term) = (ClusterId(number()), Index(number()), Term(number()));
    let _ = Manifest::decode(input, cluster, SnapshotId { index, term });
    let Ok(manifest) = Manifest::decode(&checksummed, cluster, SnapshotId { index, term }) else { return };
    assert!(manifest.encode() == checksummed, "encoding a decoded manifest changes it");
    for file in manifest.files() {
        assert!(!file.name().contains(['/', '\0']) && !matches!(file.name(), "" | "." | ".."));
    }
}

/// A bbolt file. If the first byte is odd, only the variable parts are given: the root's page number in one byte,
/// then the pages from the third on, each with a length of two bytes and without its number.
pub(crate) fn fuzz_bolt(input: &[u8]) {
    let Some((form, bytes)) = input.split_first() else { return };
    let file = if form % 2 == 0 { bytes.to_vec() } else { checksummed_pages(bytes) };
    let Ok(reader) = Reader::open(file) else { return };
    let Ok(names) = reader.bucket_names() else { return };
    for name in names.iter().take(BUCKETS_MAX) {
        let Ok(Some(mut rows)) = reader.bucket(name) else { continue };
        let mut last: Option<Vec<u8>> = None;
        while let Ok(Some(row)) = rows.next_row() {
            assert!(last.as_deref().is_none_or(|last| last < row.key), "rows are not sorted");
            last = Some(row.key.to_vec());
        }
    }
}

/// To find a bucket, all buckets before it are read.
const BUCKETS_MAX: usize = 64;
/// Maximum input for generated pages, because two bytes can become a whole page.
const GENERATED_BYTES_MAX: usize = 256 << 10;

fn checksummed_pages(bytes: &[u8]) -> Vec<u8> {
    const PAGE_BYTES: usize = 1024;
    let Some((root, mut rest)) = bytes.split_first() else { return Vec::new() };
    let mut out = vec![0; 2 * PAGE_BYTES];
    while let Some((&length, behind)) = rest.split_first_chunk::<2>()
        && out.len() < GENERATED_BYTES_MAX
    {
        let (page, behind) = behind.split_at(usize::from(u16::from_le_bytes(length)).min(behind.len()));
        let number = (out.len() / PAGE_BYTES) as u64;
        out.extend(number.to_le_bytes());
        out.extend(page);
        out.resize(out.len().next_multiple_of(PAGE_BYTES), 0);
        rest = behind;
    }
    let pages = (out.len() / PAGE_BYTES) as u64;
    for (at, transaction) in [(0, 1), (PAGE_BYTES, 2_u64)] {
        let mut meta = Vec::new();
        for number in [0xed0c_daed_u32, 2, PAGE_BYTES as u32, 0] {
            meta.extend(number.to_le_bytes());
        }
        for number in [u64::from(*root), 0, 0, pages, transaction] {
            meta.extend(number.to_le_bytes());
        }
        let sum = meta.iter().fold(0xcbf2_9ce4_8422_2325_u64, |sum, byte| {
            (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        meta.extend(sum.to_le_bytes());
        out[at + 8] = 4;
        out[at + 16..][..meta.len()].copy_from_slice(&meta);
    }
    out
}

const IDENTITY: Identity = Identity { cluster: 1, member: 2, salt: 3 };
const SEGMENT: &str = "00000001.seg";
const HEAD_BYTES: usize = 24;

/// A WAL segment. If the first byte is odd, only its records are given, without checksums: kind, length in two
/// bytes, payload.
pub(crate) fn fuzz_wal_segment(input: &[u8]) {
    let Some((form, bytes)) = input.split_first() else { return };
    let disk = SimDisk::default();
    let config = Config { segment_bytes: 4096, background: false, ..Config::new(IDENTITY) };
    drop(Wal::open(Arc::new(disk.clone()), &config).expect("a new log opens"));
    let segment = if form % 2 == 0 { bytes.to_vec() } else { checksummed_segment(bytes) };
    let file = disk.open(SEGMENT).expect("it was made");
    let length = file.len().expect("it is in memory");
    file.zero_fill(0, length).and_then(|()| file.pwrite(0, &segment)).expect("memory takes it");
    let Ok((mut wal, found)) = Wal::open(Arc::new(disk.clone()), &config) else { return };
    assert_eq!(found.identity, IDENTITY);
    let reader = wal.reader();
    let entries = found.last_index.saturating_add(1).saturating_sub(found.first_index);
    assert!(entries <= segment.len() as u64 / HEAD_BYTES as u64, "more entries than records");
    if let Some(end) = found.last_index.checked_add(1)
        && entries > 0
    {
        let read = reader.entries(found.first_index, end, u64::MAX).expect("what was accepted is read");
        let indexes: Vec<u64> = read.iter().map(|entry| entry.index).collect();
        assert!(indexes.into_iter().eq(found.first_index..end), "the log has no gaps");
    }
    let (Some(next), term) = (found.last_index.checked_add(1), reader.term(found.last_index)) else { return };
    let mut batch = Batch::new();
    batch.entry(next, term.unwrap_or(found.base_term), 0, b"", b"more");
    if wal.append(&mut batch, Durability::Synced).is_err() {
        return;
    }
    drop(wal);
    let (_, again) = Wal::open(Arc::new(disk), &config).expect("what was written on is opened again");
    assert_eq!((again.last_index, again.hard_state), (next, found.hard_state), "the new state differs");
}

/// Records with valid heads and checksums, as an attacker who knows the salt would write them.
fn checksummed_segment(mut bytes: &[u8]) -> Vec<u8> {
    let mut seed = crc32c::crc32c(&IDENTITY.salt.to_le_bytes());
    for number in [IDENTITY.cluster, IDENTITY.member] {
        seed = crc32c::crc32c_append(seed, &number.to_le_bytes());
    }
    let seed = crc32c::crc32c_append(seed, &1_u32.to_le_bytes());
    let (mut out, mut previous) = (Vec::new(), seed);
    while let Some((&[kind, low, high], rest)) = bytes.split_first_chunk::<3>() {
        let (payload, rest) = rest.split_at(usize::from(u16::from_le_bytes([low, high])).min(rest.len()));
        let begin = out.len();
        out.extend([0; 4]);
        for number in [previous, 1, 0, payload.len() as u32] {
            out.extend(number.to_le_bytes());
        }
        out.extend([kind, 0, 0, 0]);
        out.extend(payload);
        out.resize(out.len().next_multiple_of(8), 0);
        previous = crc32c::crc32c_append(seed, &out[begin + 4..]);
        out[begin..begin + 4].copy_from_slice(&previous.to_le_bytes());
        bytes = rest;
    }
    out
}
