//! Steps the machine against a model of a member whose quota is 30,000 bytes.

use super::*;

const QUOTA: u64 = 30_000;
const TICK: Duration = Duration::from_millis(250);

struct Voter {
    job: QuotaCompaction,
    now: Duration,
    seen: QuotaObservation,
}

impl Voter {
    /// A member that starts at revision 1000, and has no removals to measure.
    fn start(in_use: u64) -> Self {
        let seen = QuotaObservation {
            revision: Revision(1000),
            in_use,
            is_new_database: true,
            may_propose: true,
            ..QuotaObservation::default()
        };
        Self { job: QuotaCompaction::new(Some(QUOTA)), now: Duration::ZERO, seen }
    }

    /// One that has compacted up to revision 500, and has not removed the rows yet.
    fn after_compaction(in_use: u64) -> Self {
        let mut voter = Self::start(in_use);
        assert_eq!(voter.first_action_within(11), Some(QuotaAction::Propose(Revision(500))));
        voter.confirm(500);
        voter
    }

    fn step(&mut self) -> Option<QuotaAction> {
        let action = self.job.step(self.now, self.seen);
        self.now += TICK;
        (self.seen.is_new_database, self.seen.status) = (false, ProposalStatus::Pending);
        action
    }

    fn first_action_within(&mut self, seconds: u32) -> Option<QuotaAction> {
        (0..seconds * 4).find_map(|_| self.step())
    }

    fn confirm(&mut self, revision: u64) {
        (self.seen.compacted, self.seen.status) = (Revision(revision), ProposalStatus::Applied);
        assert_eq!(self.step(), Some(QuotaAction::Report(Revision(revision))));
    }

    fn remove_rows(&mut self) {
        (self.seen.physically_compacted, self.seen.has_unmeasured_removals) = (self.seen.compacted, true);
    }

    fn measure(&mut self, freed: u64) {
        self.remove_rows();
        self.seen.has_unmeasured_removals = false;
        self.seen.in_use -= freed;
    }

    /// Grows the database without a new revision, so that the targets stay round.
    fn write(&mut self, bytes: u64) {
        self.seen.in_use += bytes;
        self.seen.written += bytes;
    }
}

const NEXT_HALF: Option<QuotaAction> = Some(QuotaAction::Propose(Revision(750)));

#[test]
fn older_half_is_proposed_only_by_a_voter_with_the_flag_above_two_thirds() {
    let mut voter = Voter::start(20_000);
    assert_eq!(voter.first_action_within(60), None);
    voter.write(1);
    voter.seen.may_propose = false;
    assert_eq!(voter.first_action_within(60), None);
    voter.seen.may_propose = true;
    assert_eq!(voter.step(), Some(QuotaAction::Propose(Revision(500))));

    let mut without_flag = Voter { job: QuotaCompaction::new(None), ..Voter::start(QUOTA) };
    assert_eq!(without_flag.first_action_within(60), None);
    assert_eq!(without_flag.job.history_age(without_flag.now), Duration::from_mins(1));
}

#[test]
fn last_ten_seconds_stay_after_a_start_also_during_nospace() {
    let mut voter = Voter::start(QUOTA);
    voter.seen.has_nospace = true;
    assert_eq!(voter.first_action_within(10), None);
    assert_eq!(voter.step(), Some(QuotaAction::Propose(Revision(500))));
}

#[test]
fn revisions_of_a_replay_or_a_snapshot_count_as_new() {
    for is_snapshot in [false, true] {
        let mut voter = Voter::start(0);
        assert_eq!(voter.first_action_within(60), None);
        (voter.seen.revision, voter.seen.in_use) = (Revision(7000), QUOTA);
        voter.seen.is_new_database = is_snapshot;
        assert_eq!(voter.step(), Some(QuotaAction::Propose(Revision(1000))));
        voter.confirm(1000);
        voter.measure(1000);
        assert_eq!(voter.first_action_within(9), None);
        assert_eq!(voter.first_action_within(1), Some(QuotaAction::Propose(Revision(4000))));
    }
}

#[test]
fn compaction_waits_until_an_eighth_of_the_history_is_old_enough() {
    let mut voter = Voter::start(0);
    assert_eq!(voter.first_action_within(60), None);
    (voter.seen.revision, voter.seen.in_use) = (Revision(8000), QUOTA);
    assert_eq!(voter.first_action_within(10), None);
    assert_eq!(voter.step(), Some(QuotaAction::Propose(Revision(4000))));
}

#[test]
fn new_database_is_measured_first_and_ends_a_pause() {
    let mut voter = Voter::after_compaction(25_000);
    voter.write(100);
    voter.measure(0);
    assert_eq!(voter.first_action_within(60), None);
    (voter.seen.is_new_database, voter.seen.has_unmeasured_removals, voter.seen.written) = (true, true, 0);
    assert_eq!(voter.first_action_within(60), None);
    voter.measure(0);
    assert_eq!(voter.step(), NEXT_HALF);
}

