//! A sequence of records in a temporary file without a name. Each follows its length, and only the process that wrote it reads it.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

const BUFFER_BYTES: usize = 64 << 10;

/// Appends records.
pub(super) struct SpoolWriter {
    file: BufWriter<File>,
    count: u64,
}

/// The finished file.
#[derive(Debug)]
pub(super) struct Spool {
    file: Arc<File>,
    pub(super) count: u64,
}

/// An iteration over the records. It ends after an error.
#[derive(Debug)]
pub(super) struct Records {
    file: BufReader<FileCursor>,
    remaining: u64,
}

/// Has its own offset, so that several iterations can share the file.
#[derive(Debug)]
struct FileCursor {
    file: Arc<File>,
    offset: u64,
}

impl SpoolWriter {
    pub(super) fn create(temp_dir: &Path) -> io::Result<Self> {
        Ok(Self { file: BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile_in(temp_dir)?), count: 0 })
    }

    pub(super) fn push(&mut self, record: &[u8]) -> io::Result<()> {
        self.count += 1;
        self.file.write_all(&record.len().to_ne_bytes())?;
        self.file.write_all(record)
    }

    pub(super) fn finish(self) -> io::Result<Spool> {
        Ok(Spool { file: Arc::new(self.file.into_inner()?), count: self.count })
    }
}

impl Spool {
    pub(super) fn records(&self) -> Records {
        let cursor = FileCursor { file: Arc::clone(&self.file), offset: 0 };
        Records { file: BufReader::with_capacity(BUFFER_BYTES, cursor), remaining: self.count }
    }
}

impl Records {
    fn read_record(&mut self) -> io::Result<Bytes> {
        let mut length = [0; size_of::<usize>()];
        self.file.read_exact(&mut length)?;
        let mut record = vec![0; usize::from_ne_bytes(length)];
        self.file.read_exact(&mut record)?;
        Ok(record.into())
    }
}

impl Iterator for Records {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        Some(self.read_record().inspect_err(|_| self.remaining = 0))
    }
}

impl Read for FileCursor {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(into, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}
