//! Sorts rows by their keys in bounded memory, through a temporary file.
//!
//! The file has sorted runs, which are merged when they are read. A run is a sequence of blocks:
//! `length u32 | crc u32 | (key length u32 | value length u32 | key | value)...`. Only the process that wrote it reads it.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use bytes::{Buf as _, BufMut as _, Bytes};

/// The rows that are sorted in memory, at most, in bytes.
const RUN_BYTES: usize = if cfg!(test) { 4 << 10 } else { 32 << 20 };
/// A merge has one block of each run in memory: a thousandth of the file.
const BLOCKS_PER_RUN: usize = if cfg!(test) { 8 } else { 1024 };
/// The two numbers before a block or a row.
const HEAD_BYTES: usize = 8;

/// Takes rows in any order.
pub struct Sorter<'a> {
    sorted: SortedRows,
    /// Asked before each run is written.
    has_space: &'a dyn Fn() -> bool,
    pacer: stdx::WritePacer,
    run_bytes: usize,
    /// What is left of the memory for the merge, which may hold the largest block of each run at once.
    merge_bytes: usize,
    rows: Vec<u8>,
    /// The first bytes of each key, which mostly decide its order, and the start of its row.
    starts: Vec<(u128, usize)>,
}

/// The finished file.
pub struct SortedRows {
    file: File,
    runs: Vec<Range<u64>>,
}

impl<'a> Sorter<'a> {
    /// `file` must be empty, and open for reading and writing. The sorter uses about `memory_bytes`, at most.
    pub fn new(file: File, memory_bytes: usize, has_space: &'a dyn Fn() -> bool) -> Self {
        Self {
            sorted: SortedRows { file, runs: Vec::new() },
            has_space,
            pacer: stdx::WritePacer::default(),
            run_bytes: memory_bytes.min(RUN_BYTES),
            merge_bytes: if memory_bytes < RUN_BYTES { 2 * memory_bytes } else { usize::MAX },
            rows: Vec::new(),
            starts: Vec::new(),
        }
    }

    /// Key and value must each be shorter than 1 GiB.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.starts.push((key_prefix(key), self.rows.len()));
        self.rows.put_u32(key.len() as u32);
        self.rows.put_u32(value.len() as u32);
        self.rows.extend_from_slice(key);
        self.rows.extend_from_slice(value);
        if self.rows.len() + size_of_val(self.starts.as_slice()) < self.run_bytes {
            Ok(())
        } else {
            self.write_run()
        }
    }

    /// Writes the remaining rows.
    pub fn finish(mut self) -> io::Result<SortedRows> {
        self.write_run()?;
        Ok(self.sorted)
    }

    fn write_run(&mut self) -> io::Result<()> {
        if !(self.has_space)() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let Self { sorted: SortedRows { file, runs }, rows, starts, run_bytes, merge_bytes, .. } = self;
        let key = |start: usize| split_row(&rows[start..]).0;
        starts.sort_unstable_by(|one, other| one.0.cmp(&other.0).then_with(|| key(one.1).cmp(key(other.1))));
        let first = runs.last().map_or(0, |run| run.end);
        let (mut block, mut end, mut largest) = (vec![0; HEAD_BYTES], first, 0);
        for (at, &(_, start)) in starts.iter().enumerate() {
            let (key, value) = split_row(&rows[start..]);
            block.extend_from_slice(&rows[start..][..HEAD_BYTES + key.len() + value.len()]);
            if block.len() >= *run_bytes / BLOCKS_PER_RUN || at + 1 == starts.len() {
                let (mut head, body) = block.split_at_mut(HEAD_BYTES);
                head.put_u32(body.len() as u32);
                head.put_u32(crc32c::crc32c(body));
                stdx::Appender(file).write_all(&block)?;
                // Otherwise the kernel writes gigabytes at once, while the WAL waits for the same disk.
                self.pacer.record_write(block.len(), || file.sync_data())?;
                end += block.len() as u64;
                largest = largest.max(block.len());
                block.truncate(HEAD_BYTES);
            }
        }
        *merge_bytes = merge_bytes.checked_sub(largest).ok_or(io::ErrorKind::OutOfMemory)?;
        runs.push(first..end);
        rows.clear();
        starts.clear();
        Ok(())
    }
}

impl SortedRows {
    /// Passes each key and value to `visit`, in the order of the keys.
    pub fn for_each<E: From<io::Error>>(
        &self,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut readers = BinaryHeap::new();
        for run in self.runs.iter().filter(|run| !run.is_empty()) {
            let mut reader = RunReader { prefix: 0, block: Bytes::new(), rest: run.clone() };
            reader.advance(&self.file, 0)?;
            readers.push(Reverse(reader));
        }
        while let Some(mut first) = readers.peek_mut() {
            let (key, value) = split_row(&first.0.block);
            visit(key, value)?;
            let row_bytes = HEAD_BYTES + key.len() + value.len();
            if !first.0.advance(&self.file, row_bytes)? {
                PeekMut::pop(first);
            }
        }
        Ok(())
    }
}

