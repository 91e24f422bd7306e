//! Files are read back as written, and damaged or random input never causes a panic.

use std::cell::Cell;

use proptest::prelude::*;

use crate::fnv::fnv1a;
use crate::{BoltError, FileLayout, ReadAt, Reader, WriteError, Writer};

type BucketContents = Vec<(Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>)>;

fn write_buckets<W: std::io::Write>(mut writer: Writer<W>, buckets: &BucketContents) -> (W, FileLayout) {
    for (name, rows) in buckets {
        writer.bucket(name).expect("in order");
        for (key, value) in rows {
            writer.put(key, value).expect("in order");
        }
    }
    writer.finish().expect("written")
}

fn encode_file(buckets: &BucketContents) -> Vec<u8> {
    let (_, measured) = write_buckets(Writer::for_layout_pass(), buckets);
    let (bytes, again) = write_buckets(Writer::begin(Vec::new(), measured).expect("begun"), buckets);
    assert_eq!((measured, bytes.len() as u64), (again, measured.bytes()));
    bytes
}

fn read_buckets(bytes: Vec<u8>) -> Result<BucketContents, BoltError> {
    let reader = Reader::open(bytes)?;
    let mut buckets = BucketContents::new();
    for name in reader.bucket_names()? {
        let Some(mut rows) = reader.bucket(&name)? else { continue };
        let mut read = Vec::new();
        while let Some(row) = rows.next_row()? {
            read.push((row.key.to_vec(), row.value.to_vec()));
        }
        buckets.push((name, read));
    }
    Ok(buckets)
}

fn numbered_rows(count: u32, value_bytes: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    (0..count).map(|number| (number.to_be_bytes().to_vec(), vec![number as u8; value_bytes])).collect()
}

fn sample_buckets() -> BucketContents {
    vec![
        (b"empty".to_vec(), Vec::new()),
        (b"large".to_vec(), numbered_rows(3, 20_000)),
        (b"many".to_vec(), numbered_rows(50_000, 10)),
        (b"one".to_vec(), vec![(b"key".to_vec(), Vec::new())]),
        (
            b"zlong".to_vec(),
            (0..200u8).map(|number| (vec![number.max(1); 3_000 + usize::from(number)], vec![])).collect(),
        ),
    ]
}

#[test]
fn buckets_round_trip() {
    for buckets in [BucketContents::new(), sample_buckets()] {
        assert_eq!(read_buckets(encode_file(&buckets)).expect("valid"), buckets);
    }
}

#[test]
fn writer_refuses_unsorted_or_changed_input() {
    let mut writer = Writer::for_layout_pass();
    assert!(matches!(writer.put(b"a", b""), Err(WriteError::Homeless)));
    writer.bucket(b"b").expect("the first");
    writer.put(b"b", b"").expect("the first");
    assert!(matches!(writer.put(b"a", b""), Err(WriteError::Order(_))));
    writer.bucket(b"a").expect("names are checked when a bucket ends");
    assert!(matches!(writer.finish(), Err(WriteError::Order(_))));
    let (_, measured) = write_buckets(Writer::for_layout_pass(), &sample_buckets());
    let mut writer = Writer::begin(Vec::new(), measured).expect("begun");
    writer.bucket(b"other").expect("the first");
    assert!(matches!(writer.finish(), Err(WriteError::Changed)));
}

#[test]
fn file_opens_with_one_damaged_meta_page() {
    let whole = encode_file(&sample_buckets());
    for meta in 0..2usize {
        let mut bytes = whole.clone();
        bytes[meta * 4096 + 16 + 20] ^= 1;
        assert_eq!(read_buckets(bytes.clone()).expect("the other one is valid"), sample_buckets());
        bytes[(1 - meta) * 4096 + 16 + 60] ^= 1;
        assert!(matches!(read_buckets(bytes), Err(BoltError::Meta)));
    }
    assert!(matches!(read_buckets(whole[..whole.len() - 1].to_vec()), Err(BoltError::CutOff { .. })));
    assert!(matches!(read_buckets(Vec::new()), Err(BoltError::Foreign)));
    assert!(matches!(read_buckets(vec![7; 10_000]), Err(BoltError::Foreign)));
}

