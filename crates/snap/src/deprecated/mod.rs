//! Names of earlier releases, and their archive format, which no released program writes.

#[deprecated(note = "snapshots for operators are etcd's database files: use `etcdfile`")]
mod archive;
#[cfg(test)]
#[expect(deprecated, reason = "the archive format is still read")]
mod archive_tests;

use std::io;
use std::path::Path;

use bytes::Bytes;
use types::ClusterId;

#[expect(deprecated, reason = "these are the released paths")]
pub use archive::{ARCHIVE_MAGIC, ArchiveFiles, ArchiveWriter, CHECKSUM_BYTES, UnpackError, unpack, verify};

use crate::{ChunkRequest, ListFilesError, Manifest, Receiver, SnapshotId};

#[deprecated(note = "use `SnapshotHeader`")]
pub type ArchiveHead = crate::SnapshotHeader;
#[deprecated(note = "use `read_chunk`")]
pub fn read_piece(folder: &Path, name: &str, offset: u64, length_max: usize) -> io::Result<Option<Bytes>> {
    crate::read_chunk(folder, name, offset, length_max)
}
#[deprecated(note = "use `ListFilesError`")]
pub use crate::ListFilesError as MakeError;
#[deprecated(note = "use `ChunkRequest`")]
pub type Wanted = ChunkRequest;

#[doc(hidden)]
impl Manifest {
    #[deprecated(note = "use `from_dir`")]
    pub fn make(folder: &Path, cluster: ClusterId, id: SnapshotId) -> Result<Self, ListFilesError> {
        Self::from_dir(folder, cluster, id)
    }

    #[deprecated(note = "use `size_bytes`")]
    pub fn bytes(&self) -> u64 {
        self.size_bytes()
    }
}

#[doc(hidden)]
impl Receiver {
    #[deprecated(note = "use `next_request`")]
    pub fn wanted(&self) -> Option<ChunkRequest> {
        self.next_request()
    }
}
