//! Checks that this member's own snapshots and archive files can be restored up to now, and asks for a snapshot if not.
//!
//! It uses the plan of a restore, on what a listing shows, so it needs no secret key and no permission to read objects.
//!
//! INVARIANT: while the check fails, it asks for one snapshot only. More would push the older ones out.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use types::{Index, Revision, Term};
use wal_archive::{Catalog, ListedSnapshot, LogFile, SnapshotFile, SnapshotSummary, Target};

use crate::backup::error::BackupError;
use crate::backup::owner::BackupIdentity;
use crate::backup::schedule::SnapshotWriter;

/// The pause between two checks, for each started page of a listing. Stores charge for each page.
const INTERVAL_PER_PAGE: Duration = Duration::from_secs(10);
const PAGE_FILES: usize = 1000;
/// The pause is also this many times as long as the check, which reads the newer files of a plain directory.
const PAUSE_FACTOR: u32 = 100;
const INTERVAL_MAX: Duration = Duration::from_mins(10);

/// What is known about the last check.
#[derive(Default)]
pub(super) struct HealthCheck {
    /// `None` makes the next one due at once.
    pub(super) due_at: Option<Instant>,
    has_asked_for_snapshot: bool,
}

impl SnapshotWriter {
    /// This member's archive files, in the order of their entries.
    pub(super) fn own_logs(&self, owner: BackupIdentity) -> Result<Vec<LogFile>, BackupError> {
        let Some(archive) = &self.archive else { return Ok(Vec::new()) };
        let mut logs = LogFile::list(archive, Some(self.member))?;
        logs.retain(|file| owner.owns_file(file.member, file.history_id()));
        Ok(logs)
    }

    /// The catalog of the current history, without the archive files that come before the newest snapshot.
    pub(super) fn own_catalog(
        &self,
        owner: BackupIdentity,
        snapshots: &[SnapshotFile],
        logs: &[LogFile],
    ) -> Catalog {
        let mut catalog = Catalog::new(&self.backups.snapshot_dir);
        let summary = SnapshotSummary::new(self.cluster, Term(0), Revision(0), Some(owner.history));
        let own = snapshots.iter().filter(|file| file.history_id() == Some(owner.history.id));
        catalog.snapshots.extend(own.map(|file| ListedSnapshot::new(file.clone(), Some(summary))));
        let newest = catalog.snapshots.iter().map(|snapshot| snapshot.file.index).max();
        let Some((archive, newest)) = self.archive.as_ref().zip(newest) else { return catalog };
        let start = logs.iter().rposition(|file| file.first <= newest).unwrap_or(0);
        for (at, file) in logs.iter().enumerate() {
            if at >= start || file.named_end().is_some_and(|end| end.index > newest) {
                // Damage shows in the plan, unless its entries were archived again.
                let _damage = catalog.add_log(archive, file.clone());
            }
        }
        catalog
    }

    pub(super) fn check_health_if_due(&self, check: &mut HealthCheck) -> Result<(), BackupError> {
        let began = Instant::now();
        let archived = Index(self.signals.archived.load(Ordering::Acquire));
        if archived == Index(0) || check.due_at.is_some_and(|at| began < at) {
            return Ok(());
        }
        let owner = self.load_backup_identity()?;
        let (snapshots, logs) = (self.own_snapshots()?, self.own_logs(owner)?);
        let catalog = self.own_catalog(owner, &snapshots, &logs);
        let newest = catalog.snapshots.iter().map(|snapshot| snapshot.file.index).fold(archived, Index::max);
        match catalog.plan(Target::Index(newest), None, &mut |_| Vec::new()) {
            Ok(_) => {
                self.signals.restorable.store(newest.0, Ordering::Release);
                check.has_asked_for_snapshot = false;
            }
            Err(refusal) => {
                self.signals.restorable.store(0, Ordering::Release);
                if !std::mem::replace(&mut check.has_asked_for_snapshot, true) {
                    tracing::warn!(reason = %refusal, "the archive cannot be restored up to now; writing a new snapshot");
                    self.signals.base_wanted.store(true, Ordering::Release);
                }
            }
        }
        let pages = u32::try_from(1 + logs.len() / PAGE_FILES).unwrap_or(u32::MAX);
        let pause = INTERVAL_PER_PAGE.saturating_mul(pages).max(began.elapsed().saturating_mul(PAUSE_FACTOR));
        check.due_at = Some(began + pause.min(INTERVAL_MAX));
        Ok(())
    }
}
