//! Groups the files of a catalog by history, and says how far a snapshot can be continued, and which history has replaced
//! which.
//!
//! INVARIANT: of two histories, one is preferred only if it was made from the other, after the other's last sign of life.
//! The newer one may be that of a drill, or of a member that lost its data.

use std::collections::BTreeMap;

use types::{ClusterHistory, ClusterId, HistoryId, Index, Term};

use super::catalog::{ListedLog, ListedSnapshot};

/// How many entries a history may have when its first snapshot is taken: those of an election and of its members' names.
const SETUP_ENTRIES_MAX: u64 = 32;

/// The files of a history, with those that its members wrote under provisional ids until it got its own.
#[derive(Clone, Debug, Default)]
pub(super) struct History<'a> {
    /// `None` before 0.3.
    pub(super) id: Option<HistoryId>,
    /// These two are known only from a snapshot.
    cluster: Option<ClusterId>,
    about: Option<ClusterHistory>,
    /// Sorted by their last entries.
    pub(super) snapshots: Vec<&'a ListedSnapshot>,
    /// Sorted by their first entries.
    pub(super) logs: Vec<&'a ListedLog>,
    /// Whether the operator has named its only snapshot.
    pub(super) is_named: bool,
}

/// How far the archive continues a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// The history, also if the snapshot has only a provisional id of it.
    pub history: Option<HistoryId>,
    /// The last entry.
    pub last: Index,
    /// When it was archived, unless it is the snapshot's own.
    pub seconds: Option<u64>,
    /// The last of the missing entries that follow, if the archive has had later ones.
    pub gap_end: Option<Index>,
}

/// How far a history went.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryExtent {
    /// Its oldest snapshot, and the last entry in that.
    pub first_snapshot: Option<(Index, crate::SnapshotSummary)>,
    /// Its last entry.
    pub last: Index,
    /// The term of that entry.
    pub term: Term,
    /// The revision of its newest snapshot, and one more for each later entry.
    pub revision: types::Revision,
    /// The members that have written its files.
    pub members: std::collections::BTreeSet<types::MemberId>,
}

impl<'a> History<'a> {
    pub(super) fn extent(&self) -> HistoryExtent {
        let mut known =
            self.snapshots.iter().filter_map(|snapshot| Some((snapshot.file.index, snapshot.summary?)));
        let (newest, last) = (known.clone().next_back(), self.last());
        let members = self.snapshots.iter().map(|snapshot| snapshot.file.member);
        HistoryExtent {
            first_snapshot: known.next(),
            last,
            term: self.furthest().0.unwrap_or_default().0,
            revision: types::Revision(
                newest.map_or(0, |(index, summary)| summary.revision.0.saturating_add(last.0 - index.0)),
            ),
            members: members.chain(self.logs.iter().map(|log| log.file.member)).collect(),
        }
    }

    pub(super) fn group(
        snapshots: impl Iterator<Item = &'a ListedSnapshot>,
        logs: &'a [ListedLog],
    ) -> Vec<Self> {
        // Only files without an id are told apart by their cluster.
        let key = |id: Option<HistoryId>, cluster: Option<ClusterId>| (id, cluster.filter(|_| id.is_none()));
        let mut found: BTreeMap<_, Self> = BTreeMap::new();
        for snapshot in snapshots {
            let (id, cluster) = (snapshot.history_id(), snapshot.summary.map(|summary| summary.cluster));
            let history = found.entry(key(id, cluster)).or_default();
            (history.id, history.cluster) = (id, history.cluster.or(cluster));
            history.about = history.about.or(snapshot.summary.and_then(|summary| summary.history));
            history.snapshots.push(snapshot);
        }
        for log in logs {
            let history = found.entry(key(log.history, log.cluster)).or_default();
            history.id = log.history;
            history.logs.push(log);
        }
        let mut histories: Vec<Self> = found.into_values().collect();
        let names: Vec<_> = histories.iter().map(|history| history.later_name(&histories)).collect();
        for (at, name) in names.iter().enumerate() {
            if let Some(name) = name.filter(|name| names[*name].is_none()) {
                let early = std::mem::take(&mut histories[at]);
                histories[name].snapshots.extend(early.snapshots);
                histories[name].logs.extend(early.logs);
            }
        }
        histories.retain(|history| !history.snapshots.is_empty() || !history.logs.is_empty());
        for history in &mut histories {
            let is_legacy = history.id.is_none();
            // After a version before 0.3 was started with --force-new-cluster, indexes are used again, with higher terms.
            history.snapshots.sort_by_key(|snapshot| (is_legacy.then(|| snapshot.term()), &snapshot.file));
            history.logs.sort_by_key(|log| &log.file);
        }
        histories
    }

    pub(super) fn with_only(self, named: &'a ListedSnapshot) -> Self {
        Self { snapshots: vec![named], is_named: true, ..self }
    }

    /// If this id is provisional, the place of the history whose id its last entry gave.
    fn later_name(&self, all: &[Self]) -> Option<usize> {
        if self.id.is_none() || self.shared().is_some() {
            return None;
        }
        let (last, end) = (self.last(), self.end_seconds());
        let follows = |later: &Self| match later.about {
            Some(about) => {
                let is_same_cluster = self.cluster.is_none_or(|cluster| later.cluster == Some(cluster));
                is_same_cluster && !about.is_provisional() && about.parent.is_none() && about.since == last
            }
            None => later.logs.iter().min_by_key(|log| log.file.first).is_some_and(|next| {
                let is_same_member = self.logs.iter().any(|log| log.file.member == next.file.member);
                later.id.is_some() && next.file.first.0.checked_sub(1) == Some(last.0) && is_same_member
            }),
        };
        let found = all.iter().enumerate().filter(|(_, later)| follows(later));
        found.min_by_key(|(_, later)| later.begin_seconds().abs_diff(end)).map(|(at, _)| at)
    }

