//! The archive: all applied log entries with their times, stored next to the snapshots. It allows restores to a moment
//! between two snapshots.
//!
//! This crate does not interpret the entries, and never reads a clock. docs/FORMATS.md describes the file format.
//!
//! [`Catalog::plan`] chooses the files for a restore.
//!
//! INVARIANT: entries are durable when [`Writer::append`] or [`Segment::store`] returns.
//! INVARIANT: [`EntryCursor`] returns every entry after a given index once, in order and without gaps, or fails.

mod cursor;
mod file_names;
mod format;
mod plan;
mod read_ahead;
mod reader;
mod writer;

#[cfg(test)]
mod tests;

pub use cursor::{CursorError, EntryCursor};
pub use file_names::{LogEnd, LogFile, SnapshotFile, SnapshotSummary};
pub use format::{Chunk, Entry, FileHeader};
pub use plan::{
    CLOCK_SKEW_MAX, Catalog, Choice, HistoryExtent, ListedLog, ListedSnapshot, Plan, PlanError, Reach,
    Refusal, Round, Target, expired_files, read_rounds,
};
pub use reader::{ReadError, Reader, last_entry};
pub use writer::{Segment, Writer};
