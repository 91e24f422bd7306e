//! A snapshot as a single stream of bytes: a header with the list of files, their contents in chunks with
//! checksums, and a SHA-256 of everything at the end.
//!
//! The format is in docs/FORMATS.md. The length is known in advance, and is always a multiple of 512 plus 32, by which
//! `etcdctl` detects the checksum.
//!
//! INVARIANT: a successfully unpacked archive is durable, and identical to what was packed.

mod unpack;

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes, BytesMut};
use stdx::Sha256;

pub use unpack::{UnpackError, unpack, verify};

use crate::files::is_valid_name;
use crate::{CHUNK_BYTES, ListFilesError, SnapshotHeader};

/// The first bytes of an archive.
pub const ARCHIVE_MAGIC: &[u8; 8] = b"KVORUMAR";
const FORMAT: u32 = 1;
/// Magic, format, number of files, cluster, member, index, term and revision.
const HEADER_BYTES: usize = 8 + 4 + 4 + 5 * 8;
/// Maximum number of files in an archive.
const FILES_MAX: usize = 1 << 16;
/// The data before the SHA-256 is padded to a multiple of this size, in bytes.
const ALIGN_BYTES: u64 = 512;
/// Size of the SHA-256 at the end, in bytes.
pub const CHECKSUM_BYTES: usize = 32;

/// The files for an archive. Each is deleted after it was read, and the rest when this value is dropped.
#[derive(Debug)]
pub struct ArchiveFiles {
    folder: PathBuf,
    // Names and sizes, sorted by name.
    files: Vec<(String, u64)>,
}

/// An archive that is being written.
#[derive(Debug)]
pub struct ArchiveWriter {
    source: ArchiveFiles,
    head: SnapshotHeader,
    stage: Stage,
    sum: Sha256,
    bytes: u64,
    sent: u64,
}

#[derive(Debug)]
enum Stage {
    Head,
    /// Index of the current file, the offset in it, and the open file.
    File(usize, u64, Option<File>),
    Padding,
    Checksum,
    End,
}

impl ArchiveFiles {
    /// Takes ownership of `folder`, which must contain only files that no longer change.
    pub fn take(folder: PathBuf) -> Result<Self, ListFilesError> {
        let mut taken = Self { folder, files: Vec::new() };
        let unreadable = |path: &Path| {
            let path = path.to_owned();
            move |source| ListFilesError::Read { path, source }
        };
        for entry in fs::read_dir(&taken.folder).map_err(unreadable(&taken.folder))? {
            let path = entry.map_err(unreadable(&taken.folder))?.path();
            let size = fs::metadata(&path).map_err(unreadable(&path))?;
            let name = path.file_name().and_then(|name| name.to_str()).filter(|name| is_valid_name(name));
            match name {
                Some(name) if size.is_file() && taken.files.len() < FILES_MAX => {
                    taken.files.push((name.to_owned(), size.len()));
                }
                _ => return Err(ListFilesError::Unfit(path)),
            }
        }
        taken.files.sort();
        Ok(taken)
    }

    /// The directory of the files.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Starts an archive with these files.
    pub fn pack(self, head: SnapshotHeader) -> ArchiveWriter {
        let files = self.files.iter().map(|(_, size)| size + 4 * size.div_ceil(CHUNK_BYTES as u64));
        let whole = header_bytes(&self.files) + files.sum::<u64>();
        let bytes = whole.next_multiple_of(ALIGN_BYTES);
        ArchiveWriter { source: self, head, stage: Stage::Head, sum: Sha256::new(), bytes, sent: 0 }
    }
}

impl Drop for ArchiveFiles {
    fn drop(&mut self) {
        // If this fails, the next start removes the rest.
        let _ = fs::remove_dir_all(&self.folder);
    }
}

impl ArchiveWriter {
    /// The metadata of the archive.
    pub fn head(&self) -> SnapshotHeader {
        self.head
    }

    /// The length of the archive without its SHA-256, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The next part of the archive, slightly larger than [`CHUNK_BYTES`] at most. `None` at the end. Reads from the
    /// disk.
    pub fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let chunk = loop {
            match &mut self.stage {
                Stage::Head => {
                    self.stage = Stage::File(0, 0, None);
                    break encode_header(&self.head, &self.source.files);
                }
                Stage::File(at, _, _) if *at == self.source.files.len() => self.stage = Stage::Padding,
                Stage::File(..) => {
                    if let Some(chunk) = self.file_chunk()? {
                        break chunk;
                    }
                }
                Stage::Padding => {
                    self.stage = Stage::Checksum;
                    let missing = self.bytes - self.sent;
                    if missing > 0 {
                        break Bytes::from(vec![0; missing as usize]);
                    }
                }
                Stage::Checksum => {
                    debug_assert_eq!(self.sent, self.bytes, "the length was announced before");
                    self.stage = Stage::End;
                    let sum = std::mem::take(&mut self.sum).finalize();
                    return Ok(Some(Bytes::copy_from_slice(&sum)));
                }
                Stage::End => return Ok(None),
            }
        };
        self.sum.update(&chunk);
        self.sent += chunk.len() as u64;
        Ok(Some(chunk))
    }

    /// The next chunk of the current file, or `None` at its end.
    fn file_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let Stage::File(at, offset, open) = &mut self.stage else { return Ok(None) };
        let Some((name, size)) = self.source.files.get(*at) else { return Ok(None) };
        let path = self.source.folder.join(name);
        if *offset == *size {
            fs::remove_file(path)?;
            self.stage = Stage::File(*at + 1, 0, None);
            return Ok(None);
        }
        let file = match open {
            Some(file) => file,
            None => open.insert(File::open(path)?),
        };
        let length = (*size - *offset).min(CHUNK_BYTES as u64) as usize;
        let mut chunk = vec![0; length + 4];
        let (content, crc) = chunk.split_at_mut(length);
        file.read_exact(content)?;
        crc.copy_from_slice(&crc32c::crc32c(content).to_le_bytes());
        *offset += length as u64;
        Ok(Some(chunk.into()))
    }
}

fn header_bytes(files: &[(String, u64)]) -> u64 {
    let listed: usize = files.iter().map(|(name, _)| 1 + name.len() + 8).sum();
    (HEADER_BYTES + listed + 4) as u64
}

fn encode_header(head: &SnapshotHeader, files: &[(String, u64)]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(header_bytes(files) as usize);
    bytes.put_slice(ARCHIVE_MAGIC);
    bytes.put_u32_le(FORMAT);
    // The number of files and the lengths of their names were checked when the files were listed.
    bytes.put_u32_le(files.len() as u32);
    for number in [head.cluster.0, head.member.0, head.id.index.0, head.id.term.0, head.revision.0] {
        bytes.put_u64_le(number);
    }
    for (name, size) in files {
        bytes.put_u8(name.len() as u8);
        bytes.put_slice(name.as_bytes());
        bytes.put_u64_le(*size);
    }
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    bytes.freeze()
}
