//! Reads bbolt database files, as used by etcd, and writes new ones in one go.
//!
//! A file consists of pages. Two meta pages describe the file, one page lists free pages, and the others form trees of
//! rows: one tree per bucket, and one whose rows are the buckets. docs/FORMATS.md specifies the parts that are used
//! here. Files are never changed in place, and this crate does not interpret the rows.
//!
//! INVARIANT: for arbitrary input, iterating over rows reads and holds in memory at most as many bytes as the file has,
//! and either fails or returns rows in ascending order. Pages larger than [`PAGE_BYTES_MAX`] and trees with more than
//! [`DEPTH_MAX`] levels are rejected.
//! INVARIANT: writing needs memory for one page per level, regardless of the amount of data.

mod fnv;
mod format;
mod reader;
mod rows;
mod writer;

#[cfg(test)]
mod tests;

pub use format::{DEPTH_MAX, PAGE_BYTES_MAX};
pub use reader::{BoltError, ReadAt, Reader};
pub use rows::{Row, Rows};
pub use writer::{FileLayout, WriteError, Writer};
