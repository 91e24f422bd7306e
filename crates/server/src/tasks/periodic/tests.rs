//! Steps each timed job alone.

use stdx::ProposalStatus::{Applied, Pending, Rejected};
use types::Revision;

use super::*;

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn publication_waits_for_a_leader_and_is_repeated_after_a_timeout_or_a_rejection() {
    let mut job = Membership::default();
    let steps = [
        (0, false, Pending),
        (0, true, Pending),
        (1, true, Pending),
        (2, true, Pending),
        (2, true, Rejected),
    ];
    let publishes = steps.map(|(seconds, has_leader, status)| {
        job.step(at(seconds), OwnRecord::Outdated, has_leader, status).0 == Some(MembershipAction::Publish)
    });
    assert_eq!(publishes, [false, true, false, true, true]);
    assert_eq!(job.step(at(3), OwnRecord::Published, true, Applied), (None, Duration::MAX));
}

#[test]
fn removed_member_stops_after_a_grace_period() {
    let mut job = Membership::default();
    let actions = [7, 8, 9].map(|seconds| job.step(at(seconds), OwnRecord::Removed, true, Pending).0);
    assert_eq!(actions, [None, None, Some(MembershipAction::Stop)]);
}

#[test]
fn compaction_is_repeated_at_the_next_check_until_it_is_applied() {
    let mut job = AutoCompaction::new(Retention::Revisions(10), Revision(1));
    let steps =
        [(299, Pending), (300, Pending), (301, Rejected), (600, Pending), (601, Applied), (900, Pending)];
    let targets =
        steps.map(|(seconds, status)| job.step(at(seconds), Revision(50), Revision(0), true, status).0);
    assert_eq!(targets, [None, Some(Revision(40)), None, Some(Revision(40)), None, None]);
}

#[test]
fn retention_proposes_no_revision_that_is_already_compacted() {
    let mut job = AutoCompaction::new(Retention::Revisions(10), Revision(1));
    let targets = [(300, 50), (600, 55), (900, 56)]
        .map(|(seconds, revision)| job.step(at(seconds), Revision(revision), Revision(45), true, Pending).0);
    assert_eq!(targets, [None, None, Some(Revision(46))]);
}

#[test]
fn follower_compares_once_and_a_held_level_stops_no_check_of_the_leader() {
    let mut job = CheckSchedule::new(at(60), at(60));
    let follower = CheckObservation {
        has_leader: true,
        may_raise_level: true,
        is_hash_due: true,
        ..CheckObservation::default()
    };
    let leader = CheckObservation { is_leader: true, ..follower };
    assert_eq!(job.step(at(0), CheckObservation { is_busy: true, ..leader }).0, []);
    assert_eq!(job.step(at(0), follower).0, [Check::OwnFingerprint]);
    assert_eq!(job.step(at(100), follower).0, []);
    assert_eq!(job.step(at(100), leader).0, [Check::Level, Check::ContentHash, Check::AllFingerprints]);
    assert_eq!(job.step(at(101), leader).0, []);
}