#[test]
fn page_cycle_is_an_error() {
    let buckets = vec![(b"many".to_vec(), numbered_rows(5_000, 10))];
    let bytes = encode_file(&buckets);
    // Makes each branch page its own child, one page at a time.
    for page in 2..bytes.len() / 4096 {
        let at = page * 4096;
        if bytes[at + 8] != 1 {
            continue;
        }
        let mut bytes = bytes.clone();
        for element in 0..usize::from(bytes[at + 10]) {
            bytes[at + 16 + element * 16 + 8..][..8].copy_from_slice(&(page as u64).to_le_bytes());
        }
        assert!(matches!(read_buckets(bytes), Err(BoltError::Page { .. })));
    }
}

/// A file that counts the bytes read from it.
struct ReadCountingFile(Vec<u8>, Cell<u64>);

impl ReadAt for ReadCountingFile {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> std::io::Result<()> {
        self.1.set(self.1.get() + into.len() as u64);
        self.0.read_at(offset, into)
    }

    fn bytes(&self) -> u64 {
        self.0.bytes()
    }
}

#[test]
fn overlapping_pages_cause_bounded_reads() {
    let mut bytes = encode_file(&vec![(b"many".to_vec(), numbered_rows(20_000, 10))]);
    let pages = bytes.len() / 4096;
    for page in 2..pages {
        // Every page claims to extend to the end of the file, and has the next page as its child.
        let at = page * 4096;
        bytes[at + 8..][..8].copy_from_slice(&[1, 0, 1, 0, 0, 0, 0, 0]);
        bytes[at + 12..][..4].copy_from_slice(&((pages - page - 1) as u32).to_le_bytes());
        bytes[at + 24..][..8].copy_from_slice(&(page as u64 + 1).to_le_bytes());
    }
    for meta in [0, 4096] {
        bytes[meta + 32..][..8].copy_from_slice(&2_u64.to_le_bytes());
        let sum = fnv1a(&bytes[meta + 16..][..56]);
        bytes[meta + 72..][..8].copy_from_slice(&sum.to_le_bytes());
    }
    let length = bytes.len() as u64;
    let reader = Reader::open(ReadCountingFile(bytes, Cell::new(0))).expect("its meta pages are valid");
    assert!(matches!(reader.bucket_names(), Err(BoltError::Page { .. })));
    assert!(reader.source.1.get() < 2 * length, "{} of {length}", reader.source.1.get());
}

proptest! {
    #[test]
    fn damaged_pages_cause_no_panic(
        changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..40),
        heads_only in any::<bool>(),
    ) {
        let buckets = vec![
            (b"large".to_vec(), numbered_rows(2, 5_000)),
            (b"many".to_vec(), numbered_rows(2_000, 10)),
        ];
        let mut bytes = encode_file(&buckets);
        for (place, value) in changes {
            // Keep the meta pages, otherwise nothing after them is read.
            let body = bytes.len() - 8192;
            let place = place.index(body);
            let place = if heads_only { place / 4096 * 4096 + place % 64 } else { place };
            bytes[8192 + place] = value;
        }
        let _ = read_buckets(bytes);
    }

    #[test]
    fn random_bytes_cause_no_panic(noise in proptest::collection::vec(any::<u8>(), 0..9000)) {
        let _ = read_buckets(noise);
    }
}

#[test]
fn file_laid_out_from_value_lengths_has_little_padding() {
    for value_bytes in [10, 1_400, 2_100, 4_100, 6_000, 20_000] {
        let buckets = vec![(b"rows".to_vec(), numbered_rows(2_000_000 / value_bytes as u32, value_bytes))];
        let mut writer = Writer::for_layout_pass();
        writer.bucket(b"rows").expect("the first");
        let mut row_bytes = 0;
        for (key, value) in &buckets[0].1 {
            writer.put_placeholder(key, value.len()).expect("in order");
            row_bytes += crate::format::ELEMENT_BYTES + key.len() + value.len();
        }
        let (_, measured) = writer.finish().expect("measured");
        let (bytes, _) = write_buckets(Writer::begin(Vec::new(), measured).expect("begun"), &buckets);
        assert!(bytes.len() < row_bytes + row_bytes / 10, "{value_bytes}: {} for {row_bytes}", bytes.len());
        assert!(read_buckets(bytes).expect("valid") == buckets);
    }
}
