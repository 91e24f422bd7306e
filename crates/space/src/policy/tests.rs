//! Single decisions of the policy. The [model](super::model) tests how they work together.

use super::dead_rows::tests::reading;
use super::*;
use crate::plan::tests::steady_plan;

const MIB: u64 = 1 << 20;
const AUTOMATIC: Job = Job::Merge(Trigger::DeadRows(SizeScope::Quota));

/// A step that rewrites 100 MiB of files, or `live` MiB of rows. The other sizes are in MiB too.
fn step(live: Option<u64>, free: u64, requested: u64, is_pinned: bool) -> Step {
    let bound = CompactionBound { output: live.unwrap_or(100) * MIB, pinned: 10 * MIB };
    let ahead = Reserved { requested: requested * MIB, ..Reserved::default() };
    Step { bound, is_live_bound: live.is_some(), ahead, free: free * MIB, is_pinned }
}

fn merging(now: Instant, is_requested: bool) -> Policy {
    let mut policy = Policy::new(now);
    if is_requested {
        policy.step(now, Event::Requested);
    }
    let job = policy.step(now, Event::Measured(&reading(30, 0, 999, 9999)));
    assert_eq!(job, Some(if is_requested { Job::Merge(Trigger::Request) } else { AUTOMATIC }));
    policy
}

#[test]
fn step_is_deferred_only_if_the_volume_lacks_room_for_both() {
    use Verdict::{Defer, InUse, NoRoom, Run};
    let measure = |mib| Verdict::MeasureLiveRows(mib * MIB);
    // The verdicts for an automatic merge, and for a requested one. The live rows are estimated at 70 MiB.
    for (live, free, requested, is_pinned, verdicts) in [
        (None, 164, 0, false, [Run, Run]),
        (None, 163, 0, false, [measure(123), measure(123)]),
        (Some(70), 110, 0, false, [Run, Run]),
        (Some(70), 109, 0, false, [NoRoom, NoRoom]),
        (None, 174, 0, true, [Run, Run]),
        (None, 173, 0, true, [measure(99), measure(133)]),
        (None, 143, 0, true, [Defer, measure(103)]),
        (Some(70), 143, 0, true, [Defer, InUse]),
        (None, 438, 200, true, [Run, Run]),
        (None, 407, 200, true, [Defer, Defer]),
    ] {
        let verdict = |is_requested| {
            let (now, reading) =
                (Instant::now(), Reading { data: steady_plan(free), ..reading(30, 0, 999, 0) });
            merging(now, is_requested).admit_step(now, &reading, step(live, free, requested, is_pinned))
        };
        assert_eq!([false, true].map(verdict), verdicts, "{live:?}, {free}, {requested}, {is_pinned}");
    }
}

#[test]
fn no_automatic_step_follows_a_delayed_write_or_a_new_database() {
    let (now, bloated) = (Instant::now(), reading(30, 0, 999, 9999));
    for (reading, expected) in [
        (Reading { delayed_writes: 1, ..bloated }, [Verdict::Defer, Verdict::Run]),
        (Reading { generation: 1, ..bloated }, [Verdict::Defer, Verdict::Defer]),
    ] {
        let verdict =
            |is_requested| merging(now, is_requested).admit_step(now, &reading, step(None, 9999, 0, false));
        assert_eq!([false, true].map(verdict), expected);
    }
}

#[test]
fn deferred_merge_raises_no_alarm_lets_scans_finish_and_returns() {
    let start = Instant::now();
    let mut policy = merging(start, false);
    policy.step(start, Event::MergeEnded(MergeResult::Deferred));
    let at = |policy: &mut Policy, second, removed| {
        policy.step(start + Duration::from_secs(second), Event::Measured(&reading(30, removed, 999, 9999)))
    };
    assert_eq!(at(&mut policy, 0, 0), None);
    assert!(policy.is_reclaiming());
    assert_eq!([at(&mut policy, 1, 20), at(&mut policy, 9, 20)], [Some(Job::Scan(SizeScope::Quota)), None]);
    policy.step(start, Event::ScanEnded);
    assert_eq!(at(&mut policy, 10, 0), Some(AUTOMATIC));
    policy.step(start, Event::MergeEnded(MergeResult::Done));
    assert!(!policy.is_reclaiming());
}

#[test]
fn dead_rows_raise_no_alarm_while_their_merge_waits_for_a_reservation_or_for_v2() {
    let (now, bloated) = (Instant::now(), reading(30, 0, 999, 9999));
    let all = Reserved { firm: bloated.data.volume.free, ..Reserved::default() };
    let reserved = Reading { data: bloated.data.next(bloated.data.volume, all, true), ..bloated };
    let mut v2_full = Reading { v2_budget: Some(MIB), fits_v2_merge: true, ..bloated };
    (v2_full.v2.node_bytes, v2_full.v2.stored_bytes) = (MIB, MIB);
    for (reading, job) in [(reserved, None), (v2_full, Some(Job::Merge(Trigger::V2Budget)))] {
        let mut policy = Policy::new(now);
        assert_eq!((policy.step(now, Event::Measured(&reading)), policy.is_reclaiming()), (job, true));
    }
}

#[test]
fn request_ends_a_scan_and_is_repeated_if_it_was_deferred() {
    let (now, changed) = (Instant::now(), reading(0, 20, 999, 9999));
    let (mut policy, request) = (Policy::new(now), Some(Job::Merge(Trigger::Request)));
    assert_eq!(policy.step(now, Event::Measured(&changed)), Some(Job::Scan(SizeScope::Quota)));
    policy.step(now, Event::Requested);
    assert_eq!(policy.step(now, Event::Measured(&changed)), request);
    policy.step(now, Event::ScanEnded);
    policy.step(now, Event::MergeEnded(MergeResult::Deferred));
    let idle = Event::Measured(&reading(0, 0, 999, 9999));
    assert_eq!([now, now + RETRY_PAUSE].map(|now| policy.step(now, idle)), [None, request]);
}

#[test]
fn merge_without_room_makes_the_scan_that_it_has_ended_and_is_repeated_once() {
    let start = Instant::now();
    let full = |dead, removed| Reading { data: steady_plan(10), ..reading(dead, removed, 999, 0) };
    let (unmeasured, measured, merge) = (full(0, 100), full(70, 0), Some(Job::Merge(Trigger::FullDisk)));
    let mut policy = Policy::new(start);
    assert_eq!(policy.step(start, Event::Measured(&unmeasured)), merge);
    assert_eq!(policy.scan_after_no_room(start, &unmeasured), Some(SizeScope::Disk));
    policy.step(start, Event::MergeEnded(MergeResult::NoRoom));
    // That scan may have covered removals which came too late for the merge.
    let at =
        |policy: &mut Policy, pauses| policy.step(start + RETRY_PAUSE * pauses, Event::Measured(&measured));
    assert_eq!([at(&mut policy, 0), at(&mut policy, 1)], [None, merge]);
    assert_eq!(policy.scan_after_no_room(start, &measured), None);
    policy.step(start, Event::MergeEnded(MergeResult::NoRoom));
    assert_eq!([at(&mut policy, 2), at(&mut policy, 9)], [None, None]);
}

#[test]
fn merge_waits_for_the_removal_of_history_but_not_for_ever() {
    let (start, sweeping) = (Instant::now(), Reading { is_sweeping: true, ..reading(30, 0, 999, 9999) });
    let mut policy = Policy::new(start);
    let starts = |second: &u64| {
        policy.step(start + Duration::from_secs(*second), Event::Measured(&sweeping)).is_some()
    };
    assert_eq!((0..99).find(starts), Some(6));
}
