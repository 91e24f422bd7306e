//! The summary of a snapshot that `snapshot status` shows.
//!
//! To count the rows of an old archive, its database is unpacked into a temporary directory.

use std::io;
use std::path::{Path, PathBuf};

use store::{Direction, Family, Options, Span, Store, StoreError};
use types::Revision;

use crate::source::FileFormat;
use crate::{SnapshotSource, SourceError};

/// Memory for reading the database, in bytes.
const MEMORY_BYTES: usize = 16 << 20;

/// The summary of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The revision of the v3 keyspace.
    pub revision: Revision,
    /// The number of rows: all versions of v3 keys, and all leases, users, roles, members, v2 nodes and so on. For
    /// etcd's file format, the number that etcdctl shows.
    pub rows: u64,
    /// A checksum of all rows.
    pub hash: u32,
    /// The size of the file in bytes.
    pub bytes: u64,
}

/// Why a snapshot has no summary.
#[derive(Debug, thiserror::Error)]
pub enum DigestError {
    /// The file cannot be used.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The temporary files cannot be written.
    #[error("cannot write to {path}")]
    Disk {
        /// The directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The database cannot be read.
    #[error("cannot read the database of the snapshot")]
    Store(#[from] StoreError),
    /// The v3 keyspace cannot be read.
    #[error("cannot read the v3 keyspace of the snapshot")]
    Keyspace(#[from] mvcc::OpenError),
}

/// Checks and summarizes `source`. Uses the existing directory `place` for temporary files.
pub fn digest(source: &mut SnapshotSource, place: &Path) -> Result<Digest, DigestError> {
    match source.format() {
        FileFormat::Archive => digest_archive(source, place),
        FileFormat::Bolt => Ok(source.bolt_file_digest()?),
    }
}

fn digest_archive(source: &mut SnapshotSource, place: &Path) -> Result<Digest, DigestError> {
    source.verify_archive()?;
    let database = place.join("database");
    source.unpack_archive(&database).map_err(|error| match error {
        // The source was readable in the first pass, so this is a write error.
        SourceError::Io { source, .. } => DigestError::Disk { path: place.to_owned(), source },
        other => other.into(),
    })?;
    let options = Options { memory_bytes: MEMORY_BYTES, ..Options::default() };
    let store = Store::open_read_only(&database, &options)?;
    let (mut rows, mut hash) = (0, 0);
    for family in Family::ALL {
        let mut cursor = store.scan(family, &Span::default(), Direction::Forward);
        while let Some((key, value)) = cursor.row() {
            // A change of a key has a row in two families; count it once.
            rows += u64::from(family != Family::Revisions);
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, key), value);
            cursor.step();
        }
        cursor.finish()?;
    }
    Ok(Digest { revision: mvcc::stored_revision(&store)?, rows, hash, bytes: source.size_bytes() })
}
