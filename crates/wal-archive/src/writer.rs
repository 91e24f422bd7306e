//! Writes an archive file: by appending to it, or whole.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use backup_store::Location;
use types::HistoryId;

use crate::file_names::{LogEnd, LogFile};
use crate::format::{Entry, FileHeader, encode};

/// A writer of one archive file. After an error, continue with a new file.
#[derive(Debug)]
pub struct Writer {
    file: File,
    crc: u32,
    bytes: u64,
}

impl Writer {
    /// Creates the file for `head` and makes its name durable. An existing file of that name has no entries and is
    /// overwritten.
    pub fn create(folder: &Path, history: HistoryId, head: FileHeader) -> io::Result<Self> {
        // Like the data directory, only for the owner.
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(LogFile::path(folder, history, head.member, head.first))?;
        let (bytes, crc) = head.encode();
        file.write_all(&bytes)?;
        file.sync_data()?;
        stdx::sync_path(folder)?;
        Ok(Self { file, crc, bytes: bytes.len() as u64 })
    }

    /// Appends entries that directly follow the previous ones, and syncs them to disk.
    pub fn append(&mut self, wall_ns: i64, entries: &[Entry]) -> io::Result<()> {
        let (chunk, crc) = encode(self.crc, wall_ns, entries);
        stdx::Appender(&self.file).write_all(&chunk)?;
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

/// An archive file that grows in memory, for a location that takes only whole files.
#[derive(Debug)]
pub struct Segment {
    history: HistoryId,
    head: FileHeader,
    content: Vec<u8>,
    crc: u32,
    end: Option<LogEnd>,
}

impl Segment {
    /// One without entries.
    pub fn new(history: HistoryId, head: FileHeader) -> Self {
        let (content, crc) = head.encode();
        Self { history, head, content, crc, end: None }
    }

    /// Adds entries that directly follow the previous ones.
    pub fn append(&mut self, wall_ns: i64, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        let (chunk, crc) = encode(self.crc, wall_ns, entries);
        self.content.extend_from_slice(&chunk);
        let seconds = u64::try_from(wall_ns / 1_000_000_000).unwrap_or(0);
        (self.crc, self.end) = (crc, Some(LogEnd { index: last.index, term: last.term, seconds }));
    }

    /// Its history.
    pub fn history_id(&self) -> HistoryId {
        self.history
    }

    /// Its size in bytes.
    pub fn bytes(&self) -> u64 {
        self.content.len() as u64
    }

    /// Writes the file. It can be repeated: a file with this name has these entries.
    pub fn store(&self, location: &Location) -> io::Result<()> {
        let Some(end) = self.end else { return Ok(()) };
        let path = LogFile::whole_path(location, self.history, self.head.member, self.head.first, end);
        match location.write(&path, self.bytes(), |file| file.write_all(&self.content)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(()),
        }
    }
}
