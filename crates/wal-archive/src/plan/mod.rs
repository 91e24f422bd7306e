//! Chooses the history, the snapshot and the archive files for a restore. A restore, the listing of backups, retention and a
//! member's check of its own backups all ask [`Catalog::plan`], which reads nothing itself.
//!
//! INVARIANT: a plan reaches its target. Where the files leave the target open, or do not reach it, there is a [`Refusal`]
//! with the restores that are possible instead.

mod catalog;
mod history;
mod retention;
#[cfg(test)]
mod tests;
mod time;

use std::path::{Path, PathBuf};

use types::{HistoryId, Index, Revision};

pub use self::catalog::{Catalog, ListedLog, ListedSnapshot};
use self::history::History;
pub use self::history::{HistoryExtent, Reach};
pub use self::retention::expired_files;
use self::time::to_ns;
pub use self::time::{CLOCK_SKEW_MAX, Round, read_rounds};
use crate::file_names::{LogFile, SnapshotFile};

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest.
    End,
    /// That after this entry of the log.
    Index(Index),
    /// That right after this revision of v3.
    Revision(Revision),
    /// That at this time, in nanoseconds since 1970-01-01 UTC.
    Time(i64),
}

/// The files for a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The snapshot to begin with.
    pub snapshot: SnapshotFile,
    /// The history; `None` before 0.3.
    pub history: Option<HistoryId>,
    /// The id in the snapshot, which can be a provisional one of that history.
    pub snapshot_history: Option<HistoryId>,
    /// All copies of the entries after the snapshot, sorted by their first entries.
    pub logs: Vec<LogFile>,
    /// Where the replay ends. It is an index, except for a revision, and for files without a history's id, in which an index
    /// can have several entries.
    pub until: Target,
    /// Whether that is known to be the last entry of the history.
    pub is_end: bool,
    /// Whether a newer snapshot would have been used, if it were intact.
    pub skips_damaged_snapshot: bool,
    /// The history from which this one was forced, if that has entries which this one lacks.
    pub omitted_history: Option<HistoryId>,
}

/// Why there is no plan.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// The location has no snapshot at all.
    #[error("there is no snapshot in {0}: check the path, and that its volume is mounted")]
    NoSnapshot(PathBuf),
    /// No snapshot is from before the target.
    #[error("no snapshot in {0} is old enough: specify a snapshot or a later target")]
    NoBase(PathBuf),
    /// The history of the target has no snapshot that can be used.
    #[error("the history of the target has no intact snapshot in {0}")]
    NoIntactBase(PathBuf),
    /// The target can mean several histories.
    #[error("the backups are of several clusters or histories: specify one")]
    SeveralHistories,
    /// The named snapshot is of a history that the location does not have.
    #[error(
        "{0} has no files of the history that the snapshot is from: specify another snapshot, or leave it out"
    )]
    OtherHistory(PathBuf),
    /// Entries that the target needs, or may need, are missing.
    #[error("the archive has a gap: entries {} to {} are missing", .from.0, .until.0)]
    Gap {
        /// The first missing entry.
        from: Index,
        /// The last missing entry.
        until: Index,
    },
    /// The stamps of some entries contradict each other.
    #[error(
        "cannot tell whether the entries up to {} were written before the requested time: a member's clock was wrong, \
         or a member archived them late", .0.0
    )]
    DisputedTime(Index),
    /// The named snapshot is not known to be older than the target.
    #[error(
        "cannot tell whether {0} is older than the target: use an automatic snapshot from before it, or leave the snapshot \
         out to let this command choose one"
    )]
    MaybeLater(PathBuf),
    /// The target is after the last entry.
    #[error("the archive ends at log index {}", .0.0)]
    Ends(Index),
}

/// A restore that is possible instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The snapshot to name.
    pub snapshot: PathBuf,
    /// The target to give.
    pub target: Target,
    /// Its history; `None` before 0.3.
    pub history: Option<HistoryId>,
    /// Whether that history began with `--force-new-cluster`, as that of a drill does.
    pub is_forced: bool,
    /// When the last entry that can be reached from the snapshot was archived, or else when the snapshot was taken, if that is
    /// known.
    pub until_seconds: Option<u64>,
}

