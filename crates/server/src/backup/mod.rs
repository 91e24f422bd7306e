//! Snapshots for operators, and the archive.

pub(crate) mod archiver;
pub(crate) mod owner;
pub(crate) mod schedule;
pub(crate) mod snapshot;
