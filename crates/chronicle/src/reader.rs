//! Reads an archive file from its beginning.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::Buf;
use types::{Index, Term};

use crate::file_names::LogFile;
use crate::format::{Chunk, FRAME_BYTES, FileHeader, HEADER_BYTES, decode_entries};

/// A reader of one archive file.
#[derive(Debug)]
pub struct Reader {
    path: PathBuf,
    source: BufReader<File>,
    bytes: u64,
    offset: u64,
    crc: u32,
    header: FileHeader,
}

/// Why an archive file cannot be read any further.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// An I/O error.
    #[error("cannot read {path}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The file does not start with a valid header.
    #[error("{0} is not an archive file, is truncated, or was written by a newer version of Kvorum")]
    Foreign(PathBuf),
    /// The file ends within a chunk, for example because the writer was stopped.
    #[error("{path} is truncated at byte {offset}")]
    CutOff {
        /// The file.
        path: PathBuf,
        /// Where the chunk starts.
        offset: u64,
    },
    /// A chunk has a wrong checksum.
    #[error("{path} is damaged at byte {offset}: the checksum does not match")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where the chunk starts.
        offset: u64,
    },
}

impl Reader {
    /// Opens a file and checks its header.
    pub fn open(path: &Path) -> Result<Self, ReadError> {
        let failed = |source| ReadError::Io { path: path.to_owned(), source };
        let file = File::open(path).map_err(failed)?;
        let bytes = file.metadata().map_err(failed)?.len();
        let mut source = BufReader::new(file);
        let mut header = [0; HEADER_BYTES];
        let foreign = || ReadError::Foreign(path.to_owned());
        if bytes < HEADER_BYTES as u64 {
            return Err(foreign());
        }
        source.read_exact(&mut header).map_err(failed)?;
        let (header, crc) = FileHeader::decode(&header).ok_or_else(foreign)?;
        Ok(Self { path: path.to_owned(), source, bytes, offset: HEADER_BYTES as u64, crc, header })
    }

    /// The header.
    pub fn header(&self) -> FileHeader {
        self.header
    }

    /// The next chunk; `None` at the end. Never allocates more memory than the size of the file.
    pub fn next_chunk(&mut self) -> Result<Option<Chunk>, ReadError> {
        let left = self.bytes - self.offset;
        if left == 0 {
            return Ok(None);
        }
        let cut_off = || ReadError::CutOff { path: self.path.clone(), offset: self.offset };
        if left < FRAME_BYTES as u64 {
            return Err(cut_off());
        }
        let mut frame = [0; FRAME_BYTES];
        let failed = |source| ReadError::Io { path: self.path.clone(), source };
        self.source.read_exact(&mut frame).map_err(failed)?;
        let mut rest = frame.as_slice();
        let (length, crc, wall_ns) = (u64::from(rest.get_u32_le()), rest.get_u32_le(), rest.get_i64_le());
        if length > left - FRAME_BYTES as u64 {
            return Err(cut_off());
        }
        let mut body = vec![0; length as usize];
        self.source.read_exact(&mut body).map_err(failed)?;
        let found = crc32c::crc32c_append(self.crc, frame.get(8..).unwrap_or_default());
        let found = crc32c::crc32c_append(found, &body);
        let entries = Some(body).filter(|_| found == crc).and_then(|body| decode_entries(body.into()));
        let damaged = || ReadError::Damaged { path: self.path.clone(), offset: self.offset };
        let entries = entries.ok_or_else(damaged)?;
        self.crc = crc;
        self.offset += FRAME_BYTES as u64 + length;
        Ok(Some(Chunk { wall_ns, entries }))
    }
}

/// The last entry of the last of these files, before any damage, and its term if the entry itself is readable.
pub fn last_entry<'a>(files: impl DoubleEndedIterator<Item = &'a LogFile>) -> Option<(Index, Option<Term>)> {
    // A file that was created but never written contains no information.
    let mut reader = files.rev().find_map(|file| Reader::open(&file.path).ok())?;
    let mut last = (Index(reader.header().first.0.saturating_sub(1)), None);
    while let Ok(Some(chunk)) = reader.next_chunk() {
        if let Some(entry) = chunk.entries.last() {
            last = (entry.index, Some(entry.term));
        }
    }
    Some(last)
}
