//! The life of one cluster: random changes, each with the runs that apply it, and what must be true after them.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::runner::{Ending, Options, Report, run};
use super::world::{Cluster, Description, Entry, Flaw, Host, Machine, OLDEST_PROGRAM, Settings, World};
use super::{Verdict, require};
use crate::{Consent, Problem, Scope, Step};

const CHANGES: usize = 5;
/// After the faults, one run may still end by putting back a member that they have left half started.
const RUNS_MAX: usize = 2;
/// Long enough for all members to start and to catch up.
const RECOVERY_TIME: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Setting,
    BadSetting,
    Restart,
    Upgrade,
    Rollback,
    RaiseLevel,
    Grow,
    Shrink,
    ReplaceHost,
    LoseData,
    MoveMachine,
    LoseAllData,
    Restore,
    AddSite,
}

const ALL_CHANGES: [Change; 16] = {
    use Change::*;
    [
        Setting,
        BadSetting,
        Restart,
        Upgrade,
        Upgrade,
        Rollback,
        RaiseLevel,
        Grow,
        Grow,
        Shrink,
        ReplaceHost,
        LoseData,
        MoveMachine,
        LoseAllData,
        Restore,
        AddSite,
    ]
};

pub(super) struct Operator {
    pub(super) world: World,
    description: Description,
    has_faults: bool,
    /// The members that were deleted from the description. Their machines keep their data.
    retired: Vec<(String, Host)>,
}

impl Operator {
    pub(super) fn new(seed: u64, has_faults: bool) -> Self {
        let description = Description { program: OLDEST_PROGRAM, ..Description::default() };
        Self { world: World::new(seed), description, has_faults, retired: Vec::new() }
    }

    fn start_cluster(&mut self) -> Verdict {
        for _ in 0..self.pick(&[1, 2, 3, 3, 3, 5]) {
            self.add_member();
        }
        self.description.monitor = self.chance(0.3).then_some(self.description.members[0].1);
        if self.chance(0.15) {
            for at in 0..self.description.members.len() {
                let ending = self.run(&Options { scope: Scope::Bootstrap(at), ..Options::default() })?.ending;
                require(ending == Ending::Done, &format!("`member bootstrap` does not finish: {ending:?}"))?;
            }
        }
        self.apply(&Options::default())
    }

    /// Makes each change without waiting for the last one, or for the end of a fault. That can take the quorum for good, so only
    /// the invariants must hold.
    pub(super) fn work_in_haste(&mut self) -> Verdict {
        self.start_cluster()?;
        for _ in 0..2 * CHANGES {
            self.description.flaw = None;
            let change = self.pick(&ALL_CHANGES);
            // These need the operator to know which members still run.
            if matches!(change, Change::Restore | Change::LoseAllData | Change::AddSite) {
                continue;
            }
            let options = Options { has_faults: true, ..self.edit(change) };
            if self.chance(0.3) {
                self.world.disturb();
            }
            for _ in 0..self.pick(&[0, 1, 1, 2]) {
                // The edits have left no machine with data, and the operator has agreed to another cluster beside the old one.
                if self.run(&options)?.steps.contains(&Step::Ask(Consent::Bootstrap)) {
                    return Ok(());
                }
            }

            if self.chance(0.5) {
                self.world.end_faults();
            }
        }
        Ok(())
    }

