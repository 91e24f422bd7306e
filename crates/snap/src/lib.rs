//! Transfers a snapshot as files from one directory to another.
//!
//! The sender creates a [`Manifest`] of a directory that no longer changes (a checkpoint of the database). The
//! [`Receiver`] gets the contents of the files in order, verifies each chunk with the manifest before writing it, and
//! continues after an interruption where it stopped. This crate knows neither the network nor the content of the files.
//!
//! INVARIANT: [`Receiver::finish`] succeeds only if the directory durably contains exactly the files in the manifest.

mod files;
mod id;
mod manifest;
mod receiver;

#[cfg(test)]
mod tests;

pub use files::{prune, read_chunk};
pub use id::{SnapshotHeader, SnapshotId};
pub use manifest::{CHUNK_BYTES, FileEntry, ListFilesError, Manifest, ManifestError};
pub use receiver::{ChunkRequest, ReceiveError, Receiver};
