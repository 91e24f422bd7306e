//! Defragments the database of a stopped member, to return free space to the file system.
//!
//! INVARIANT: the data directory is locked meanwhile, and the content of the database does not change.

use std::path::Path;

use store::Family;

use crate::create::open_store;
use crate::{Progress, RestoreError};

/// The result of a defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefragReport {
    /// The size before, in bytes.
    pub before_bytes: u64,
    /// The size after, in bytes.
    pub after_bytes: u64,
    /// Whether it was canceled before it was complete.
    pub is_stopped: bool,
}

/// Defragments the live database in the data directory `path`.
pub fn defragment(path: &Path, progress: &Progress) -> Result<DefragReport, RestoreError> {
    // `folder::open` would create a missing directory, so check first.
    drop(folder::open_read_only(path)?);
    let folder = folder::open(path)?;
    let store = open_store(&folder.generations().current()?.path)?;
    let before_bytes = store.size_bytes();
    for family in Family::ALL {
        for step in store.compaction_steps(family) {
            if !progress.is_stopped() {
                store.compact(family, &step);
            }
        }
    }
    Ok(DefragReport { before_bytes, after_bytes: store.size_bytes(), is_stopped: progress.is_stopped() })
}
