//! Reads snapshots in the old archive format. No released program writes it, but all restore it.

#![expect(deprecated, reason = "the archive format is still read")]

use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use snap::{SnapshotHeader, UnpackError};

use crate::source::{SnapshotSource, SourceError};

impl SnapshotSource {
    pub(crate) fn verify_archive(&mut self) -> Result<(), SourceError> {
        self.read_archive_header().map(drop)
    }

    /// Also verifies the file.
    pub(crate) fn read_archive_header(&mut self) -> Result<SnapshotHeader, SourceError> {
        self.read_archive(|archive| snap::verify(archive))
    }

    pub(crate) fn unpack_archive(&mut self, into: &Path) -> Result<SnapshotHeader, SourceError> {
        self.read_archive(|archive| snap::unpack(archive, into))
    }

    /// Runs `read` from the start of the file and converts its errors.
    fn read_archive(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<SnapshotHeader, UnpackError>,
    ) -> Result<SnapshotHeader, SourceError> {
        self.file.seek(SeekFrom::Start(0)).map_err(|source| self.io_error(source))?;
        read(self).map_err(|error| match error {
            _ if self.progress.is_stopped() => SourceError::Stopped,
            UnpackError::Io(source) => self.io_error(source),
            UnpackError::Foreign => SourceError::Foreign(self.path.clone()),
            // A file that is too short for a header is only a truncated snapshot if it starts like one.
            UnpackError::CutOff if !self.has_archive_magic() => SourceError::Foreign(self.path.clone()),
            UnpackError::Format(_) => SourceError::Newer { path: self.path.clone(), what: error.to_string() },
            other => SourceError::Damaged { path: self.path.clone(), what: other.to_string() },
        })
    }

    fn has_archive_magic(&mut self) -> bool {
        let mut begin = [0; 8];
        self.file.seek(SeekFrom::Start(0)).is_ok()
            && self.file.read_exact(&mut begin).is_ok()
            && &begin == snap::ARCHIVE_MAGIC
    }
}