/// Why there is no plan, and what the operator can choose from.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{error}")]
pub struct Refusal {
    /// The cause.
    pub error: PlanError,
    /// The older ones first.
    pub choices: Vec<Choice>,
}

impl From<PlanError> for Refusal {
    fn from(error: PlanError) -> Self {
        Self { error, choices: Vec::new() }
    }
}

type ReadRounds<'a> = &'a mut dyn FnMut(Vec<LogFile>) -> Vec<Round>;

impl Catalog {
    /// The plan for a target. A `named` snapshot is the only one that is used, and decides the history. Only for a time,
    /// `read` is asked for the rounds in some files, as [`read_rounds`] returns them.
    pub fn plan(
        &self,
        target: Target,
        named: Option<&ListedSnapshot>,
        read: ReadRounds<'_>,
    ) -> Result<Plan, Refusal> {
        let histories = History::group(self.snapshots.iter().chain(named), &self.logs);
        let Some(named) = named else { return self.choose_history(&histories, target, read) };
        let ids = self
            .snapshots
            .iter()
            .map(ListedSnapshot::history_id)
            .chain(self.logs.iter().map(|log| log.history));
        if ids.clone().next().is_some() && ids.clone().all(|id| id != named.history_id()) {
            return Err(PlanError::OtherHistory(self.location.clone()).into());
        }
        let own =
            histories.into_iter().find(|history| history.snapshots.contains(&named)).unwrap_or_default();
        let planner = Planner { history: &own.with_only(named), location: &self.location };
        planner.plan(target, read).map_err(|refusal| match refusal.error {
            PlanError::NoBase(_) => PlanError::MaybeLater(named.file.path.clone()).into(),
            _ => refusal,
        })
    }

    /// Each snapshot that can be used, and how far the archive continues it.
    pub fn reaches(&self) -> Vec<(&ListedSnapshot, Reach)> {
        let mut reaches = Vec::new();
        for history in History::group(self.snapshots.iter(), &self.logs) {
            let usable = history.snapshots.iter().filter(|snapshot| snapshot.is_usable());
            reaches.extend(usable.map(|snapshot| (*snapshot, history.reach(snapshot))));
        }
        reaches
    }

    /// How far each history went.
    pub fn extents(&self) -> Vec<HistoryExtent> {
        History::group(self.snapshots.iter(), &self.logs).iter().map(History::extent).collect()
    }

    /// The files that end within an entry, beyond which their history has nothing.
    pub fn truncated_ends(&self) -> impl Iterator<Item = &LogFile> {
        let histories = History::group(self.snapshots.iter(), &self.logs);
        let is_end = move |(file, next): &&(LogFile, Index)| {
            histories.iter().any(|history| history.id == file.history_id() && history.last() < *next)
        };
        self.truncated.iter().filter(is_end).map(|(file, _)| file)
    }

    fn choose_history(
        &self,
        all: &[History<'_>],
        target: Target,
        read: ReadRounds<'_>,
    ) -> Result<Plan, Refusal> {
        let planner = |history| Planner { history, location: &self.location };
        // A history is older than those that were forced from it, even if retention has deleted its files of that time.
        let had_begun = |history: &&History<'_>| {
            let is_self_or_child =
                |other: &&History<'_>| std::ptr::eq(*other, *history) || other.was_forced_from(history);
            all.iter().filter(is_self_or_child).any(|other| may_contain(other, target))
        };
        let existing: Vec<_> = all.iter().filter(had_begun).collect();
        let is_current = |history: &&History<'_>| !existing.iter().any(|later| later.replaces(history));
        let (mut meant, without_snapshots): (Vec<_>, Vec<_>) =
            existing.iter().copied().filter(is_current).partition(|history| history.has_snapshots());
        meant.sort_by_key(|history| history.end_seconds());
        let Some(&newest) = meant.last() else { return Err(self.explain_missing_base(target).into()) };

        // These may have had the data at the time of the target, although they cannot be restored to it.
        let end = newest.end_seconds().saturating_add(CLOCK_SKEW_MAX.as_secs());
        let has_outlived = without_snapshots.iter().any(|other| other.end_seconds() > end);
        let may_have_begun = |other: &History<'_>| {
            matches!(target, Target::Time(time) if time > to_ns(end) && to_ns(other.begin_seconds()) > time)
                && other.has_snapshots()
                && other.has_lost_its_beginning()
        };
        if meant.len() == 1 && !has_outlived && !all.iter().any(may_have_begun) {
            let omitted = all.iter().find(|earlier| newest.omits_entries_of(earlier));
            let plan = planner(newest).plan(target, read)?;
            return Ok(Plan { omitted_history: omitted.and_then(|earlier| earlier.id), ..plan });
        }
        let mut choices = Vec::new();
        for planner in meant.into_iter().map(planner) {
            match planner.plan(target, read) {
                Ok(plan) => choices.extend(planner.choice(&plan, target)),
                Err(refusal) => choices.extend(refusal.choices),
            }
        }
        Err(Refusal { error: PlanError::SeveralHistories, choices })
    }

    /// Why no history has a snapshot for the target. The target is blamed only if a later one can help.
    fn explain_missing_base(&self, target: Target) -> PlanError {
        let location = self.location.clone();
        if self.snapshots.is_empty() {
            PlanError::NoSnapshot(location)
        } else if target == Target::End || !self.snapshots.iter().any(ListedSnapshot::is_usable) {
            PlanError::NoIntactBase(location)
        } else {
            PlanError::NoBase(location)
        }
    }
}

