//! The phases that stop no member that serves: refusals, copies, the checks of the settings, and the bootstrap.

use super::Planner;
use crate::problem::Problem;
use crate::state::{Check, Data, Machine, Process, Scope};
use crate::step::{Consent, Launch, Step};

impl Planner<'_> {
    pub(super) fn refuse(&self) -> Option<Step> {
        let of_machines = self.machines().find_map(|(at, machine)| self.misfit(at, machine));
        of_machines.or_else(|| self.needed_machine()).or_else(|| self.unsafe_setting()).map(Step::Fail)
    }

    fn misfit(&self, at: usize, machine: &Machine) -> Option<Problem> {
        let name = self.name(at);
        match (&machine.data, &machine.conflict) {
            (Data::OtherMember(other), _) if !self.is_left_over(at, machine, other) => {
                Some(Problem::OtherMember(name, other.clone()))
            }
            (Data::OtherCluster, _) if self.target.restore.is_none() => Some(Problem::OtherCluster(name)),
            (_, Some(conflict)) => Some(Problem::Conflict(name, conflict.clone())),
            _ => None,
        }
    }

    /// Whether the data is that of a member which has left the cluster, on a machine that is to join under another name.
    fn is_left_over(&self, at: usize, machine: &Machine, owner: &str) -> bool {
        self.changes_cluster()
            && self.target.restore.is_none()
            && self.serving_cluster().is_some()
            && self.listed(at).is_none()
            && machine.process != Process::Serving
            && self.members().iter().all(|member| member.name != owner)
    }

    /// A run goes on without a machine only if its member is listed and down. A member that serves would be left with other
    /// settings, and an unlisted host may be a slip of the pen.
    fn needed_machine(&self) -> Option<Problem> {
        let is_needed = |at: usize| {
            if self.target.restore.is_some() {
                self.machines().count() < super::quorum(self.target.members.len())
            } else if self.state.cluster.is_some() {
                self.listed(at).is_none_or(|member| member.serving_for.is_some())
            } else {
                self.machines().all(|(_, machine)| machine.data == Data::Empty)
            }
        };
        self.unreachable().find(|(at, _)| is_needed(*at)).map(|(_, problem)| problem)
    }

    fn unsafe_setting(&self) -> Option<Problem> {
        let changes_program = self.machines().any(|(_, machine)| machine.changes_program);
        if self.target.raises_level && changes_program {
            return Some(Problem::CannotRaiseLevel);
        }
        // A restore replaces the data, and its level.
        if self.target.restore.is_some() {
            return None;
        }
        let below_level = |(at, machine): (usize, &Machine)| {
            let (supported, level) = machine.program_level.zip(self.level())?;
            (supported < level).then(|| Problem::BelowLevel(self.name(at), supported, level))
        };
        self.machines().find_map(below_level).or_else(|| {
            let quota = self.target.quota_bytes?;
            let mut lowered = self.members().iter().filter(|member| quota < member.quota_bytes);
            let full = lowered.find(|member| quota <= member.size_bytes && self.is_described(member))?;
            Some(Problem::QuotaBelowData(full.name.clone(), full.size_bytes, quota))
        })
    }

    pub(super) fn install(&self) -> Option<Step> {
        let copy = self.machines().find(|(_, machine)| machine.program_level.is_none());
        copy.map(|(at, _)| Step::CopyProgram(at)).or_else(|| {
            self.machines().find(|(_, machine)| !machine.has_files).map(|(at, _)| Step::InstallFiles(at))
        })
    }

    pub(super) fn bootstrap(&self) -> Option<Step> {
        let with_data = self.machines().find(|(_, machine)| machine.data != Data::Empty);
        match self.target.scope {
            Scope::Cluster if with_data.is_some() || self.state.cluster.is_some() => return None,
            Scope::Cluster => {}
            Scope::Machine(at) => {
                let is_alone = with_data.is_none() && self.state.cluster.is_none();
                let is_waiting = self.machines().any(|(_, machine)| machine.is_started);
                return (is_alone && !is_waiting).then(|| Step::Fail(Problem::NoData(self.name(at))));
            }
            Scope::Bootstrap(at) => match with_data {
                // Only an empty machine is checked, so data after the check is that of the new cluster.
                Some((_, machine)) if machine.check == Check::Pending => {
                    return Some(Step::Fail(Problem::HasData(self.name(at))));
                }
                Some(_) => return None,
                None => {}
            },
        }
        if !self.target.is_protected {
            return Some(Step::Fail(Problem::Unprotected));
        }
        let has_run = !self.target.is_new || self.machines().any(|(_, machine)| machine.served_as.is_some());
        if let Some(ask) = self.ask(Consent::Bootstrap).filter(|_| has_run && self.changes_cluster()) {
            return Some(ask);
        }
        // A member that waits since an earlier run may have been restarted, and so have lost its permission to bootstrap.
        let is_waiting = |machine: &Machine| {
            // On one machine, the run confirms a member that still waits for the others.
            let is_confirmed =
                machine.is_current && machine.served_as.is_some() && machine.process != Process::Stopped;
            machine.is_started || is_confirmed && !self.changes_cluster()
        };
        let pending = || self.machines().filter(|(_, machine)| !is_waiting(machine));
        let launch = Launch { bootstraps: true, lists_cluster: false };
        pending()
            .find_map(|(at, machine)| match &machine.check {
                Check::Pending => Some(Step::Check(at, launch)),
                Check::Failed(report) => {
                    Some(Step::Fail(Problem::InvalidSettings(self.name(at), report.clone())))
                }
                Check::Passed => None,
            })
            .or_else(|| pending().next().map(|(at, _)| Step::Start(at, launch)))
    }

    /// Checks the settings on every machine whose member will start.
    pub(super) fn check(&self) -> Option<Step> {
        let will_start = |(at, machine): &(usize, &Machine)| {
            // Data that will be moved aside would fail the check, which follows that step.
            let is_stale = machine.data != Data::Empty
                && self.needs_member_change(*at, machine)
                && self.moved_member(*at, machine).is_none()
                || machine.is_fenced && self.changes_cluster() && self.serving_cluster().is_some();
            let is_restored = self.target.restore.is_some() && machine.is_backup_tested;
            (!machine.is_current || machine.process == Process::Stopped) && !is_stale && !is_restored
        };
        self.machines().filter(will_start).find_map(|(at, machine)| self.check_machine(at, machine))
    }

    pub(super) fn check_machine(&self, at: usize, machine: &Machine) -> Option<Step> {
        match &machine.check {
            Check::Pending => Some(Step::Check(at, self.launch(at, machine))),
            // A stopped member may start with its own settings all the same, for example without its archive.
            Check::Failed(report) if !machine.is_current => {
                Some(Step::Fail(Problem::InvalidSettings(self.name(at), report.clone())))
            }
            _ => None,
        }
    }
}