/// A position in a run. Readers are ordered by their next key.
#[derive(PartialEq, Eq)]
struct RunReader {
    prefix: u128,
    /// Begins with the next row.
    block: Bytes,
    rest: Range<u64>,
}

impl RunReader {
    /// Returns whether another row follows after this many bytes.
    fn advance(&mut self, file: &File, bytes: usize) -> io::Result<bool> {
        self.block.advance(bytes);
        if self.block.is_empty() {
            if self.rest.is_empty() {
                return Ok(false);
            }
            let mut head = [0; HEAD_BYTES];
            file.read_exact_at(&mut head, self.rest.start)?;
            self.rest.start += HEAD_BYTES as u64;
            let (length, checksum) = ((&head[..]).get_u32(), (&head[4..]).get_u32());
            let mut block =
                vec![0; u64::from(length).min(self.rest.end.saturating_sub(self.rest.start)) as usize];
            file.read_exact_at(&mut block, self.rest.start)?;
            if block.len() != length as usize || block.is_empty() || crc32c::crc32c(&block) != checksum {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "a temporary file is damaged"));
            }
            self.rest.start += u64::from(length);
            self.block = block.into();
        }
        self.prefix = key_prefix(split_row(&self.block).0);
        Ok(true)
    }
}

impl Ord for RunReader {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.prefix.cmp(&other.prefix).then_with(|| split_row(&self.block).0.cmp(split_row(&other.block).0))
    }
}

impl PartialOrd for RunReader {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// The key and the value of the first row.
fn split_row(mut rows: &[u8]) -> (&[u8], &[u8]) {
    let (key_bytes, value_bytes) = (rows.get_u32() as usize, rows.get_u32() as usize);
    rows[..key_bytes + value_bytes].split_at(key_bytes)
}

fn key_prefix(key: &[u8]) -> u128 {
    if let Some(prefix) = key.first_chunk() {
        return u128::from_be_bytes(*prefix);
    }
    let mut prefix = [0; 16];
    prefix[..key.len()].copy_from_slice(key);
    u128::from_be_bytes(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Rows = Vec<(Vec<u8>, Vec<u8>)>;

    fn sort(rows: &Rows, has_space: &dyn Fn() -> bool) -> io::Result<SortedRows> {
        let mut sorter = Sorter::new(tempfile::tempfile()?, RUN_BYTES, has_space);
        rows.iter().try_for_each(|(key, value)| sorter.add(key, value))?;
        sorter.finish()
    }

    fn read(sorted: &SortedRows) -> io::Result<Rows> {
        let mut rows = Vec::new();
        sorted.for_each::<io::Error>(|key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            Ok(())
        })?;
        Ok(rows)
    }

    /// Many keys agree in their first 16 bytes, and some values exceed a run.
    fn scattered_rows(count: usize) -> Rows {
        let row = |at: usize| {
            let number = at * 7919 % 1009;
            let key = format!("{:016}{number}", number % 50);
            (key.into_bytes(), vec![at as u8; if at % 100 == 99 { 2 * RUN_BYTES } else { at % 40 }])
        };
        (0..count).map(row).collect()
    }

    #[test]
    fn rows_of_any_number_of_runs_come_back_sorted() {
        for count in [0, 1, 100, 1000] {
            let mut rows = scattered_rows(count);
            let sorted = sort(&rows, &|| true).expect("written");
            rows.sort();
            assert!(read(&sorted).expect("readable") == rows, "{count} rows");
        }
    }

    #[test]
    fn every_damaged_byte_is_detected() {
        let sorted = sort(&scattered_rows(30), &|| true).expect("written");
        for offset in 0..sorted.runs[0].end {
            let mut byte = [0];
            sorted.file.read_exact_at(&mut byte, offset).expect("readable");
            sorted.file.write_all_at(&[byte[0] ^ 0x10], offset).expect("writable");
            assert!(read(&sorted).is_err(), "byte {offset}");
            sorted.file.write_all_at(&byte, offset).expect("writable");
        }
    }

    #[test]
    fn sort_ends_when_the_space_is_used_up() {
        let runs = std::cell::Cell::new(0);
        let error = sort(&scattered_rows(1000), &|| runs.replace(runs.get() + 1) < 3).err().expect("fails");
        assert_eq!((error.kind(), runs.get()), (io::ErrorKind::StorageFull, 4));
    }
}