/// Whether a history had begun at the target, as far as its files show.
fn may_contain(history: &History<'_>, target: Target) -> bool {
    let mut snapshots = history.snapshots.iter();
    match target {
        Target::End => true,
        Target::Time(time) => to_ns(history.begin_seconds()) <= time,
        Target::Index(index) => snapshots.any(|snapshot| snapshot.file.index <= index),
        Target::Revision(revision) => {
            snapshots.any(|snapshot| snapshot.summary.is_some_and(|summary| summary.revision <= revision))
        }
    }
}

/// Plans within one history.
struct Planner<'a> {
    history: &'a History<'a>,
    location: &'a Path,
}

impl<'a> Planner<'a> {
    fn plan(&self, target: Target, read: ReadRounds<'_>) -> Result<Plan, Refusal> {
        if self.bases().next().is_none() {
            return Err(PlanError::NoIntactBase(self.location.to_owned()).into());
        }
        let last = self.history.last();
        match target {
            Target::Revision(revision) => self.plan_revision(revision),
            Target::End | Target::Time(_) if self.history.id.is_none() => self.plan_without_id(target),
            Target::End => self.plan_index(last),
            Target::Index(index) if index > last => Err(self.refuse(PlanError::Ends(last), &[last])),
            Target::Index(index) => self.plan_index(index),
            Target::Time(time) => self.plan_time(time, read),
        }
    }

