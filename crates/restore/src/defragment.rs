//! Defragments the database of a stopped or restored member, to return free space to the file system.
//!
//! INVARIANT: the data directory is locked meanwhile, and the content of the database does not change.

use std::path::Path;

use apply::StateMachine;
use backend::{Family, Store};

use crate::create::open_store;
use crate::{Progress, RestoreError, SourceError};

/// How many changes are swept between two checks for a cancellation.
const SWEEP_CHANGES_MAX: usize = 10_000;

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
    // `datadir::open` would create a missing directory, so check first.
    drop(datadir::open_read_only(path)?);
    let folder = datadir::open(path, None)?;
    let store = open_store(&folder.generations().current()?.path)?;
    let before_bytes = store.size_bytes();
    rewrite_files(&store, progress);
    Ok(DefragReport { before_bytes, after_bytes: store.size_bytes(), is_stopped: progress.is_stopped() })
}

/// Frees the space of compacted history, as a running member does in the background. After a replay, the database has every
/// version since its snapshot, which can be many times the quota. The member would start with the alarm NOSPACE.
pub(crate) fn remove_compacted_history(
    machine: &StateMachine,
    path: &Path,
    progress: &Progress,
) -> Result<(), RestoreError> {
    let failed = |error| RestoreError::Disk { path: path.to_owned(), source: std::io::Error::other(error) };
    let mut removed = 0;
    while !progress.is_stopped() {
        let step = machine.mvcc().physical_compaction_step(SWEEP_CHANGES_MAX, usize::MAX).map_err(failed)?;
        removed += step.removed;
        if step.done {
            break;
        }
    }
    if removed > 0 {
        machine.store().flush()?;
        rewrite_files(machine.store(), progress);
    }
    if progress.is_stopped() { Err(SourceError::Stopped.into()) } else { Ok(()) }
}

fn rewrite_files(store: &Store, progress: &Progress) {
    for family in Family::ALL {
        for step in store.compaction_steps(family) {
            if !progress.is_stopped() {
                store.compact(family, &step);
            }
        }
    }
}
