//! Writes an archive file.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use types::HistoryId;

use crate::file_names::LogFile;
use crate::format::{Entry, FileHeader, encode};

/// A writer of one archive file. After an error, continue with a new file.
#[derive(Debug)]
pub struct Writer {
    file: File,
    crc: u32,
    bytes: u64,
}

impl Writer {
    /// Like [`Self::create_in_history`], with a name as before 0.3.
    pub fn create(folder: &Path, head: FileHeader) -> io::Result<Self> {
        Self::create_at_path(folder, &LogFile::path(folder, head.member, head.first), head)
    }

    /// Creates the file for `head` and makes its name durable. An existing file of that name has no entries and is
    /// overwritten.
    pub fn create_in_history(folder: &Path, history: HistoryId, head: FileHeader) -> io::Result<Self> {
        Self::create_at_path(
            folder,
            &LogFile::path_in_history(folder, history, head.member, head.first),
            head,
        )
    }

    fn create_at_path(folder: &Path, path: &Path, head: FileHeader) -> io::Result<Self> {
        // Like the data directory, only for the owner.
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(path)?;
        let (bytes, crc) = head.encode();
        file.write_all(&bytes)?;
        file.sync_data()?;
        stdx::sync_path(folder)?;
        Ok(Self { file, crc, bytes: bytes.len() as u64 })
    }

    /// Appends entries that directly follow the previous ones, and syncs them to disk.
    pub fn append(&mut self, wall_ns: i64, entries: &[Entry]) -> io::Result<()> {
        let (chunk, crc) = encode(self.crc, wall_ns, entries);
        self.file.write_all(&chunk)?;
        self.file.sync_data()?;
        self.crc = crc;
        self.bytes += chunk.len() as u64;
        Ok(())
    }

    /// The size of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}