    /// The snapshots that can be used, the oldest first.
    fn bases(&self) -> impl DoubleEndedIterator<Item = &'a ListedSnapshot> {
        self.history.snapshots.iter().copied().filter(|snapshot| snapshot.is_usable())
    }

    fn no_base(&self) -> Refusal {
        PlanError::NoBase(self.location.to_owned()).into()
    }

    fn plan_from(&self, base: &ListedSnapshot, until: Target) -> Plan {
        let is_needed = |log: &&ListedLog| !matches!(until, Target::Index(index) if log.file.first > index);
        let is_skipped = |other: &&ListedSnapshot| {
            let is_before = match until {
                Target::Index(index) => other.file.index <= index,
                Target::Revision(revision) => {
                    other.summary.is_some_and(|summary| summary.revision < revision)
                }
                Target::Time(time) => to_ns(other.file.seconds) <= time,
                Target::End => true,
            };
            !other.is_usable() && other.file > base.file && is_before
        };
        Plan {
            snapshot: base.file.clone(),
            history: self.history.id,
            snapshot_history: base.history_id(),
            logs: self.history.logs_after(base).filter(is_needed).map(|log| log.file.clone()).collect(),
            until,
            is_end: until == Target::Index(self.history.last()),
            skips_damaged_snapshot: self.history.snapshots.iter().any(is_skipped),
            omitted_history: None,
        }
    }

    fn base_for(&self, index: Index) -> Option<&'a ListedSnapshot> {
        self.bases().rfind(|base| base.file.index <= index && self.history.reach(base).last >= index)
    }

    fn plan_index(&self, index: Index) -> Result<Plan, Refusal> {
        if let Some(base) = self.base_for(index) {
            return Ok(self.plan_from(base, Target::Index(index)));
        }
        let reaches =
            self.bases().filter(|base| base.file.index <= index).map(|base| self.history.reach(base));
        Err(reaches
            .max_by_key(|reach| reach.last)
            .map_or_else(|| self.no_base(), |reach| self.refuse_gap(reach)))
    }

    fn plan_time(&self, time: i64, read: ReadRounds<'_>) -> Result<Plan, Refusal> {
        let cut = time::find_cut(self.history, time, read);
        if let Some(disputed) = cut.disputed {
            let ends: Vec<_> = cut.last.into_iter().chain([disputed]).collect();
            return Err(self.refuse(PlanError::DisputedTime(disputed), &ends));
        }
        let last = cut.last.ok_or_else(|| self.no_base())?;
        let plan = self.plan_index(last)?;
        // Without an archive, the snapshot before the time is all that the operator can mean.
        if cut.is_complete || plan.is_end || self.history.logs.is_empty() {
            return Ok(plan);
        }
        let next = self.history.logs.iter().map(|log| log.file.first).find(|first| first.0 > last.0 + 1);
        Err(self.refuse_gap(Reach {
            history: self.history.id,
            last,
            seconds: None,
            gap_end: next.map(|first| Index(first.0 - 1)),
        }))
    }

    fn plan_revision(&self, revision: Revision) -> Result<Plan, Refusal> {
        let order = |base: &ListedSnapshot| base.summary.map(|summary| summary.revision.cmp(&revision));
        let before = self.bases().rfind(|base| order(base).is_some_and(std::cmp::Ordering::is_lt));
        let at = self.bases().find(|base| order(base).is_some_and(std::cmp::Ordering::is_eq));
        // A snapshot at the revision may have later changes of v2 data, users and leases.
        let before = before.filter(|base| at.is_none_or(|at| self.history.reach(base).last >= at.file.index));
        // For a named snapshot that is too new, the replay has the better message.
        let only = self.bases().next().filter(|_| self.history.is_named);
        let base = before.or(at).or(only).ok_or_else(|| self.no_base())?;
        Ok(self.plan_from(base, Target::Revision(revision)))
    }

    /// The replay itself finds the end, and the forks, of files from before 0.3.
    fn plan_without_id(&self, target: Target) -> Result<Plan, Refusal> {
        let is_before = |base: &&ListedSnapshot| match target {
            Target::Time(time) => to_ns(base.file.seconds) <= time,
            _ => true,
        };
        let only = self.bases().next().filter(|_| self.history.is_named);
        let base = self.bases().rfind(is_before).or(only).ok_or_else(|| self.no_base())?;
        let reach = self.history.reach(base);
        match self.history.snapshots.iter().copied().rfind(is_before) {
            Some(damaged) if damaged.file.index > reach.last => Err(self.refuse_gap(reach)),
            _ => Ok(self.plan_from(base, target)),
        }
    }

    /// Offers the states on both sides of the gap.
    fn refuse_gap(&self, reach: Reach) -> Refusal {
        let next = self.bases().map(|base| base.file.index).find(|index| *index > reach.last);
        let until = reach.gap_end.or(next).unwrap_or(self.history.last());
        let ends: Vec<_> = [reach.last].into_iter().chain(next).collect();
        self.refuse(PlanError::Gap { from: Index(reach.last.0.saturating_add(1)), until }, &ends)
    }

    fn refuse(&self, error: PlanError, ends: &[Index]) -> Refusal {
        let choice = |index: &Index| {
            let target = Target::Index(*index);
            self.choice(&self.plan_from(self.base_for(*index)?, target), target)
        };
        Refusal { error, choices: ends.iter().filter_map(choice).collect() }
    }

    fn choice(&self, plan: &Plan, target: Target) -> Option<Choice> {
        let base = self.bases().find(|base| base.file == plan.snapshot)?;
        let until_seconds = self.history.reach(base).seconds.or(base.taken_seconds());
        Some(Choice {
            snapshot: base.file.path.clone(),
            target,
            history: plan.history,
            is_forced: self.history.is_forced(),
            until_seconds,
        })
    }
}
