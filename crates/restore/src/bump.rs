//! Where a restored cluster begins, and whether that is above every history that is known to have served clients.
//!
//! INVARIANT: the archive and the old data can only refuse a restore. Each host restores by itself, so the result must not
//! depend on them.

use apply::{PendingHistory, Position, StateMachine};
use stdx::{Clock as _, SystemClock};
use types::{
    ClockError, FORCED_TERMS, Index, REVISION_BUMP_DEFAULT, REVISION_CLOCK_LEVEL, Revision, RevisionClock,
    Term,
};
use wal_archive::HistoryExtent;

use crate::{RecoveryError, RestoreError, RestorePlan};

/// The largest `--bump-revision`. Clients that read JSON numbers as doubles would round revisions after a few larger jumps.
pub const REVISION_BUMP_MAX: u64 = 1_000_000_000_000_000;
/// The usage error of every command that has `--no-clock`.
pub const NO_CLOCK_NEEDS_BUMP: &str =
    "--no-clock needs --bump-revision with a number above that of the lost writes, such as 100000000";
/// Where the log of a restored cluster begins, so that members whose snapshots end at different entries agree. It is beyond
/// the index of a member that was bootstrapped empty, which therefore gets a snapshot.
pub(crate) const RESTORED_INDEX: Index = Index(raft_node::BOOTSTRAP_INDEX + 1);
/// The revisions in an entry soon after a restore are assumed to be no more than this.
const ENTRY_REVISIONS_MAX: u64 = 1024;
/// A term of this size was taken from the clock.
pub(crate) const CLOCK_TERM_MIN: u64 = 1_000_000_000_000;
/// A jump that is suggested for `--no-clock` is a multiple of this, so that it fits 32 bits.
const SMALL_BUMP_STEP: u64 = 1_000_000;

/// What becomes of the backup's revisions and leases. The default is safe for every client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BumpOptions {
    /// `--bump-revision`: how far the v3 revision and the v2 index jump at least. With 0, they stay, and so does the history.
    pub revisions: Option<u64>,
    /// `--no-clock`: whether they jump by exactly that number.
    pub no_clock: bool,
    /// `--keep-leases`: whether the backup's leases can be renewed.
    pub keeps_leases: bool,
    /// `--max-level`, if it is set.
    pub max_level: Option<u32>,
}

impl BumpOptions {
    /// For a copy that is only read: it keeps everything, and needs no clock.
    pub const UNCHANGED: Self =
        Self { revisions: Some(0), no_clock: true, keeps_leases: true, max_level: Some(types::FIRST_LEVEL) };

    /// Whether the revision jumps.
    pub fn jumps(self) -> bool {
        self.revisions != Some(0)
    }

    /// Tells the operator what clients will see, and which flags change that.
    pub fn describe(self) -> Vec<String> {
        let revisions = match self.offline_bump() {
            _ if !self.jumps() => {
                "The revision and the history are those of the backup. Restart the clients that have seen later writes.".to_owned()
            }
            Some(bump) if self.no_clock => format!(
                "The revision and the index of v2 have jumped by exactly {bump}. Restart the clients if more writes than that \
                 are lost. A repeated restore needs a larger --bump-revision, and uses the same Raft terms again, so restart \
                 Patroni after it."
            ),
            Some(bump) => format!(
                "The level is held, so the revision and the index of v2 have jumped by {bump}, without the clock. If the \
                 cluster was restored or recovered since this backup, restart its clients."
            ),
            None => "When the cluster starts, the revision and the index of v2 jump ahead of all that clients have seen."
                .to_owned(),
        };
        let mut lines = vec![revisions];
        if self.jumps() {
            lines.push("Earlier revisions count as compacted. If you use Flannel, restart flanneld on every host when the cluster serves.".to_owned());
        }
        if !self.keeps_leases {
            lines.push(
                "The backup's leases cannot be renewed. Each ends after its TTL, which deletes its keys."
                    .to_owned(),
            );
        }
        if self.jumps() {
            lines.push(
                "A client finds out at its next keep-alive that its lock is lost. So start the members only when the longest TTL of a \
                 lock has passed since the old cluster stopped."
                    .to_owned(),
            );
        }
        if self.jumps() || !self.keeps_leases {
            lines.push(
                "If no client has seen a later write, as in a planned move, --bump-revision=0 --keep-leases keeps revisions, \
                 history and leases."
                    .to_owned(),
            );
        }
        lines
    }

