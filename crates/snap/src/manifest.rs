//! The manifest of a snapshot: its files, their sizes, and a checksum of each chunk.
//!
//! The format is in docs/FORMATS.md.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use types::{ClusterId, Index, Term};

use crate::SnapshotId;
use crate::files::is_valid_name;

/// Size of the chunks that have a checksum, in bytes. The last chunk of a file may be shorter.
pub const CHUNK_BYTES: usize = 1 << 20;

const MAGIC: &[u8; 8] = b"KVORUMSN";
const FORMAT: u32 = 1;
/// Magic, format, number of files, cluster, index and term.
const HEADER_BYTES: usize = 8 + 4 + 4 + 8 + 8 + 8;
/// Maximum number of threads that read a directory.
const READERS_MAX: usize = 4;
/// Maximum number of files in a snapshot.
const FILES_MAX: usize = 1 << 16;

/// The list of files in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    cluster: ClusterId,
    id: SnapshotId,
    files: Vec<FileEntry>,
}

/// A file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileEntry {
    name: String,
    size: u64,
    chunks: Vec<u32>,
}

/// Why no manifest could be created.
#[derive(Debug, thiserror::Error)]
pub enum ListFilesError {
    /// A file cannot be read.
    #[error("cannot read {path}")]
    Read {
        /// The path.
        path: PathBuf,
        /// The reason.
        #[source]
        source: io::Error,
    },
    /// A directory, an invalid file name, or too many files.
    #[error("{0} cannot be part of a snapshot")]
    Unfit(PathBuf),
}

/// Why a manifest is invalid, or not the requested one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// The checksum does not match, or the content is malformed.
    #[error("the manifest of the snapshot is damaged")]
    Damaged,
    /// It was written by a newer version.
    #[error("the manifest of the snapshot has format {0}, this version supports up to {FORMAT}")]
    Format(u32),
    /// It belongs to another snapshot.
    #[error("the manifest belongs to snapshot {id} of cluster {cluster}, not to the requested one")]
    Other {
        /// Its cluster.
        cluster: ClusterId,
        /// Its snapshot.
        id: SnapshotId,
    },
    /// A duplicate or invalid file name.
    #[error("the manifest of the snapshot contains the invalid file name `{0}`")]
    Name(String),
}

impl FileEntry {
    /// The file name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The size, in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The number of chunks.
    pub(crate) fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    /// The length of a chunk, in bytes.
    pub(crate) fn chunk_bytes(&self, chunk: usize) -> usize {
        let begin = (chunk * CHUNK_BYTES) as u64;
        usize::try_from(self.size.saturating_sub(begin)).unwrap_or(usize::MAX).min(CHUNK_BYTES)
    }

    /// Whether `bytes` are the content of this chunk.
    pub(crate) fn chunk_matches(&self, chunk: usize, bytes: &[u8]) -> bool {
        bytes.len() == self.chunk_bytes(chunk) && self.chunks.get(chunk) == Some(&crc32c::crc32c(bytes))
    }
}

