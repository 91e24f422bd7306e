//! Decides when a member warns of its quota, and when it raises or disarms its NOSPACE alarm.
//!
//! A learner raises no alarm, so that it cannot stop the voters. An alarm that stays although there is room is reported once.
//! It is not ended, because an operator may have raised it, and other members may be full.

use std::time::Duration;

use stdx::{ProposalStatus, ProposalTracker};
use types::{Alarm, AlarmKind, MemberId, QUOTA_FULL_PERCENT, QUOTA_ROOM_PERCENT};

use crate::threshold::{Threshold, reaches};

/// How long an alarm must be active beside enough room until that is reported. A replay of the log passes through old alarms.
const LEFTOVER_DELAY: Duration = Duration::from_secs(2);

/// The result of [`QuotaMonitor::check_size`].
#[derive(Clone, Copy, Debug)]
pub struct QuotaStatus {
    /// A threshold that was reached and has not been reported yet.
    pub reached: Option<Threshold>,
    /// Whether there is enough space, and not only for a moment.
    has_room: bool,
    /// Whether the member would accept writes without the alarm.
    is_below_quota: bool,
}

/// What a member proposes about its own NOSPACE alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmChange {
    /// The quota is reached.
    Raise,
    /// There is room again.
    Disarm,
}

/// The state of a NOSPACE alarm that is active although this member has room.
#[derive(Clone, Copy)]
enum Leftover {
    Absent,
    Since(Duration),
    Reported,
}

/// Compares the size of one member's database with its quota. All times are relative to the same start.
pub struct QuotaMonitor {
    member: MemberId,
    quota_bytes: u64,
    auto_disarm: bool,
    threshold: Threshold,
    /// The quota was reached, and the alarm has to be raised.
    is_alarm_wanted: bool,
    /// Whether the alarm was active at the last check. One that is found at the start was not raised under this quota.
    was_raised: bool,
    proposal: ProposalTracker,
    leftover: Leftover,
}

impl QuotaMonitor {
    /// With `auto_disarm`, the alarm is disarmed when there is room again. A member without a quota needs a monitor too, because
    /// an alarm can be left from a time when it had one.
    pub fn new(member: MemberId, quota_bytes: Option<u64>, auto_disarm: bool) -> Self {
        Self {
            member,
            quota_bytes: quota_bytes.unwrap_or(u64::MAX),
            auto_disarm,
            threshold: Threshold::Low,
            is_alarm_wanted: false,
            was_raised: true,
            proposal: ProposalTracker::default(),
            leftover: Leftover::Absent,
        }
    }

    /// The NOSPACE alarm of this member.
    pub fn alarm(&self) -> Alarm {
        Alarm { member: self.member, kind: AlarmKind::NoSpace }
    }

    /// Takes a size, and whether [`Self::alarm`] is active. Returns `None` if the size is ignored, because the database
    /// exceeds its quota but `is_about_to_shrink`.
    pub fn check_size(
        &mut self,
        bytes: u64,
        is_raised: bool,
        is_about_to_shrink: impl FnOnce() -> bool,
    ) -> Option<QuotaStatus> {
        let (quota, was_raised) = (self.quota_bytes, std::mem::replace(&mut self.was_raised, is_raised));
        if !is_raised && bytes >= quota && is_about_to_shrink() {
            return None;
        }
        let has_room = !reaches(bytes, quota, QUOTA_ROOM_PERCENT);
        // A write raises the alarm by an estimate, which can be a little above the measured size.
        let was_refused = is_raised && !was_raised && !has_room;
        let before = self.threshold;
        self.threshold = before.next(if was_refused { bytes.max(quota) } else { bytes }, quota);
        let reached = (self.threshold > before).then_some(self.threshold);
        self.is_alarm_wanted |= reached == Some(Threshold::Full);
        if is_raised || has_room {
            self.is_alarm_wanted = false;
        }
        let is_full = self.threshold == Threshold::Full || reaches(bytes, quota, QUOTA_FULL_PERCENT);
        Some(QuotaStatus { reached, has_room, is_below_quota: has_room || !is_full })
    }