    /// Its record, if the whole cluster knew it by this id.
    fn shared(&self) -> Option<ClusterHistory> {
        self.about.filter(|about| !about.is_provisional())
    }

    /// The last entry that it is known to have had.
    pub(super) fn last(&self) -> Index {
        let snapshots = self.snapshots.iter().map(|snapshot| snapshot.file.index);
        snapshots.chain(self.logs.iter().map(|log| log.last)).max().unwrap_or(Index(0))
    }

    pub(super) fn begin_seconds(&self) -> u64 {
        let snapshots = self.snapshots.iter().filter_map(|snapshot| snapshot.taken_seconds());
        snapshots.chain(self.logs.iter().filter_map(|log| log.begin_seconds)).min().unwrap_or(u64::MAX)
    }

    pub(super) fn end_seconds(&self) -> u64 {
        let snapshots = self.snapshots.iter().filter_map(|snapshot| snapshot.taken_seconds());
        snapshots.chain(self.logs.iter().filter_map(|log| Some(log.intact?.seconds))).max().unwrap_or(0)
    }

    /// Whether it can be older than its files, because the first ones were deleted.
    pub(super) fn has_lost_its_beginning(&self) -> bool {
        let snapshots = self.snapshots.iter().map(|snapshot| snapshot.file.index);
        let first = snapshots.chain(self.logs.iter().map(|log| log.file.first)).min().unwrap_or(Index(0));
        first.0 > self.about.map_or(0, |about| about.since.0).saturating_add(SETUP_ENTRIES_MAX)
    }

    /// Whether it has had a snapshot, and so can have been a cluster's backup.
    pub(super) fn has_snapshots(&self) -> bool {
        !self.snapshots.is_empty() && (self.id.is_some() || self.cluster.is_some())
    }

    /// Whether this is what the cluster of `earlier` became: it was forced, or gave its history an id.
    pub(super) fn replaces(&self, earlier: &Self) -> bool {
        // The id suffices. The cluster of `earlier` is not known if all its snapshots have provisional ids.
        if self.was_forced_from(earlier) {
            return earlier.end_seconds() <= self.begin_seconds();
        }
        if self.cluster.is_none() || self.cluster != earlier.cluster {
            return false;
        }
        match (self.shared(), earlier.shared()) {
            (Some(about), None) => {
                let newest = earlier.snapshots.last().map_or(Index(0), |snapshot| snapshot.file.index);
                // Only a forced start can leave entries behind.
                let last = if about.parent.is_some() { newest } else { earlier.last() };
                let end = if about.parent.is_some() { self.begin_seconds() } else { self.end_seconds() };
                last <= about.since
                    && earlier.end_seconds() <= end.saturating_add(super::CLOCK_SKEW_MAX.as_secs())
            }
            // Until a cluster has an id, each member has a provisional one or none. Take the member that got furthest.
            (None, None) => self.furthest() > earlier.furthest(),
            (_, Some(_)) => false,
        }
    }

    pub(super) fn is_forced(&self) -> bool {
        self.about.is_some_and(|about| about.parent.is_some())
    }

    pub(super) fn was_forced_from(&self, earlier: &Self) -> bool {
        self.shared().is_some_and(|about| about.parent.is_some() && about.parent == earlier.id)
    }

    /// Whether it was forced from `earlier`, and has left out entries of that.
    pub(super) fn omits_entries_of(&self, earlier: &Self) -> bool {
        self.was_forced_from(earlier) && self.about.is_some_and(|about| earlier.last() > about.since)
    }

    fn furthest(&self) -> (Option<(Term, Index)>, Option<HistoryId>) {
        let snapshots = self.snapshots.iter().map(|snapshot| (snapshot.term(), snapshot.file.index));
        let logs = self.logs.iter().filter_map(|log| log.intact).map(|end| (end.term, end.index));
        (snapshots.chain(logs).max(), self.id)
    }

    /// The files that can have entries after a snapshot.
    pub(super) fn logs_after(&self, base: &ListedSnapshot) -> impl Iterator<Item = &'a ListedLog> {
        let (id, index, term) = (base.history_id(), base.file.index, base.term());
        self.logs.iter().copied().filter(move |log| {
            (log.history == id || log.history == self.id)
                && log.last > index
                && log.intact.is_none_or(|end| end.term >= term)
        })
    }

    pub(super) fn reach(&self, base: &ListedSnapshot) -> Reach {
        let (mut reach, mut claimed) =
            (Reach { history: self.id, last: base.file.index, seconds: None, gap_end: None }, Index(0));
        for log in self.logs_after(base) {
            if log.file.first.0 > reach.last.0.saturating_add(1) {
                return Reach { gap_end: Some(Index(log.file.first.0 - 1)), ..reach };
            }
            claimed = claimed.max(log.last);
            if let Some(end) = log.intact.filter(|end| end.index > reach.last) {
                (reach.last, reach.seconds) = (end.index, Some(end.seconds));
            }
        }
        Reach { gap_end: (claimed > reach.last).then_some(claimed), ..reach }
    }
}
