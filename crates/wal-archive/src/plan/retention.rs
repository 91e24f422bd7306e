//! Which of a member's own backups are no longer needed.

use std::path::PathBuf;

use super::Plan;
use crate::file_names::{LogFile, SnapshotFile};

/// The snapshots and the archive files to delete, so that `keep` snapshots remain, each with the entries after it.
/// `snapshots` are in the order in which they were written, and `logs` in that of their entries. The snapshot that the `plan`
/// for the newest state needs is kept too.
pub fn expired_files(
    snapshots: &[SnapshotFile],
    logs: &[LogFile],
    keep: usize,
    plan: Option<&Plan>,
) -> (Vec<PathBuf>, Vec<PathBuf>) {
    let (old, kept) = snapshots.split_at(snapshots.len().saturating_sub(keep.max(1)));
    let is_needed = |file: &&SnapshotFile| {
        plan.is_some_and(|plan| plan.snapshot == **file) && kept.iter().all(|other| other.index != file.index)
    };
    let (needed, old): (Vec<_>, Vec<_>) = old.iter().partition(is_needed);
    let Some(oldest) = kept.iter().chain(needed).map(|file| file.index).min() else {
        return Default::default();
    };
    // A repeated upload can begin where an earlier one does, and end before it.
    let is_old = |(file, next): &(&LogFile, &LogFile)| {
        next.first.0 <= oldest.0 + 1 && file.named_end().is_none_or(|end| end.index <= oldest)
    };
    let old_logs = logs.iter().zip(logs.iter().skip(1)).filter(is_old);
    (
        old.into_iter().map(|file| file.path.clone()).collect(),
        old_logs.map(|(file, _)| file.path.clone()).collect(),
    )
}
