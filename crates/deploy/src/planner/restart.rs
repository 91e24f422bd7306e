//! Starts and restarts: first the members that are down, because that may repair them, and then one serving member at a time.

use super::{ELECTION_TIMEOUT, PAUSE, Planner, names, quorum};
use crate::problem::Problem;
use crate::state::{Data, Machine, Member, Process, Scope};
use crate::step::{Consent, Step};

const FAILS_REPEATEDLY: &str = "it fails again and again";

impl Planner<'_> {
    /// Starts all members that are down, without waiting in between, because none may serve before the last one runs.
    pub(super) fn start_stopped(&self) -> Option<Step> {
        self.machines().find_map(|(at, machine)| {
            if machine.is_started || self.needs_member_change(at, machine) || !self.can_join(at, machine) {
                return None;
            }
            let launch = self.launch(at, machine);
            match machine.process {
                Process::Stopped => Some(Step::Start(at, launch)),
                Process::Serving => None,
                // With the description's list, it exits, and its supervisor starts it again.
                _ if launch.lists_cluster && machine.is_current && !self.target.replaces_itself => {
                    Some(Step::Restart(at, launch))
                }
                // A member that joins with the cluster's list is not current, and must not lose its download for that.
                _ if machine.is_current || launch.lists_cluster && !machine.changes_program => None,
                // It may still vote, for example while it catches up.
                _ => {
                    let is_spare = self.listed(at).is_some_and(|member| {
                        member.is_learner || self.others_keep_quorum(member) && self.pause(member).is_none()
                    });
                    // The list is from a described host, so a member that the description lacks can serve all the same.
                    let is_down = self.serving_cluster().is_none()
                        && self.members().iter().all(|member| member.serving_for.is_none())
                        && self.state.waited.min(self.state.down_for) >= ELECTION_TIMEOUT;
                    (is_spare || is_down).then_some(Step::Restart(at, launch))
                }
            }
        })
    }

    /// An empty member needs a leader, unless the others are waiting for its first start.
    fn can_join(&self, at: usize, machine: &Machine) -> bool {
        machine.data != Data::Empty
            || !self.changes_cluster()
            || self.serving_cluster().is_some()
            || self.listed(at).is_some_and(|member| !member.has_started)
    }

    /// Returns `None` only if every member that can serve does so, with settings that are confirmed.
    pub(super) fn await_members(&self) -> Option<Step> {
        if let Some(problem) = self.lost_quorum().or_else(|| self.unreachable_quorum()) {
            return Some(self.wait_or_fail(ELECTION_TIMEOUT, problem));
        }
        let expected = self.machines().filter(|(at, machine)| !self.needs_member_change(*at, machine));
        let steps = expected.filter_map(|(at, machine)| self.await_member(at, machine));
        // The failure of one member must not wait for a timeout of another, which it may be causing.
        steps.min_by_key(|step| match step {
            Step::PutBack(_) => 0,
            Step::Fail(_) => 1,
            Step::Confirm(_) | Step::Ask(_) | Step::Discard(_) => 2,
            _ => 3,
        })
    }

    fn lost_quorum(&self) -> Option<Problem> {
        let is_lost = |member: &&Member| {
            let is_own = |at: usize| self.target.members[at].host == member.host;
            member.has_started
                && self.machines().any(|(at, machine)| is_own(at) && machine.data == Data::Empty)
        };
        let (voters, lost) = (self.voters().count(), self.voters().filter(is_lost).count());
        (self.serving_cluster().is_none() && lost > 0 && voters - lost < quorum(voters))
            .then(|| Problem::QuorumLost(names(self.voters().filter(is_lost))))
    }

    /// A member with unconfirmed settings gets its usual time, and then its previous ones.
    fn unreachable_quorum(&self) -> Option<Problem> {
        let is_away = |member: &&Member| {
            !member.answers && self.unreachable().any(|(at, _)| self.target.members[at].host == member.host)
        };
        let (voters, away) = (self.voters().count(), self.voters().filter(is_away).count());
        let is_confirmed = self.machines().all(|(_, machine)| !machine.has_previous);
        (self.serving_cluster().is_none() && is_confirmed && away > 0 && voters - away < quorum(voters))
            .then(|| Problem::QuorumUnreachable(names(self.voters().filter(is_away))))
    }

    fn await_member(&self, at: usize, machine: &Machine) -> Option<Step> {
        let name = self.name(at);
        let is_confirmed = !machine.is_started
            && !machine.has_previous
            && machine.served_as.as_ref() == Some(&self.target.members[at].host);
        let is_overdue = self.state.waited >= self.target.start_timeout;
        if let Some(serving_for) = self.serving_for(at) {
            // Without the run's help, a learner that replaces a voter is promoted a moment after it has caught up.
            let is_promoted_soon = !self.changes_cluster()
                && self.listed(at).is_some_and(|member| member.is_learner)
                && serving_for < ELECTION_TIMEOUT;
            // A member that keeps failing can happen to serve at the timeout.
            let is_failing = serving_for < PAUSE && self.state.waited >= self.target.start_timeout + PAUSE;
            return match is_confirmed {
                true => None,
                false if is_failing => Some(self.give_up(at, machine, FAILS_REPEATEDLY)),
                false if serving_for < PAUSE || is_promoted_soon && !is_overdue => {
                    Some(Step::Wait(String::new()))
                }
                false => Some(Step::Confirm(at)),
            };
        }
        let reason = match &machine.process {
            Process::Serving if !machine.is_started => {
                return Some(self.wait_or_fail(ELECTION_TIMEOUT, Problem::SplitCluster(name)));
            }
            Process::Waiting(_) if machine.has_other_history && !machine.is_started && !machine.is_fenced => {
                return Some(self.wait_or_fail(ELECTION_TIMEOUT, Problem::OtherHistory(name)));
            }
            Process::Waiting(_) if self.waits_for_other_runs() => {
                return machine.is_started.then_some(Step::Confirm(at));
            }
            Process::Stopped if machine.is_started => "its process has ended",
            Process::Stopped => "it has no data, and the others have no leader",
            Process::Waiting(reason) => reason,
            Process::Starting | Process::Serving => "it is starting, or does not answer",
        };
        let has_ended = machine.process == Process::Stopped && machine.is_started;
        // After a recovery, a fenced member joins again by itself within moments.
        let stays_fenced = machine.is_fenced && (has_ended || self.state.waited >= ELECTION_TIMEOUT);
        Some(if stays_fenced && self.changes_cluster() && self.serving_cluster().is_some() {
            self.ask(Consent::Discard(name)).unwrap_or(Step::Discard(at))
        } else if !has_ended && !is_overdue {
            Step::Wait(format!("{name} does not serve yet: {reason}"))
        } else {
            self.give_up(at, machine, reason)
        })
    }

    fn give_up(&self, at: usize, machine: &Machine, reason: &str) -> Step {
        if machine.has_previous {
            Step::PutBack(at)
        } else {
            Step::Fail(Problem::DoesNotServe(self.name(at), reason.to_owned()))
        }
    }

    /// A bootstrap or a restore on one machine is done when its member can do nothing more without the other machines.
    fn waits_for_other_runs(&self) -> bool {
        let needs_all = match self.target.scope {
            Scope::Cluster => false,
            Scope::Machine(_) => self.target.restore.is_some(),
            Scope::Bootstrap(_) => true,
        };
        let is_confirmed = self.machines().all(|(_, machine)| !machine.is_started);
        needs_all && (!self.state.all_answer || is_confirmed || self.state.waited >= 2 * ELECTION_TIMEOUT)
    }

    /// Restarts the leader last, so that it hands over only once.
    pub(super) fn restart_outdated(&self) -> Option<Step> {
        let outdated = self.machines().filter(|(_, machine)| !machine.is_current);
        let listed = outdated.filter_map(|(at, machine)| Some((at, machine, self.listed(at)?)));
        let (at, machine, member) = listed.min_by_key(|(_, _, member)| member.is_leader)?;
        let is_unavoidable = self.voters().count() < 3 && self.others_down(member).next().is_none();
        let obstacle = if member.is_learner || self.others_keep_quorum(member) {
            None
        } else if is_unavoidable {
            self.ask(Consent::Pause)
        } else {
            Some(self.refuse_stop(member))
        };
        obstacle.or_else(|| self.pause(member)).or(Some(Step::Restart(at, self.launch(at, machine))))
    }

    pub(super) fn others_down(&self, member: &Member) -> impl Iterator<Item = &Member> {
        self.voters().filter(|other| other.id != member.id && other.serving_for.is_none())
    }

    pub(super) fn others_serving(&self, member: &Member) -> usize {
        self.voters().filter(|other| other.id != member.id && other.serving_for.is_some()).count()
    }

    pub(super) fn others_keep_quorum(&self, member: &Member) -> bool {
        self.others_serving(member) >= quorum(self.voters().count())
    }

    pub(super) fn refuse_stop(&self, member: &Member) -> Step {
        self.wait_or_fail(
            ELECTION_TIMEOUT,
            Problem::NoQuorum(member.name.clone(), names(self.others_down(member))),
        )
    }

    /// Waits until the other voters that serve have done so for [`PAUSE`].
    pub(super) fn pause(&self, member: &Member) -> Option<Step> {
        let mut others = self.voters().filter(|other| other.id != member.id);
        let recent = others.find(|other| other.serving_for.is_some_and(|time| time < PAUSE))?;
        let problem = Problem::DoesNotServe(recent.name.clone(), FAILS_REPEATEDLY.to_owned());
        Some(self.wait_or_fail(self.target.start_timeout + ELECTION_TIMEOUT, problem))
    }
}
