//! The snapshots and the archive of one restore: finds the files, goes back to an older snapshot if one is damaged, and turns a
//! refusal into commands that can be run instead.

use std::cell::Cell;
use std::io::Read;
use std::path::{Path, PathBuf};

use backup_store::Access;
use stdx::shell_quote;
use wal_archive::{Plan, PlanError, SnapshotFile, Target};

use crate::locate::warn_about_unused_archive;
use crate::{
    Backups, LocateError, Origin, Progress, RecoveryError, RestorePlan, RestoreReport, SnapshotSource,
    SourceError, format_time, format_time_ns, restore,
};

/// A snapshot is read for its checksum, for its keys, and for its values.
const PASSES: u64 = 3;

/// A restore that has found its files.
pub struct BackupSource {
    /// The snapshot to begin with, unless the plan chooses it.
    named: Option<PathBuf>,
    /// Its content, if the caller has already begun to read it.
    stream: Option<Box<dyn Read + Send>>,
    pub(crate) backups: Option<Backups>,
    target: Target,
    pub(crate) access: Access,
    /// The snapshot that was tried last.
    snapshot: PathBuf,
    pub(crate) warn: fn(&str),
}

impl BackupSource {
    /// `name` is a snapshot, or a place that has snapshots. `warn` prints a line for the operator.
    pub fn find(
        name: Option<PathBuf>,
        archive: Option<&Path>,
        target: Target,
        access: Access,
        warn: fn(&str),
    ) -> Result<Self, LocateError> {
        let archive = archive.map(|path| Backups::list_path(path, &access)).transpose()?;
        let prefix = match &name {
            Some(name) if name.is_dir() => Some(Backups::list_path(name, &access)?)
                .filter(|place| archive.is_some() || place.has_snapshots()),
            Some(name) => Backups::list_if_prefix(name, &access)?,
            None => None,
        };
        let is_manual =
            |place: &Backups| !place.has_snapshots() && target == Target::End && place.location.is_bucket();
        let (named, backups) = match (name, prefix, archive) {
            (_, Some(place), Some(mut backups)) if backups.has_snapshots() || !is_manual(&place) => {
                backups.add_snapshots_of(place);
                (None, Some(backups))
            }
            (_, Some(place), _) | (None, None, Some(place)) => {
                if is_manual(&place) {
                    (Some(place.newest_manual_snapshot()?), None)
                } else {
                    (None, Some(place))
                }
            }
            (Some(_), None, None) if target != Target::End => return Err(LocateError::NoArchive),
            (Some(name), None, None) => {
                warn_about_unused_archive(&name, &access, warn);
                (Some(name), None)
            }
            (Some(name), None, Some(backups)) => (Some(name), Some(backups)),
            (None, None, None) => return Err(LocateError::NoSource),
        };
        Ok(Self { named, stream: None, backups, target, access, snapshot: PathBuf::new(), warn })
    }

    /// Takes the named snapshot from `stream` instead of opening it.
    #[must_use]
    pub fn with_stream(self, stream: Option<Box<dyn Read + Send>>) -> Self {
        Self { stream, ..self }
    }

    /// The snapshot that the restore has used.
    pub fn snapshot(&self) -> &Path {
        &self.snapshot
    }

    /// Creates the data directory. `announce` is called with each snapshot that has been opened.
    pub fn restore(
        &mut self,
        member: &RestorePlan,
        progress: &Progress,
        announce: impl Fn(&Path),
    ) -> Result<RestoreReport, RecoveryError> {
        if self
            .named
            .as_deref()
            .or(self.backups.as_ref().map(Backups::path))
            .is_some_and(backup_store::is_url)
        {
            member.check_targets()?;
        }
        // Unlike /tmp, the disk of the data directory is known to be large and writable.
        let temp_dir = member.data_dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
        self.try_snapshots(temp_dir, progress, |source, archive| {
            announce(&source.path);
            match archive {
                Some((backups, plan)) => backups.restore(source, plan, member),
                None => Ok(restore(source, member)?),
            }
        })
    }

    /// Calls `import` with the best snapshot and its archive, and again with other files if one of them is damaged.
    pub(crate) fn try_snapshots<T>(
        &mut self,
        temp_dir: &Path,
        progress: &Progress,
        import: impl Fn(&mut SnapshotSource, Option<(&mut Backups, &Plan)>) -> Result<T, RecoveryError>,
    ) -> Result<T, RecoveryError> {
        let stream = Cell::new(self.stream.take());
        let open = |path: &Path| {
            let source = match stream.take() {
                Some(stream) => backup_store::read_stream(&self.access, stream)
                    .map_err(|source| SourceError::Io { path: path.to_owned(), source })
                    .and_then(|content| {
                        SnapshotSource::copy_stream(path, content, temp_dir, progress.clone())
                    }),
                None => SnapshotSource::fetch(path, &self.access, temp_dir, progress.clone()),
            }?;
            progress.expect_bytes(PASSES * source.size_bytes());
            Ok::<_, RecoveryError>(source)
        };
        self.snapshot = self.named.clone().unwrap_or_default();
        let Some(backups) = &mut self.backups else {
            return import(&mut open(&self.snapshot)?, None);
        };
        let mut attempt = |backups: &mut Backups| {
            let mut named = self.named.as_deref().map(open).transpose()?;
            let plan = backups.plan(self.target, named.as_mut())?;
            self.snapshot.clone_from(&plan.snapshot.path);
            let restored = named
                .map_or_else(|| open(&plan.snapshot.path), Ok)
                .and_then(|mut source| import(&mut source, Some((backups, &plan))));
            Ok::<_, RecoveryError>((restored, plan))
        };
        let done = loop {
            match attempt(backups) {
                Ok((Err(error), plan))
                    if self.named.is_none() && backups.exclude_damaged_file(&plan, &error) => {}
                Ok((restored, plan)) => break restored.map(|restored| (restored, plan)),
                Err(error) => break Err(error),
            }
        };
        backups.warn_about_problems(self.warn);
        let (restored, plan) = done?;
        warn_about_plan(&plan, self.warn);
        Ok(restored)
    }