    /// Returns whether to report now that one of the `alarms` stays although this member has room. Each member speaks for its
    /// own alarm, and for those of ids that no member has.
    pub fn check_leftover_alarm(
        &mut self,
        now: Duration,
        status: QuotaStatus,
        alarms: &[Alarm],
        is_member: impl Fn(MemberId) -> bool,
    ) -> bool {
        let stays = |alarm: &Alarm| {
            alarm.kind == AlarmKind::NoSpace
                && if alarm.member == self.member { !self.auto_disarm } else { !is_member(alarm.member) }
        };
        self.leftover = match (self.leftover, status.is_below_quota) {
            _ if !alarms.iter().any(stays) => Leftover::Absent,
            // `alarm disarm` would end that alarm too.
            _ if alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) => Leftover::Absent,
            (Leftover::Absent, true) => Leftover::Since(now),
            (Leftover::Since(_), false) => Leftover::Absent,
            (Leftover::Since(began), true) if now >= began + LEFTOVER_DELAY => {
                self.leftover = Leftover::Reported;
                return true;
            }
            (unchanged, _) => unchanged,
        };
        false
    }

    /// Returns what to propose after the check that gave this `status`.
    pub fn alarm_change(
        &mut self,
        now: Duration,
        status: QuotaStatus,
        is_learner: bool,
    ) -> Option<AlarmChange> {
        // The list of alarms shows the outcome. Waiting for the timeout in any case keeps the alarm from flapping.
        self.proposal.finish(now, ProposalStatus::Pending);
        let change = if self.is_alarm_wanted && !is_learner {
            AlarmChange::Raise
        } else if self.was_raised && status.has_room && self.auto_disarm {
            AlarmChange::Disarm
        } else {
            return None;
        };
        self.proposal.is_idle().then(|| {
            self.proposal.start(now, ());
            change
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn monitor(auto_disarm: bool) -> QuotaMonitor {
        QuotaMonitor::new(MemberId(1), Some(1000), auto_disarm)
    }

    fn check(monitor: &mut QuotaMonitor, bytes: u64, is_raised: bool) -> QuotaStatus {
        monitor.check_size(bytes, is_raised, || false).expect("the size counts")
    }

    #[test]
    fn threshold_is_reported_once_until_size_drops_well_below() {
        let mut monitor = monitor(false);
        for (bytes, reached, has_room) in [
            (0, None, true),
            (799, None, true),
            (800, Some(Threshold::Warning), true),
            (790, None, true),
            (810, None, true),
            (950, Some(Threshold::Urgent), false),
            (949, None, false),
            (951, None, false),
            (1000, Some(Threshold::Full), false),
            (996, None, false),
            (2000, None, false),
            (949, None, false),
            (1000, Some(Threshold::Full), false),
            (899, None, true),
            (960, Some(Threshold::Urgent), false),
            (100, None, true),
            (1000, Some(Threshold::Full), false),
            (100, None, true),
            (800, Some(Threshold::Warning), true),
        ] {
            let status = check(&mut monitor, bytes, false);
            assert_eq!((status.reached, status.has_room), (reached, has_room), "{bytes}");
        }
    }

    #[test]
    fn voter_raises_its_alarm_until_it_shows_and_disarms_it_with_room() {
        use AlarmChange::{Disarm, Raise};
        let mut monitor = monitor(true);
        assert!(monitor.check_size(1000, false, || true).is_none());
        for (second, bytes, is_raised, is_learner, expected) in [
            (0, 999, false, false, None),
            (0, 1000, false, true, None),
            (0, 1000, false, false, Some(Raise)),
            (1, 1000, false, false, None),
            (2, 1000, false, false, Some(Raise)),
            (3, 899, true, false, None),
            (4, 900, true, false, None),
            (4, 899, true, false, Some(Disarm)),
        ] {
            let status = check(&mut monitor, bytes, is_raised);
            let change = monitor.alarm_change(Duration::from_secs(second), status, is_learner);
            assert_eq!(change, expected, "{bytes} at {second}");
        }
    }

    #[test]
    fn alarm_from_before_the_start_is_reported_once_below_98_percent() {
        let reports = |bytes| {
            let mut monitor = monitor(false);
            [0, 1, 2, 3].map(|second| {
                let (status, alarms) = (check(&mut monitor, bytes, true), [monitor.alarm()]);
                monitor.check_leftover_alarm(Duration::from_secs(second), status, &alarms, |_| true)
            })
        };
        assert_eq!([979, 980].map(reports), [[false, false, true, false], [false; 4]]);
    }
}