    pub(crate) fn is_held(self) -> bool {
        self.max_level.is_some_and(|level| level < REVISION_CLOCK_LEVEL)
    }

    /// Whether the new cluster takes its revision, its v2 index and its term from the clock.
    pub(crate) fn uses_clock(self) -> bool {
        self.jumps() && !self.no_clock && !self.is_held()
    }

    /// How far the restore itself raises the revision. `None` if it leaves that to the new cluster.
    pub(crate) fn offline_bump(self) -> Option<u64> {
        (!self.uses_clock()).then(|| self.revisions.unwrap_or(REVISION_BUMP_DEFAULT))
    }

    /// How far the restore itself raises the auth revision. A larger jump also ends the tokens of a restore with a smaller one.
    pub(crate) fn auth_bump(self) -> u64 {
        self.offline_bump().map_or(0, |bump| bump.saturating_add(REVISION_BUMP_DEFAULT))
    }

    /// The position of the restored data. Its term makes a member that was bootstrapped empty lose elections. Without the clock,
    /// it also has to be beyond those that clients have seen, which Patroni requires.
    pub(crate) fn position(self, backup: Term) -> Position {
        let term = self.offline_bump().map_or(FORCED_TERMS, |bump| {
            let millions = (backup.0 / FORCED_TERMS).saturating_add((bump / REVISION_BUMP_DEFAULT).max(1));
            millions.saturating_mul(FORCED_TERMS).max(if bump >= CLOCK_TERM_MIN { bump } else { 0 })
        });
        Position { index: RESTORED_INDEX, term: Term(term) }
    }

    /// What the restore leaves to the new cluster, for a backup in `term` that was written at `taken_ns`.
    pub(crate) fn pending(
        self,
        term: Term,
        taken_ns: Option<i64>,
    ) -> Result<Option<PendingHistory>, ClockError> {
        if self.offline_bump().is_some() {
            return Ok(None);
        }
        // A time that is out of range is wrong, and says nothing about this clock.
        let taken = taken_ns.and_then(|wall_ns| RevisionClock::at(wall_ns).ok()).unwrap_or_default();
        let earliest = taken.less_skew().max(RevisionClock(term.0.saturating_add(1)));
        RevisionClock::at(SystemClock.wall_ns())?.not_before(earliest)?;
        Ok(Some(PendingHistory { minimum_bump: Some(self.revisions.unwrap_or(0)), earliest }))
    }
}

/// The numbers of a history that clients expect never to go back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) revision: Revision,
    /// 0 if it is not known.
    pub(crate) v2_index: u64,
    pub(crate) term: Term,
}

impl Counters {
    pub(crate) fn of(machine: &StateMachine) -> Self {
        Self {
            revision: machine.mvcc().revision(),
            v2_index: machine.v2().index(),
            term: machine.position().term,
        }
    }
}

/// A backup's numbers, and those with which its cluster would begin if it started now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Jump {
    pub(crate) backup: Counters,
    begin: Counters,
    options: BumpOptions,
}

impl Jump {
    pub(crate) fn of(machine: &StateMachine, options: BumpOptions) -> Result<Self, RestoreError> {
        let last = apply::last_jump(machine.store())?;
        Ok(Self::new(Counters::of(machine), options, SystemClock.wall_ns(), last)?)
    }

    fn new(
        backup: Counters,
        options: BumpOptions,
        wall_ns: i64,
        last: Option<RevisionClock>,
    ) -> Result<Self, ClockError> {
        let clock = options.uses_clock().then(|| RevisionClock::at(wall_ns)).transpose()?;
        let raise = |known: u64| {
            known.saturating_add(match clock {
                Some(clock) => clock.bump(known, options.revisions.unwrap_or(0), last),
                None => options.offline_bump().unwrap_or(0),
            })
        };
        let term = clock.map_or(options.position(backup.term).term, |clock| Term(clock.0));
        let begin =
            Counters { revision: Revision(raise(backup.revision.0)), v2_index: raise(backup.v2_index), term };
        Ok(Self { backup, begin, options })
    }