    /// Lines with a command of `program` for each restore that is possible instead. `flags` are those that stay the same.
    pub fn alternatives(&self, error: &RecoveryError, program: &str, flags: &[String]) -> Vec<String> {
        let mut lines = Vec::new();
        let Some(backups) = &self.backups else { return lines };
        let command = |snapshot: &Path, target: Target| {
            let archive = format!("--archive-dir={}", backups.path().display());
            let words = [snapshot.display().to_string(), archive].into_iter().chain(target_flag(target));
            let words: Vec<_> = words.chain(flags.iter().cloned()).map(shell_quote).collect();
            format!("  {program} {}", words.join(" "))
        };
        let missing = match error {
            RecoveryError::Refused(refusal) => {
                for choice in &refusal.choices {
                    let history = choice.history.map_or("without an id".to_owned(), |id| id.to_string());
                    let history = history + if choice.is_forced { " (forced or recovered)" } else { "" };
                    let until = choice
                        .until_seconds
                        .map(|until| format!(", which is archived until {}", format_time(until)));
                    lines.push(match choice.target {
                        Target::Index(index) => {
                            format!("to restore history {history} up to log index {index}:")
                        }
                        _ => format!("to restore history {history}{}:", until.unwrap_or_default()),
                    });
                    lines.push(command(&choice.snapshot, choice.target));
                }
                match refusal.error {
                    PlanError::Gap { from, .. } => Some(from),
                    _ => None,
                }
            }
            RecoveryError::Replay { reached, .. } => {
                lines.push("to restore everything up to the last entry that can be replayed:".to_owned());
                lines.push(command(&self.snapshot, Target::Index(*reached)));
                None
            }
            _ => None,
        };
        if !lines.is_empty() {
            lines.push(
                "with --dry-run, a command prints the revision and the time that it reaches".to_owned(),
            );
        }
        lines.extend(missing.map(|from| {
            format!("the missing file is log-MEMBER-{:016x}-*, or one that begins before it", from.0)
        }));
        lines
    }
}

impl RestoreReport {
    /// For a restore from a snapshot: a line about the data that such a file cannot have.
    pub fn snapshot_warning(&self) -> Option<&'static str> {
        matches!(self.origin, Origin::Etcd(_)).then_some(
            "warning: etcd has written this snapshot, so it has no v2 keys, users or roles, and v2's authentication will be off. \
             Only a data directory of etcd has them",
        )
    }

    /// Says which revision and time were reached from the snapshot `source`.
    pub fn summary(&self, source: &Path) -> String {
        let replayed = match self.origin {
            Origin::Replayed(_, replayed) => Some(replayed),
            _ => None,
        };
        let taken = || SnapshotFile::parse(source).map(|file| format_time(file.seconds));
        let time = replayed.and_then(|replayed| format_time_ns(replayed.wall_ns?)).or_else(taken);
        format!(
            "reached revision {} at {} (log index {}{}) from {}",
            self.revision,
            time.as_deref().unwrap_or("an unknown time"),
            self.origin.position().index,
            if replayed.is_some_and(|replayed| replayed.is_end) { ", the end of the archive" } else { "" },
            source.display()
        )
    }
}

fn warn_about_plan(plan: &Plan, warn: fn(&str)) {
    if plan.skips_damaged_snapshot {
        warn(&format!(
            "warning: a newer snapshot cannot be used, so the restore began with {}, and has reached the same target",
            plan.snapshot.path.display()
        ));
    }
    if let Some((history, omitted)) = plan.history.zip(plan.omitted_history) {
        warn(&format!(
            "warning: history {history} was forced or recovered, and lacks the last entries of history {omitted}; \
             name a snapshot of that one to restore it instead"
        ));
    }
}

fn target_flag(target: Target) -> Option<String> {
    match target {
        Target::Index(index) => Some(format!("--to-index={index}")),
        Target::Revision(revision) => Some(format!("--to-revision={revision}")),
        Target::Time(time) => Some(format!("--to-time={}", format_time_ns(time)?)),
        Target::End => None,
    }
}