#[test]
fn next_compaction_waits_for_slow_watchers_and_for_the_measurement() {
    let mut voter = Voter::after_compaction(21_000);
    voter.write(5000);
    assert_eq!(voter.first_action_within(120), None, "a watcher retains the rows");
    voter.remove_rows();
    assert_eq!(voter.first_action_within(120), None, "the scan has not ended");
    voter.measure(300);
    assert_eq!(voter.step(), NEXT_HALF);
}

#[test]
fn scan_that_does_not_come_is_awaited_only_until_writes_are_in_danger() {
    let mut voter = Voter::after_compaction(21_000);
    voter.remove_rows();
    assert_eq!(voter.step(), None);
    voter.write(2999);
    assert_eq!(voter.first_action_within(600), None);
    voter.write(1);
    assert_eq!(voter.step(), NEXT_HALF);

    let mut voter = Voter::after_compaction(QUOTA);
    voter.seen.has_nospace = true;
    voter.remove_rows();
    assert_eq!(voter.first_action_within(5), None);
    assert_eq!(voter.step(), NEXT_HALF);
}

#[test]
fn compaction_that_frees_under_a_hundredth_pauses_until_a_twentieth_is_written_or_nospace() {
    for raises_nospace in [false, true] {
        let mut voter = Voter::after_compaction(25_000);
        voter.write(1000);
        voter.measure(299);
        voter.write(499);
        assert_eq!(voter.first_action_within(3600), None);
        if raises_nospace {
            voter.seen.has_nospace = true;
        } else {
            voter.write(1);
        }
        assert_eq!(voter.step(), NEXT_HALF);
    }
}

#[test]
fn writes_during_the_measurement_do_not_hide_what_was_freed() {
    let mut voter = Voter::after_compaction(25_000);
    voter.write(1000);
    voter.measure(300);
    assert_eq!(voter.step(), NEXT_HALF);
}

#[test]
fn member_full_of_live_keys_stops_proposing_during_nospace() {
    let mut voter = Voter::start(QUOTA);
    voter.seen.has_nospace = true;
    let mut targets = Vec::new();
    while let Some(QuotaAction::Propose(target)) = voter.first_action_within(600) {
        targets.push(target.0);
        voter.confirm(target.0);
        voter.measure(0);
    }
    assert_eq!(targets, [500, 750, 875, 938, 969, 985, 993, 997, 999, 1000]);
}

#[test]
fn compaction_of_another_voter_is_measured_and_paused_for_but_not_reported() {
    for has_proposed in [false, true] {
        let mut voter = Voter::start(if has_proposed { 25_000 } else { 20_000 });
        assert_eq!(voter.first_action_within(11).is_some(), has_proposed);
        (voter.seen.compacted, voter.seen.status) = (Revision(500), ProposalStatus::Rejected);
        voter.write(1);
        assert_eq!(voter.first_action_within(60), None);
        voter.measure(0);
        assert_eq!(voter.first_action_within(60), None);
        assert!(!voter.job.is_cut_short(voter.now, Retention::All));
        voter.write(1499);
        assert_eq!(voter.step(), NEXT_HALF);
    }
}

#[test]
fn client_that_compacts_a_little_all_the_time_does_not_hold_it_up() {
    for is_measured in [false, true] {
        let mut voter = Voter::start(15_000);
        assert_eq!(voter.first_action_within(60), None);
        let proposal = (1..=100).find_map(|revision| {
            voter.write(100);
            voter.seen.compacted = Revision(revision);
            voter.remove_rows();
            voter.seen.has_unmeasured_removals = !is_measured;
            voter.step()
        });
        let in_use_max = if is_measured { 20_100 } else { 23_100 };
        assert!(proposal.is_some() && voter.seen.in_use <= in_use_max, "{}", voter.seen.in_use);
    }
}

#[test]
fn proposal_without_an_outcome_is_repeated_ever_more_slowly_and_reported_when_it_shows() {
    let mut voter = Voter::start(QUOTA);
    let proposals = (0..4 * 600).filter_map(|_| voter.step()).count();
    assert!((10..20).contains(&proposals), "{proposals}");
    voter.seen.compacted = Revision(500);
    assert_eq!(voter.first_action_within(3), Some(QuotaAction::Report(Revision(500))));
    voter.measure(5000);
    assert_eq!(voter.step(), NEXT_HALF);
}

#[test]
fn history_counts_as_cut_short_for_an_hour_or_until_it_has_the_retention_again() {
    let mut voter = Voter::after_compaction(21_000);
    voter.measure(5000);
    let retentions = [
        Retention::All,
        Retention::Time(Duration::from_hours(8)),
        Retention::Time(Duration::from_mins(5)),
        Retention::Revisions(501),
        Retention::Revisions(500),
    ];
    for (seconds, expected) in
        [(1, [true, true, true, true, false]), (300, [true, true, false, true, false]), (3300, [false; 5])]
    {
        assert_eq!(voter.first_action_within(seconds), None);
        assert_eq!(retentions.map(|retention| voter.job.is_cut_short(voter.now, retention)), expected);
    }
}
