//! The order of the work, and the questions that all its phases ask of the state.
//!
//! Each phase returns a step, or `None` if it has nothing to do. So a later phase can rely on the earlier ones.

mod membership;
mod prepare;
mod restart;
mod restore;

use std::time::Duration;

use crate::problem::Problem;
use crate::state::{Cluster, Data, Machine, Member, Process, Scope, State, Target};
use crate::step::{Consent, Launch, Step};

/// How long the other members must have served before one is stopped. Client libraries avoid a failed member for a while.
pub const PAUSE: Duration = Duration::from_secs(3);
/// During an election, all members fail their probe for a moment. After this time, such a failure counts.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The next step from `state` towards `target`.
pub fn next_step(target: &Target, state: &State) -> Step {
    let planner = Planner { target, state };
    let phases = [
        Planner::end_after_put_back,
        Planner::refuse,
        Planner::install,
        Planner::restore,
        Planner::bootstrap,
        Planner::check,
        Planner::start_stopped,
        Planner::await_members,
        Planner::change_members,
        Planner::restart_outdated,
        Planner::monitor,
        Planner::report_unreachable,
        Planner::raise_level,
    ];
    phases.iter().find_map(|phase| phase(&planner)).unwrap_or(Step::Done)
}

struct Planner<'a> {
    target: &'a Target,
    state: &'a State,
}

impl<'a> Planner<'a> {
    fn name(&self, at: usize) -> String {
        self.target.members[at].name.clone()
    }

    fn changes_cluster(&self) -> bool {
        self.target.scope == Scope::Cluster
    }

    /// The machines that were reached, with their positions.
    fn machines(&self) -> impl Iterator<Item = (usize, &'a Machine)> + use<'a> {
        self.state.machines.iter().enumerate().filter_map(|(at, machine)| Some((at, machine.as_ref().ok()?)))
    }

    /// The machines that the run should have reached, each with its problem.
    fn unreachable(&self) -> impl Iterator<Item = (usize, Problem)> {
        self.state.machines.iter().enumerate().filter(|_| self.changes_cluster()).filter_map(
            |(at, machine)| Some((at, Problem::Unreachable(self.name(at), machine.as_ref().err()?.clone()))),
        )
    }

    fn members(&self) -> &'a [Member] {
        self.state.cluster.as_ref().map_or(&[], |cluster| &cluster.members)
    }

    fn voters(&self) -> impl Iterator<Item = &'a Member> + use<'a> {
        self.members().iter().filter(|member| !member.is_learner)
    }

    /// The member list, if it is known to be current.
    fn serving_cluster(&self) -> Option<&'a Cluster> {
        self.state.cluster.as_ref().filter(|cluster| cluster.has_leader)
    }

    fn listed(&self, at: usize) -> Option<&'a Member> {
        self.members().iter().find(|member| member.host == self.target.members[at].host)
    }

    fn is_described(&self, member: &Member) -> bool {
        self.target.members.iter().any(|described| described.host == member.host)
    }

    fn serving_for(&self, at: usize) -> Option<Duration> {
        self.listed(at)?.serving_for
    }

    /// Whether the member list must change before this machine's member can serve.
    fn needs_member_change(&self, at: usize, machine: &Machine) -> bool {
        if self.serving_cluster().is_none() {
            return false;
        }
        match (self.listed(at), &machine.data) {
            // It is replacing itself, or joins by `auto-rejoin`.
            (_, Data::Empty) if machine.is_started => false,
            (None, Data::Empty) => self.changes_cluster(),
            (None, _) => true,
            (Some(member), Data::Empty) => {
                member.has_started
                    && member.serving_for.is_none()
                    && (member.is_learner || !self.target.replaces_itself)
            }
            (Some(_), _) => false,
        }
    }

    fn level(&self) -> Option<u32> {
        self.state.cluster.as_ref()?.level
    }

    fn launch(&self, at: usize, machine: &Machine) -> Launch {
        let has_other_list = self.members().len() != self.target.members.len()
            || !self.members().iter().all(|member| self.is_described(member));
        Launch {
            bootstraps: false,
            lists_cluster: machine.data == Data::Empty
                && self.target.restore.is_none()
                && self.listed(at).is_some()
                && has_other_list,
        }
    }

    fn ask(&self, consent: Consent) -> Option<Step> {
        (!self.state.consents.contains(&consent)).then_some(Step::Ask(consent))
    }

    /// Waits, and fails with `problem` if `timeout` passes without a step.
    fn wait_or_fail(&self, timeout: Duration, problem: Problem) -> Step {
        if self.state.waited < timeout { Step::Wait(String::new()) } else { Step::Fail(problem) }
    }

    fn end_after_put_back(&self) -> Option<Step> {
        let (at, machine) = self.machines().find(|(_, machine)| machine.is_put_back)?;
        let problem = Problem::PutBack(self.name(at));
        // While nobody served, the run may have given the new settings to further members.
        let mut unconfirmed = self.machines().filter(|(_, other)| other.has_previous && !other.is_put_back);
        if let Some((at, other)) =
            unconfirmed.find(|(at, _)| self.serving_for(*at).is_none_or(|time| time < PAUSE))
        {
            let may_serve = other.process != Process::Stopped
                && self.serving_cluster().is_some()
                && self.state.waited < self.target.start_timeout;
            return Some(if may_serve { Step::Wait(String::new()) } else { Step::PutBack(at) });
        }
        Some(match machine.process {
            Process::Serving | Process::Stopped => Step::Fail(problem),
            Process::Starting | Process::Waiting(_) => self.wait_or_fail(self.target.start_timeout, problem),
        })
    }

    fn monitor(&self) -> Option<Step> {
        self.machines().find(|(_, machine)| machine.needs_monitoring).map(|(at, _)| Step::Monitor(at))
    }

    fn report_unreachable(&self) -> Option<Step> {
        self.unreachable().next().map(|(_, problem)| Step::Fail(problem))
    }

    /// It comes last, because it cannot be undone.
    fn raise_level(&self) -> Option<Step> {
        let is_lower = self.machines().any(|(_, machine)| self.level() < machine.program_level);
        (self.target.raises_level && is_lower).then_some(Step::RaiseLevel)
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

fn names<'a>(members: impl Iterator<Item = &'a Member>) -> String {
    members.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ")
}
