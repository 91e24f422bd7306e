//! A restore: the backup is tried on all machines, then all members stop, then all are restored. The later phases start them.

use super::{ELECTION_TIMEOUT, Planner, quorum};
use crate::problem::Problem;
use crate::state::{Check, Data, Machine, Process};
use crate::step::{Consent, Step};

impl Planner<'_> {
    pub(super) fn restore(&self) -> Option<Step> {
        let Some(identity) = &self.target.restore else { return self.refuse_unfinished_restore() };
        let is_restored = |machine: &Machine| {
            machine.data == Data::Own
                && machine.restored.as_ref().is_some_and(|last| last.identity == *identity)
        };
        // Once the restored cluster serves, other machines get their data from it.
        let is_serving =
            self.machines().any(|(at, machine)| is_restored(machine) && self.serving_for(at).is_some());
        let pending = || {
            self.machines().filter(|(at, machine)| {
                let has_joined =
                    machine.data == Data::Empty || machine.is_started || self.serving_for(*at).is_some();
                !(is_restored(machine) || is_serving && has_joined)
            })
        };
        let (first, first_machine) = pending().next()?;

        if let Some((at, _)) = self.machines().find(|(_, machine)| is_restored(machine) && has_run(machine))
            && !is_serving
        {
            let restored: Vec<_> = self.machines().filter(|(_, machine)| is_restored(machine)).collect();
            return Some(self.start_restored(&restored).unwrap_or_else(|| {
                let is_starting = restored.iter().any(|(_, machine)| machine.is_started);
                let timeout = if is_starting { self.target.start_timeout } else { ELECTION_TIMEOUT };
                self.wait_or_fail(timeout, Problem::RestoredBefore(self.name(at)))
            }));
        }
        let untested = || pending().find(|(_, machine)| !machine.is_backup_tested);
        // On one machine, the restore stops the member itself, and starts it again if it fails.
        let running =
            || pending().find(|(_, machine)| machine.process != Process::Stopped && self.changes_cluster());
        // The machines that need no restore can still get other settings.
        let mut outdated = self
            .machines()
            .filter(|(at, machine)| !machine.is_current && pending().all(|(other, _)| other != *at));
        // A mistyped host can be a machine of another cluster. `member` asks its own question.
        let foreign =
            pending().filter(|(_, machine)| machine.data == Data::OtherCluster && self.changes_cluster());
        foreign
            .filter_map(|(at, _)| self.ask(Consent::Discard(self.name(at))))
            .chain(pending().filter_map(|(at, machine)| self.check_before_restore(at, machine)))
            .next()
            .or_else(|| outdated.find_map(|(at, machine)| self.check_machine(at, machine)))
            .or_else(|| untested().map(|(at, machine)| Step::TestBackup(at, self.launch(at, machine))))
            .or_else(|| running().map(|(at, _)| Step::Stop(at)))
            .or(Some(Step::Restore(first, self.launch(first, first_machine))))
    }

    /// A run that was killed between its starts leaves a restored majority that cannot serve until the rest of it runs.
    fn start_restored(&self, restored: &[(usize, &Machine)]) -> Option<Step> {
        let is_majority = restored.len() >= quorum(self.target.members.len());
        let &(at, machine) = restored.iter().find(|(_, machine)| is_majority && !has_run(machine))?;
        self.check_machine(at, machine).or(Some(Step::Start(at, self.launch(at, machine))))
    }

    /// The check also reads the old data, which may be damaged or too new. So it counts only if that data is in use.
    fn check_before_restore(&self, at: usize, machine: &Machine) -> Option<Step> {
        let is_readable = machine.process == Process::Serving && machine.program_level >= self.level();
        match &machine.check {
            Check::Pending if machine.data == Data::Own => Some(Step::Check(at, self.launch(at, machine))),
            Check::Failed(report) if is_readable && machine.data == Data::Own => {
                Some(Step::Fail(Problem::InvalidSettings(self.name(at), report.clone())))
            }
            _ => None,
        }
    }

    fn refuse_unfinished_restore(&self) -> Option<Step> {
        let with_data = || self.machines().filter(|(_, machine)| machine.data == Data::Own);
        let (at, last) = with_data().find_map(|(at, machine)| {
            Some((at, machine.restored.as_ref().filter(|last| !last.is_started)?))
        })?;
        let has_same =
            |machine: &Machine| machine.restored.as_ref().is_some_and(|own| own.identity == last.identity);
        let has_served =
            self.machines().any(|(at, machine)| has_same(machine) && self.serving_for(at).is_some());
        let is_unfinished = !has_served && self.machines().any(|(_, machine)| !has_same(machine));
        is_unfinished.then(|| Step::Fail(Problem::UnfinishedRestore(self.name(at))))
    }
}

fn has_run(machine: &Machine) -> bool {
    machine.restored.as_ref().is_some_and(|last| last.is_started)
}