    /// Applies each change to its end.
    pub(super) fn work(&mut self) -> Verdict {
        self.start_cluster()?;
        for _ in 0..CHANGES {
            let (change, before) = (self.pick(&ALL_CHANGES), self.description.clone());
            let mut options = self.edit(change);
            // A loss counts on the quorum of the cluster as it is, so only harmless edits come on top of another.
            if change != Change::BadSetting && change != Change::RaiseLevel && self.chance(0.3) {
                if self.has_faults {
                    self.run_with_faults(&options)?;
                }
                let second = self.pick(&[Change::Setting, Change::Upgrade]);
                if change != Change::Rollback {
                    options.restarts |= self.edit(second).restarts;
                }
            }
            if self.description.flaw.is_some() || self.description.program < self.level() {
                self.apply_bad_change()?;
                self.description = before;
            } else if matches!(change, Change::Setting | Change::Upgrade | Change::Rollback)
                && self.chance(0.3)
            {
                self.apply_by_hand()?;
            }
            self.apply(&options)?;
        }
        Ok(())
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.world.rng).expect("there is a choice")
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.world.rng.random_bool(probability)
    }

    fn level(&self) -> u32 {
        self.world.clusters.last().map_or(0, |cluster| cluster.level)
    }

    fn add_member(&mut self) {
        let returning = if self.chance(0.6) { self.retired.pop() } else { None };
        let member = returning.unwrap_or_else(|| {
            let host = self.world.new_machine();
            (format!("node{host}"), host)
        });
        self.description.members.push(member);
    }

    fn edit(&mut self, change: Change) -> Options {
        let (count, mut options) = (self.description.members.len(), Options::default());
        let at = self.world.rng.random_range(0..count);
        let host = self.description.members[at].1;
        let can_lose_one = count >= 3;
        match change {
            Change::Setting => self.description.revision += 1,
            Change::BadSetting => {
                let flaw = self.pick(&[Flaw::Invalid, Flaw::Exits, Flaw::ExitsAfterServing, Flaw::Hangs]);
                self.description.flaw = Some((flaw, self.pick(&[None, Some(host)])));
                self.description.revision += 1;
            }
            Change::Restart => options.restarts = true,
            Change::Upgrade => self.description.program += 1,
            Change::Rollback => self.description.program = OLDEST_PROGRAM.max(self.description.program - 1),
            Change::RaiseLevel => options.raises_level = true,
            Change::Grow => (count..5.min(count + self.pick(&[1, 2]))).for_each(|_| self.add_member()),
            Change::Shrink if can_lose_one && self.chance(0.3) => {
                self.description.members.remove(at);
                self.lose_machine(host);
            }
            Change::Shrink => {
                for _ in 0..self.pick(&[1, 2]).min(count - 1) {
                    self.retired.push(self.description.members.remove(at % self.description.members.len()));
                }
            }
            // A single member would leave no described host at which the cluster can be found.
            Change::ReplaceHost if count > 1 => {
                self.description.members[at].1 = self.world.new_machine();
                if self.chance(0.5) {
                    self.description.members[at].0 = format!("node{}", self.description.members[at].1);
                }
                if can_lose_one && self.chance(0.5) {
                    self.lose_machine(host);
                }
            }
            Change::LoseData if can_lose_one => self.lose_data(host),
            Change::MoveMachine if can_lose_one => {
                let new = self.world.new_machine();
                *self.world.machine(new) =
                    Machine { process: None, ..std::mem::take(self.world.machine(host)) };
                self.description.members[at].1 = new;
            }
            Change::LoseAllData => {
                self.stop_undescribed();
                self.description.hosts().into_iter().for_each(|host| self.lose_data(host));
            }
            Change::Restore => {
                for at in 0..count {
                    match self.world.rng.random_range(0..8) {
                        0 => self.lose_data(self.description.members[at].1),
                        1 => self.description.members[at].1 = self.world.new_machine(),
                        _ => {}
                    }
                }
                self.stop_undescribed();
                options.restore = Some(self.world.new_number());
            }
            Change::AddSite => self.add_other_site(),
            Change::ReplaceHost | Change::LoseData | Change::MoveMachine => {}
        }
        self.world.note(&format!("CHANGE {change:?} (host {host}) to {:?}", self.description));
        // A plan cannot know that a voter of another site is only in an election.
        let has_sites =
            self.world.clusters.iter().flat_map(Cluster::voters).any(|entry| entry.is_of_other_site);
        let time = if has_sites { RECOVERY_TIME } else { self.world.ticks(1..=10) };
        self.world.pass(time);
        options
    }

    fn lose_machine(&mut self, host: Host) {
        *self.world.machine(host) = Machine::default();
    }

    /// Either the whole machine is new, or only its data directory is empty.
    fn lose_data(&mut self, host: Host) {
        if self.chance(0.5) {
            return self.lose_machine(host);
        }
        self.world.stop(host);
        self.world.machine(host).disk = None;
    }

    fn stop_undescribed(&mut self) {
        let hosts = self.description.hosts();
        for host in
            self.world.machines.keys().copied().filter(|host| !hosts.contains(host)).collect::<Vec<_>>()
        {
            self.world.stop(host);
        }
    }

    /// Adds a member that some other description is for, and whose program holds no level back.
    fn add_other_site(&mut self) {
        let (host, cluster) = (self.world.new_machine(), self.world.clusters.len() - 1);
        let is_learner = self.description.members.len() < 3 || self.chance(0.6);
        let entry = Entry { id: host, host, is_learner, is_of_other_site: true, ..Entry::default() };
        self.world.clusters[cluster].list.push(entry);
        let disk = self.world.disk_for(cluster, host);
        let settings =
            Settings { name: format!("far{host}"), host, program: 99, ..self.description.settings(0) };
        *self.world.machine(host) =
            Machine { disk: Some(disk), settings: Some(settings), ..Machine::default() };
        self.world.start(host, false);
        self.world.pass(RECOVERY_TIME);
    }

    fn run(&mut self, options: &Options) -> Verdict<Report> {
        run(&mut self.world, &self.description, options)
    }

    fn run_with_faults(&mut self, options: &Options) -> Verdict {
        for _ in 0..self.pick(&[1, 2, 4]) {
            if self.chance(0.4) {
                self.world.disturb();
            }
            let refuses_consents = self.chance(0.15);
            self.run(&Options { has_faults: true, refuses_consents, ..options.clone() })?;
            let time = self.world.ticks(0..=8);
            self.world.pass(time);
        }
        self.world.end_faults();
        self.world.pass(RECOVERY_TIME);
        Ok(())
    }

    fn apply(&mut self, options: &Options) -> Verdict {
        if self.has_faults {
            self.run_with_faults(options)?;
        }
        let mut report = self.run(options)?;
        for _ in 1..RUNS_MAX {
            if self.has_faults && report.ending != Ending::Done {
                self.world.pass(RECOVERY_TIME);
                report = self.run(options)?;
            }
        }
        require(report.ending == Ending::Done, &format!("the runs do not converge: {:?}", report.ending))?;
        require(self.has_faults || report.plans <= 1, "a run takes a step that its plan has not shown")?;
        self.world.check_is_described(&self.description)?;
        require(
            !options.raises_level || self.level() == self.description.program,
            "the level has not risen",
        )?;
        for options in [Options { restarts: false, ..options.clone() }, Options::default()] {
            let again = self.run(&options)?;
            require(again.ending == Ending::Done && again.steps.is_empty(), "one more run has a step")?;
        }
        Ok(())
    }

    /// Runs `member` on one machine after the other.
    fn apply_by_hand(&mut self) -> Verdict {
        for at in 0..self.description.members.len() {
            let options = Options { scope: Scope::Machine(at), ..Options::default() };
            if self.has_faults {
                self.run_with_faults(&options)?;
            }
            let ending = self.run(&options)?.ending;
            require(ending == Ending::Done, &format!("`member` does not finish: {ending:?}"))?;
        }
        self.world.check_is_described(&self.description)
    }

    /// The run must end at the first member that cannot have the change, and leave all members serving.
    fn apply_bad_change(&mut self) -> Verdict {
        if self.has_faults {
            self.run_with_faults(&Options::default())?;
            // The operator may also take the change back at once.
            if self.chance(0.3) {
                return Ok(());
            }
        }
        let Report { ending, steps, .. } = self.run(&Options::default())?;
        let is_expected = match (self.description.flaw, &ending) {
            (None, Ending::Failed(Problem::BelowLevel(..)))
            | (Some((Flaw::Invalid, _)), Ending::Failed(Problem::InvalidSettings(..))) => {
                !steps.iter().any(|step| matches!(step, Step::Restart(..)))
            }
            (Some((flaw, _)), Ending::Failed(Problem::PutBack(_))) => flaw != Flaw::Invalid,
            _ => false,
        };
        require(is_expected, &format!("a bad change ends with {ending:?}"))?;
        self.world.pass(RECOVERY_TIME);
        let is_sound = |host: &Host| {
            let machine = &self.world.machines[host];
            machine.serves() && machine.settings.as_ref().is_some_and(|own| own.flaw.is_none())
        };
        require(self.description.hosts().iter().all(is_sound), "a member keeps bad settings")
    }
}