    /// One of `seen` that the new cluster would not exceed, and a jump that is enough for all. That is rounded, so that members
    /// whose data ends at different entries suggest the same. No jump helps if the clock is behind the term of one of them.
    pub(crate) fn find_conflict(self, seen: &[Counters]) -> Result<Option<(Counters, u64)>, ClockError> {
        let Self { backup, begin, options } = self;
        // An operator who asks for small numbers accepts terms that were used before: only a jump of billions could avoid those.
        let must_exceed_terms = options.is_held() && !options.no_clock;
        let step = if options.no_clock { SMALL_BUMP_STEP } else { REVISION_BUMP_DEFAULT };
        if let Some(term) = seen.iter().map(|seen| seen.term.0).max().filter(|_| options.uses_clock()) {
            RevisionClock(begin.term.0).not_before(RevisionClock(term))?;
        }
        let reaches = |seen: u64, begin: u64| seen > begin || seen == begin && options.jumps();
        let conflict = seen.iter().find(|seen| {
            reaches(seen.revision.0, begin.revision.0)
                || reaches(seen.v2_index, begin.v2_index)
                || must_exceed_terms && seen.term >= begin.term
        });
        let jumps = |seen: &Counters| {
            let lead = (seen.revision.0.saturating_sub(backup.revision.0))
                .max(seen.v2_index.saturating_sub(backup.v2_index));
            let terms = match seen.term.0 {
                term if !must_exceed_terms || term <= backup.term.0 => 0,
                term if term >= CLOCK_TERM_MIN => term / REVISION_BUMP_DEFAULT,
                term => term / FORCED_TERMS - backup.term.0 / FORCED_TERMS,
            };
            terms.max(lead.saturating_add(step / 2) / step) + 1
        };
        let bump = seen.iter().map(jumps).max().unwrap_or(1).saturating_mul(step);
        Ok(conflict.map(|conflict| (*conflict, bump)))
    }

    /// How far each history of an archive has got, except the one that other hosts have begun with this very restore.
    pub(crate) fn served_histories(self, histories: &[HistoryExtent], plan: &RestorePlan) -> Vec<Counters> {
        // With it, the others have taken their jump at an earlier time, so their first revision is not known.
        let uses_clock = self.options.uses_clock();
        let is_this_restore = |history: &HistoryExtent| {
            let begins_alike = |(index, first): (Index, wal_archive::SnapshotSummary)| {
                let written_max =
                    index.0.saturating_sub(RESTORED_INDEX.0).saturating_mul(ENTRY_REVISIONS_MAX);
                let written = first.revision.0.checked_sub(self.begin.revision.0);
                first.cluster == plan.cluster
                    && first.history.is_none_or(|about| about.parent.is_none())
                    && (uses_clock || written.is_some_and(|written| written <= written_max))
            };
            let has_first_term = if uses_clock {
                history.term > self.backup.term
            } else {
                history.term.0 / FORCED_TERMS == self.begin.term.0 / FORCED_TERMS
            };
            has_first_term
                && !history.members.contains(&plan.member)
                && history.first_snapshot.is_none_or(begins_alike)
        };
        // Without an entry of its own, a history has served nobody.
        let served =
            histories.iter().filter(|history| history.last > RESTORED_INDEX && !is_this_restore(history));
        served
            .map(|history| Counters { revision: history.revision, v2_index: 0, term: history.term })
            .collect()
    }
}

