//! What a running member tells the operator: its state, the reason and the next step.
//!
//! INVARIANT: no decision about the member's data depends on anything here.

use std::time::{Duration, Instant};

use types::{MemberCondition, MemberState, NextStep};

use super::Observation;
use super::advice::{explain_missing_leader, find_displacement, moved_member_hint};
use crate::decision::{Decision, WaitReason};
use crate::recovery::join_names;

/// A missing leader is explained after this time, and until then a member that has served says that it does.
const NO_LEADER_DELAY: Duration = Duration::from_secs(10);
/// A reason for waiting is logged again after this time.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// What the member has found out about other processes.
#[derive(Clone, Copy)]
pub(super) struct PeerFindings {
    pub(super) has_split_brain: bool,
    /// Anybody can cause this, so it only adds to a reason.
    pub(super) refuses_unknown_caller: bool,
}

pub(super) struct ConditionReporter {
    /// The last reason that was logged, and when.
    logged: (String, Instant),
}

impl ConditionReporter {
    pub(super) fn new(now: Instant) -> Self {
        Self { logged: (String::new(), now) }
    }

    /// Also logs why the member waits. `seen.own` must have what [`super::Running::describe`] adds.
    pub(super) fn condition(
        &mut self,
        now: Instant,
        seen: &Observation,
        decision: &Decision,
        leaderless_for: Option<Duration>,
        PeerFindings { has_split_brain, refuses_unknown_caller }: PeerFindings,
    ) -> MemberCondition {
        let conflict = match decision {
            _ if seen.own.records().is_ahead => Some(MemberState::Waiting.because(
                "it has committed entries that its leader lacks, as after the voters' disks were set back, so it takes no more. To \
                 keep its data, stop the voters and run `kvorum recover` beside it; otherwise replace it",
                NextStep::ChooseHistory,
            )),
            Decision::Wait(reason @ WaitReason::Blocked(_)) => Some(MemberState::Waiting.because(
                format!("{reason}. If a restore goes host by host, finish it instead"),
                NextStep::ChooseHistory,
            )),
            _ if seen.own.has_leader() => None,
            _ => find_displacement(&seen.own, &seen.answers),
        };
        if let Some(condition) = conflict {
            if self.is_log_due(now, &condition.reason) {
                tracing::warn!(reason = condition.reason, "this member waits, and has not changed its data");
            }
            return condition;
        }
        let is_lasting = leaderless_for.is_some_and(|time| time >= NO_LEADER_DELAY);
        let has_quorum = seen.own.handshake.quorum_age.is_some();
        let cause =
            is_lasting.then(|| explain_missing_leader(&seen.own, &seen.answers, has_quorum)).flatten();
        if !has_quorum && (is_lasting || !seen.is_ready) {
            let unreachable =
                join_names(seen.own.voters().filter(|voter| !seen.connected.contains(&voter.id)));
            if is_lasting && self.is_log_due(now, "no quorum") {
                tracing::warn!(
                    unreachable,
                    "this member has no quorum: start the unreachable members, or repair the network. Only if their data is lost \
                     for good, run `kvorum recover --lost=NAMES` beside this member"
                );
            }
            let mut peers = seen.answers.iter().filter_map(crate::decision::Answer::status);
            let hint = if peers
                .any(|peer| peer.cluster == seen.own.cluster && seen.own.check_same_restore(peer).is_err())
            {
                ". A member that was restored after others had served joins only while those have a quorum. Start them, or finish \
                 the restore on every member. If one of them is lost, run `kvorum recover` beside another"
            } else if seen.has_force_flag {
                ". It ignores --force-new-cluster, because that flag acts only once. If the others are lost for good, run \
                 `kvorum recover`"
            } else if is_lasting && refuses_unknown_caller {
                ". It refuses a caller whose key it cannot look up. If its peers were replaced or moved while it was away, restart \
                 it with the current members in --initial-cluster"
            } else if is_lasting {
                moved_member_hint(&seen.own, &seen.answers)
            } else {
                ""
            };
            let reason = format!(
                "it has no leader and no quorum, because it has no connection to {unreachable}{hint}"
            );
            return cause.unwrap_or(MemberState::Waiting.because(reason, NextStep::StartMembers));
        } else if let Some(cause) = cause {
            return cause;
        }
        self.logged.0.clear();
        match (seen.is_ready, has_split_brain) {
            (false, _) if seen.own.has_leader() => {
                MemberState::Joining.because("it catches up with the leader", NextStep::None)
            }
            (false, _) => {
                MemberState::Joining.because("it reaches a quorum, which has no leader yet", NextStep::None)
            }
            (true, _) if seen.own.is_given_up() => MemberState::Serving.because(
                "its recovery was given up on another member, so it stops when it meets the lost members. Stop it, and run \
                 `kvorum recover` with --rejoin to confirm that, or with --keep to undo it",
                NextStep::ChooseHistory,
            ),
            (true, true) => MemberState::Serving
                .because("split brain: another history serves too", NextStep::ChooseHistory),
            (true, false) => MemberState::Serving.because("", NextStep::None),
        }
    }

    fn is_log_due(&mut self, now: Instant, reason: &str) -> bool {
        let is_due = self.logged.0 != reason || now - self.logged.1 >= LOG_INTERVAL;
        if is_due {
            self.logged = (reason.to_owned(), now);
        }
        is_due
    }
}
