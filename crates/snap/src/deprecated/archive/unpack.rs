//! Unpacks an archive, and verifies all of it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Buf;
use stdx::Sha256;
use types::{ClusterId, Index, MemberId, Revision, Term};

use super::{ALIGN_BYTES, ARCHIVE_MAGIC, CHECKSUM_BYTES, FILES_MAX, FORMAT, HEADER_BYTES};
use crate::files::is_valid_name;
use crate::{CHUNK_BYTES, SnapshotHeader, SnapshotId};

/// Why an archive could not be read.
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    /// Reading or writing failed.
    #[error("cannot read the snapshot or write its content")]
    Io(#[from] io::Error),
    /// The data is not an archive.
    #[error("this is not a Kvorum snapshot")]
    Foreign,
    /// It was written by a newer version.
    #[error("the snapshot has format {0}, this version supports up to {FORMAT}")]
    Format(u32),
    /// It ends too early.
    #[error("the snapshot is truncated")]
    CutOff,
    /// A checksum does not match, or the content is malformed.
    #[error("the snapshot is damaged: {0}")]
    Damaged(&'static str),
    /// The target directory already exists.
    #[error("{0} already exists")]
    Exists(PathBuf),
}

/// Reads and verifies a complete archive.
pub fn verify(archive: impl Read) -> Result<SnapshotHeader, UnpackError> {
    read(archive, None)
}

/// Unpacks an archive into `folder`, which must not exist yet. After an error, the directory may contain some of the
/// files. After success, it durably contains all of them. (Its own entry is not durable if the path has no parent.)
pub fn unpack(archive: impl Read, folder: &Path) -> Result<SnapshotHeader, UnpackError> {
    match fs::create_dir(folder) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            return Err(UnpackError::Exists(folder.to_owned()));
        }
        Err(error) => return Err(error.into()),
    }
    let head = read(archive, Some(folder))?;
    stdx::sync_path(folder)?;
    if let Some(parent) = folder.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        stdx::sync_path(parent)?;
    }
    Ok(head)
}

fn read(archive: impl Read, folder: Option<&Path>) -> Result<SnapshotHeader, UnpackError> {
    let mut source = HashingReader { inner: archive, sum: Sha256::new(), bytes: 0 };
    let (head, files) = read_header(&mut source)?;
    let mut chunk = vec![0; CHUNK_BYTES + 4];
    for (name, size) in files {
        let mut file = folder.map(|folder| File::create_new(folder.join(&name))).transpose()?;
        let mut left = size;
        while left > 0 {
            let length = left.min(CHUNK_BYTES as u64) as usize;
            let bytes = &mut chunk[..length + 4];
            source.read_exact(bytes)?;
            let (content, crc) = bytes.split_at(length);
            if crc32c::crc32c(content).to_le_bytes() != crc {
                return Err(UnpackError::Damaged("a checksum of a file does not match"));
            }
            if let Some(file) = &mut file {
                file.write_all(content)?;
            }
            left -= length as u64;
        }
        if let Some(file) = file {
            file.sync_all()?;
        }
    }
    let filling = &mut chunk[..(source.bytes.next_multiple_of(ALIGN_BYTES) - source.bytes) as usize];
    source.read_exact(filling)?;
    let found = std::mem::take(&mut source.sum).finalize();
    let mut told = [0; CHECKSUM_BYTES];
    source.read_exact(&mut told)?;
    if found != told {
        return Err(UnpackError::Damaged("its SHA-256 does not match"));
    }
    match source.inner.read(&mut [0])? {
        0 => Ok(head),
        _ => Err(UnpackError::Damaged("there is extra data at its end")),
    }
}

/// The metadata, and the names and sizes of the files.
type HeaderAndFiles = (SnapshotHeader, Vec<(String, u64)>);

fn read_header(source: &mut HashingReader<impl Read>) -> Result<HeaderAndFiles, UnpackError> {
    let mut fixed = [0; HEADER_BYTES];
    source.read_exact(&mut fixed)?;
    let mut crc = crc32c::crc32c(&fixed);
    let mut rest = fixed.strip_prefix(ARCHIVE_MAGIC).ok_or(UnpackError::Foreign)?;
    match rest.get_u32_le() {
        FORMAT => {}
        newer => return Err(UnpackError::Format(newer)),
    }
    let count = rest.get_u32_le() as usize;
    if count > FILES_MAX {
        return Err(UnpackError::Damaged("it lists too many files"));
    }
    let cluster = ClusterId(rest.get_u64_le());
    let member = MemberId(rest.get_u64_le());
    let id = SnapshotId { index: Index(rest.get_u64_le()), term: Term(rest.get_u64_le()) };
    let head = SnapshotHeader { cluster, member, id, revision: Revision(rest.get_u64_le()) };
    let mut files: Vec<(String, u64)> = Vec::new();
    for _ in 0..count {
        let mut length = [0];
        source.read_exact(&mut length)?;
        let mut entry = vec![0; usize::from(length[0]) + 8];
        source.read_exact(&mut entry)?;
        crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, &length), &entry);
        let (name, mut size) = entry.split_at(usize::from(length[0]));
        // Names must be in ascending order, so there are no duplicates.
        let name = str::from_utf8(name).ok().filter(|name| is_valid_name(name));
        let name = name.filter(|name| files.last().is_none_or(|(last, _)| last.as_str() < *name));
        let name = name.ok_or(UnpackError::Damaged("it contains an invalid file name"))?;
        files.push((name.to_owned(), size.get_u64_le()));
    }
    let mut told = [0; 4];
    source.read_exact(&mut told)?;
    if crc.to_le_bytes() == told {
        Ok((head, files))
    } else {
        Err(UnpackError::Damaged("the checksum of its header does not match"))
    }
}

/// A reader that hashes all data it returns.
struct HashingReader<R> {
    inner: R,
    sum: Sha256,
    bytes: u64,
}

impl<R: Read> HashingReader<R> {
    fn read_exact(&mut self, into: &mut [u8]) -> Result<(), UnpackError> {
        self.inner.read_exact(into).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => UnpackError::CutOff,
            _ => UnpackError::Io(error),
        })?;
        self.sum.update(into);
        self.bytes += into.len() as u64;
        Ok(())
    }
}