/// Compares the restore of `machine` with the histories of its archive, if it raises the revision.
pub(crate) fn check(
    histories: &[HistoryExtent],
    plan: &RestorePlan,
    machine: &StateMachine,
) -> Result<(), RecoveryError> {
    if !plan.bump.jumps() {
        return Ok(());
    }
    let jump = Jump::of(machine, plan.bump)?;
    match jump.find_conflict(&jump.served_histories(histories, plan)).map_err(RestoreError::from)? {
        Some((Counters { revision, term, .. }, bump)) => {
            Err(RecoveryError::BumpTooSmall { revision, term, bump })
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The clock is at 6 × 10^12.
    const WALL_NS: i64 = 1_795_689_600_000_000_000;
    const HELD: BumpOptions =
        BumpOptions { revisions: None, no_clock: false, keeps_leases: false, max_level: Some(7) };

    fn counters((revision, v2_index, term): (u64, u64, u64)) -> Counters {
        Counters { revision: Revision(revision), v2_index, term: Term(term) }
    }

    fn suggestion(seen: (u64, u64, u64), options: BumpOptions) -> Result<Option<u64>, ClockError> {
        let jump = Jump::new(counters((50, 70, 3)), options, WALL_NS, None)?;
        Ok(jump.find_conflict(&[counters(seen)])?.map(|(_, bump)| bump))
    }

    #[test]
    fn each_counter_that_would_go_back_is_refused_and_the_suggested_bump_is_enough() {
        const BILLION: u64 = REVISION_BUMP_DEFAULT;
        const EARLIER: u64 = 5_999 * BILLION;
        for (seen, revisions, max_level, suggested) in [
            ((900, 900, 9), None, Some(7), None),
            ((50, 70, 3), Some(0), Some(7), None),
            ((51, 70, 3), Some(0), Some(7), Some(1)),
            ((60, 70, 3), Some(10), Some(7), Some(1)),
            ((50, 99, 3), Some(10), Some(7), Some(1)),
            ((50, 70, 1_000_001), None, Some(7), Some(2)),
            ((1_000_000_060, 1_000_000_070, 1_000_001), None, Some(7), Some(2)),
            ((50, 2_600_000_000, 3), None, Some(7), Some(4)),
            ((EARLIER, EARLIER, EARLIER), None, Some(7), Some(6_000)),
            ((EARLIER, EARLIER, EARLIER), None, None, None),
            ((60, 70, 3), Some(10), None, None),
            ((50, 70, EARLIER), Some(0), None, None),
            ((50, 71, 3), Some(0), None, Some(1)),
            ((9_000 * BILLION, 70, 3), None, Some(8), Some(9_001)),
        ] {
            let options = BumpOptions { revisions, max_level, ..HELD };
            let bump = suggestion(seen, options).expect("the clock is right");
            assert_eq!(bump, suggested.map(|jumps| jumps * BILLION), "{seen:?}");
            assert_eq!(suggestion(seen, BumpOptions { revisions: bump.or(revisions), ..options }), Ok(None));
        }
        assert_eq!(
            suggestion((50, 70, 6_001 * BILLION), BumpOptions::default()),
            Err(ClockError::Behind(10_000))
        );
    }

    #[test]
    fn exact_jump_is_refused_only_for_a_revision_or_index_and_the_suggestion_is_small() {
        let exact = |bump| BumpOptions { revisions: Some(bump), no_clock: true, ..BumpOptions::default() };
        let jump = Jump::new(counters((50, 70, 3)), exact(1000), 0, None).expect("it needs no clock");
        assert_eq!(jump.begin, counters((1050, 1070, FORCED_TERMS)));
        for (seen, suggested) in [
            ((1049, 1069, 1_000_004), None),
            ((1050, 70, 3), Some(1_000_000)),
            ((50, 1070, 3), Some(1_000_000)),
            ((1_000_060, 70, 1_000_004), Some(2_000_000)),
        ] {
            assert_eq!(suggestion(seen, exact(1000)), Ok(suggested), "{seen:?}");
            assert_eq!(suggestion(seen, exact(suggested.unwrap_or(1000))), Ok(None), "{seen:?}");
        }
    }

    #[test]
    fn term_at_a_held_level_is_the_next_million() {
        let terms =
            [0, 7, 999_999, 1_000_000, 1_000_004, 2_000_001].map(|term| HELD.position(Term(term)).term.0);
        assert_eq!(terms, [1, 1, 1, 2, 2, 3].map(|millions| millions * FORCED_TERMS));
    }
}
