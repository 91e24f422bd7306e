//! The archive: all applied log entries with their times, stored next to the snapshots. It allows restores to a moment
//! between two snapshots.
//!
//! This crate does not interpret the entries, and never reads a clock. docs/FORMATS.md describes the file format.
//!
//! INVARIANT: entries are durable when [`Writer::append`] returns.
//! INVARIANT: [`Walk`] returns every entry after a given index once, in order and without gaps, or fails.

mod format;
mod names;
mod reader;
mod walk;
mod writer;

#[cfg(test)]
mod tests;

pub use format::{Chunk, Entry, Head};
pub use names::{LogFile, SnapshotFile, log_files, snapshot_files, sync_folder};
pub use reader::{ReadError, Reader, last_entry};
pub use walk::{Walk, WalkError};
pub use writer::Writer;
