//! Transfers a snapshot as files from one directory to another, and packs it into an archive.
//!
//! The sender creates a [`Manifest`] of a directory that no longer changes (a checkpoint of the database). The
//! [`Receiver`] gets the contents of the files in order, verifies each chunk with the manifest before writing it, and
//! continues after an interruption where it stopped. This crate knows neither the network nor the content of the files.
//!
//! For backups, [`ArchiveFiles`] packs a directory into a single stream, and [`unpack`] restores it.
//!
//! INVARIANT: [`Receiver::finish`] succeeds only if the directory durably contains exactly the files in the manifest.

mod archive;
mod files;
mod id;
mod manifest;
mod receiver;
mod unpack;

#[cfg(test)]
mod archive_tests;
#[cfg(test)]
mod tests;

pub use archive::{ARCHIVE_MAGIC, ArchiveFiles, ArchiveWriter, CHECKSUM_BYTES, SnapshotHeader};
pub use files::{prune, read_chunk};
pub use id::SnapshotId;
pub use manifest::{CHUNK_BYTES, FileEntry, ListFilesError, Manifest, ManifestError};
pub use receiver::{ChunkRequest, ReceiveError, Receiver};
pub use unpack::{UnpackError, unpack, verify};
