//! Reads an archive file from its beginning.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use backup_store::Location;
use bytes::{Buf, Bytes};
use types::{Index, Term};

use crate::file_names::{LogEnd, LogFile};
use crate::format::{Chunk, FRAME_BYTES, FileHeader, HEADER_BYTES, decode_entries};

/// A file that was written whole is read into memory. Its writer ends it after some MiB, or after one large entry.
const WHOLE_BYTES_MAX: u64 = 1 << 30;

#[derive(Debug)]
enum Source {
    File(BufReader<File>),
    Memory(bytes::buf::Reader<Bytes>),
}

impl Read for Source {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::File(file) => file.read(into),
            Self::Memory(content) => content.read(into),
        }
    }
}

/// A reader of one archive file.
#[derive(Debug)]
pub struct Reader {
    path: PathBuf,
    source: Source,
    bytes: u64,
    offset: u64,
    crc: u32,
    header: FileHeader,
    /// The offset and the checksum after the last chunk that was read, even if it was damaged.
    next_chunk_at: (u64, u32),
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

impl ReadError {
    /// Whether the fault is in this file, so that another copy may do. A missing key or a store that is down is not.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Io { source, .. } => backup_store::is_damage(source),
            Self::Foreign(_) | Self::CutOff { .. } | Self::Damaged { .. } => true,
        }
    }
}

impl Reader {
    /// Opens a file and checks its header.
    pub fn open(path: &Path) -> Result<Self, ReadError> {
        let failed = |source| ReadError::Io { path: path.to_owned(), source };
        let file = File::open(path).map_err(failed)?;
        let bytes = file.metadata().map_err(failed)?.len();
        Self::from_source(path, Source::File(BufReader::new(file)), bytes)
    }

    /// Like [`Self::open`], for a file of any location. One that was written whole must have all that its name says.
    pub(crate) fn open_in(location: &Location, file: &LogFile) -> Result<Self, ReadError> {
        let (path, end) = (&file.path, file.named_end());
        if end.is_none() && !location.is_bucket() {
            return Self::open(path);
        }
        let mut content = Vec::new();
        let read =
            location.read(path).and_then(|source| source.take(WHOLE_BYTES_MAX).read_to_end(&mut content));
        let bytes = read.map_err(|source| ReadError::Io { path: path.clone(), source })? as u64;
        let content = Bytes::from(content);
        let open = || Self::from_source(path, Source::Memory(content.clone().reader()), bytes);
        if let Some(end) = end {
            let mut check = open()?;
            let found = check.read_to_end().map(|end| end.index);
            if found != Some(end.index) || check.header.first != file.first || check.offset != bytes {
                return Err(ReadError::Damaged { path: path.clone(), offset: check.offset });
            }
        }
        open()
    }

    /// The last entry before the end of the file, or before any damage.
    fn read_to_end(&mut self) -> Option<LogEnd> {
        let mut end = None;
        while let Ok(Some(chunk)) = self.next_chunk() {
            let seconds = u64::try_from(chunk.wall_ns / 1_000_000_000).unwrap_or(0);
            end = chunk
                .entries
                .last()
                .map(|last| LogEnd { index: last.index, term: last.term, seconds })
                .or(end);
        }
        end
    }

    fn from_source(path: &Path, mut source: Source, bytes: u64) -> Result<Self, ReadError> {
        let failed = |source| ReadError::Io { path: path.to_owned(), source };
        let mut header = [0; HEADER_BYTES];
        let foreign = || ReadError::Foreign(path.to_owned());
        if bytes < HEADER_BYTES as u64 {
            return Err(foreign());
        }
        source.read_exact(&mut header).map_err(failed)?;
        let (header, crc) = FileHeader::decode(&header).ok_or_else(foreign)?;
        Ok(Self {
            path: path.to_owned(),
            source,
            bytes,
            offset: HEADER_BYTES as u64,
            crc,
            header,
            next_chunk_at: (bytes, 0),
        })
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
        let entries = (found == crc).then(|| decode_entries(body.into())).flatten();
        self.next_chunk_at = (self.offset + FRAME_BYTES as u64 + length, crc);
        let damaged = || ReadError::Damaged { path: self.path.clone(), offset: self.offset };
        let entries = entries.ok_or_else(damaged)?;
        (self.offset, self.crc) = self.next_chunk_at;
        Ok(Some(Chunk { wall_ns, entries }))
    }

    /// After [`ReadError::Damaged`], the last entry that the rest of the file shows. Nothing may be replayed from there, but
    /// it tells how much is lost.
    pub(crate) fn last_entry_after_damage(mut self) -> Option<Index> {
        let mut last = None;
        loop {
            (self.offset, self.crc) = self.next_chunk_at;
            match self.next_chunk() {
                Ok(Some(chunk)) => last = chunk.entries.last().map(|entry| entry.index).or(last),
                Err(ReadError::Damaged { .. }) => {}
                Ok(None) | Err(_) => return last,
            }
        }
    }
}

/// The last entry of the last of these files, before any damage, and its term if the entry itself is readable.
pub fn last_entry<'a>(files: impl DoubleEndedIterator<Item = &'a LogFile>) -> Option<(Index, Option<Term>)> {
    files.rev().find_map(|file| {
        let end = match file.named_end() {
            Some(end) => Some(end),
            // A file that was created but never written contains no information.
            None => Reader::open(&file.path).ok()?.read_to_end(),
        };
        Some(end.map_or((Index(file.first.0.saturating_sub(1)), None), |end| (end.index, Some(end.term))))
    })
}

impl LogFile {
    /// Its end according to its name, or else to its content; `None` if it has no readable entry.
    pub fn find_end(&self) -> Option<LogEnd> {
        self.named_end().or_else(|| Reader::open(&self.path).ok()?.read_to_end())
    }
}