impl Manifest {
    /// Creates the manifest of `folder`, which must contain only files that no longer change. Reads all of them.
    pub fn from_dir(folder: &Path, cluster: ClusterId, id: SnapshotId) -> Result<Self, ListFilesError> {
        let unreadable = |path: &Path| {
            let path = path.to_owned();
            move |source| ListFilesError::Read { path, source }
        };
        let mut found = Vec::new();
        for entry in fs::read_dir(folder).map_err(unreadable(folder))? {
            let path = entry.map_err(unreadable(folder))?.path();
            let name = path.file_name().and_then(|name| name.to_str()).filter(|name| is_valid_name(name));
            let (Some(name), true, true) = (name, path.is_file(), found.len() < FILES_MAX) else {
                return Err(ListFilesError::Unfit(path));
            };
            found.push((name.to_owned(), path));
        }
        // Another member is waiting for the manifest, so several threads read the files.
        let next = AtomicUsize::new(0);
        let read_some = || {
            let mut read = Vec::new();
            while let Some((name, path)) = found.get(next.fetch_add(1, Ordering::Relaxed)) {
                read.push(checksum(name, path).map_err(unreadable(path))?);
            }
            Ok(read)
        };
        let readers = thread::available_parallelism().map_or(1, usize::from).min(READERS_MAX);
        let read: Vec<Result<Vec<FileEntry>, ListFilesError>> = thread::scope(|scope| {
            let others: Vec<_> = (1..readers).map(|_| scope.spawn(read_some)).collect();
            let mut read = vec![read_some()];
            read.extend(
                others
                    .into_iter()
                    .map(|other| other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))),
            );
            read
        });
        let mut files = Vec::with_capacity(found.len());
        for some in read {
            files.extend(some?);
        }
        files.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(Self { cluster, id, files })
    }

    /// The id of the snapshot.
    pub fn id(&self) -> SnapshotId {
        self.id
    }

    /// The files, sorted by name.
    pub fn files(&self) -> &[FileEntry] {
        &self.files
    }

    /// The total size of the files, in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.files.iter().map(FileEntry::size).sum()
    }

    /// Encodes the manifest for sending.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(HEADER_BYTES);
        bytes.put_slice(MAGIC);
        bytes.put_u32_le(FORMAT);
        // The number of files and the lengths of their names were checked when the manifest was created or decoded.
        bytes.put_u32_le(self.files.len() as u32);
        bytes.put_u64_le(self.cluster.0);
        bytes.put_u64_le(self.id.index.0);
        bytes.put_u64_le(self.id.term.0);
        for file in &self.files {
            bytes.put_u8(file.name.len() as u8);
            bytes.put_slice(file.name.as_bytes());
            bytes.put_u64_le(file.size);
            file.chunks.iter().for_each(|&crc| bytes.put_u32_le(crc));
        }
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes.freeze()
    }

    /// Decodes the manifest of snapshot `id` of `cluster`. Fails if it belongs to another one.
    pub fn decode(bytes: &[u8], cluster: ClusterId, id: SnapshotId) -> Result<Self, ManifestError> {
        let (mut rest, crc) = bytes.split_last_chunk::<4>().ok_or(ManifestError::Damaged)?;
        if crc32c::crc32c(rest) != u32::from_le_bytes(*crc)
            || rest.len() < HEADER_BYTES
            || !rest.starts_with(MAGIC)
        {
            return Err(ManifestError::Damaged);
        }
        rest.advance(MAGIC.len());
        match rest.get_u32_le() {
            FORMAT => {}
            newer => return Err(ManifestError::Format(newer)),
        }
        let count = rest.get_u32_le() as usize;
        let theirs = (
            ClusterId(rest.get_u64_le()),
            SnapshotId { index: Index(rest.get_u64_le()), term: Term(rest.get_u64_le()) },
        );
        if theirs != (cluster, id) {
            return Err(ManifestError::Other { cluster: theirs.0, id: theirs.1 });
        }
        if count > FILES_MAX {
            return Err(ManifestError::Damaged);
        }
        let mut files: Vec<FileEntry> = Vec::new();
        for _ in 0..count {
            let file = decode_file(&mut rest)?;
            // Names must be in ascending order, so there are no duplicates.
            if !is_valid_name(&file.name) || files.last().is_some_and(|last| last.name >= file.name) {
                return Err(ManifestError::Name(file.name));
            }
            files.push(file);
        }
        if rest.is_empty() { Ok(Self { cluster, id, files }) } else { Err(ManifestError::Damaged) }
    }
}

fn decode_file(rest: &mut &[u8]) -> Result<FileEntry, ManifestError> {
    let damaged = |_| ManifestError::Damaged;
    let length = rest.try_get_u8().map_err(damaged)? as usize;
    let name = rest.split_off(..length).ok_or(ManifestError::Damaged)?;
    let name = str::from_utf8(name).map_err(|_| ManifestError::Damaged)?.to_owned();
    let size = rest.try_get_u64_le().map_err(damaged)?;
    // Memory is allocated only for data that exists, not for the announced size.
    let count = usize::try_from(size.div_ceil(CHUNK_BYTES as u64)).map_err(|_| ManifestError::Damaged)?;
    let chunks =
        count.checked_mul(4).and_then(|bytes| rest.split_off(..bytes)).ok_or(ManifestError::Damaged)?;
    let (chunks, _) = chunks.as_chunks::<4>();
    Ok(FileEntry { name, size, chunks: chunks.iter().map(|crc| u32::from_le_bytes(*crc)).collect() })
}

fn checksum(name: &str, path: &Path) -> io::Result<FileEntry> {
    let mut file = File::open(path)?;
    let (mut size, mut chunks, mut chunk) = (0, Vec::new(), Vec::with_capacity(CHUNK_BYTES));
    loop {
        chunk.clear();
        let length = Read::by_ref(&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
        if length == 0 {
            return Ok(FileEntry { name: name.to_owned(), size, chunks });
        }
        size += length as u64;
        chunks.push(crc32c::crc32c(&chunk));
    }
}
