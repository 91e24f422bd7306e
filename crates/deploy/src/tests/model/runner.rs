//! One run of `apply` or `member`: its loop, and the effect of each step.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt as _;

use super::observer::host_name;
use super::world::{Cluster, Description, Disk, Entry, Flaw, Host, OLDEST_PROGRAM, TICK, World};
use super::{Verdict, require};
use crate::{
    Check, Data, DescribedMember, Launch, Problem, Restored, Scope, State, Step, Target, next_step, plan,
};

const START_TIMEOUT: Duration = Duration::from_secs(20);
const MEMBER_CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
const REPEATS_MAX: usize = 3;
const RUN_TIME_MAX: Duration = Duration::from_mins(20);

#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(super) struct Options {
    pub(super) scope: Scope,
    pub(super) raises_level: bool,
    pub(super) restarts: bool,
    /// The name of a backup.
    pub(super) restore: Option<u64>,
    pub(super) refuses_consents: bool,
    pub(super) has_faults: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Done,
    Failed(Problem),
    /// The run was killed, has lost a connection or lacked a consent, or a step has failed.
    Aborted(&'static str),
}

#[derive(Debug)]
pub(super) struct Report {
    pub(super) ending: Ending,
    pub(super) steps: Vec<Step>,
    /// How often the operator had to agree to a plan.
    pub(super) plans: usize,
}

/// What a run remembers of a machine.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts of a run")]
pub(super) struct Notes {
    pub(super) check: Check,
    pub(super) must_restart: bool,
    pub(super) is_backup_tested: bool,
    pub(super) is_started: bool,
    pub(super) is_put_back: bool,
}

pub(super) struct Run<'a> {
    pub(super) world: &'a mut World,
    pub(super) description: &'a Description,
    options: &'a Options,
    pub(super) target: Target,
    pub(super) state: State,
    /// The hosts to which the run has connected at its start.
    pub(super) reached: Vec<Host>,
    pub(super) notes: Vec<Notes>,
    /// The data of the member that has given its list.
    pub(super) list: Option<Disk>,
    /// By a member's id and the start of its process.
    pub(super) serving_since: BTreeMap<(u64, Duration), Duration>,
    pub(super) last_step: Duration,
    pub(super) last_served: Duration,
    steps: Vec<Step>,
    plans: usize,
}

pub(super) fn run(world: &mut World, description: &Description, options: &Options) -> Verdict<Report> {
    world.note(&format!("RUN {options:?}"));
    let hosts = description.hosts();
    let reached = match options.scope {
        Scope::Cluster => hosts.clone(),
        Scope::Machine(at) | Scope::Bootstrap(at) => vec![hosts[at]],
    };
    let members = description.members.iter();
    let target = Target {
        members: members
            .map(|(name, host)| DescribedMember { name: name.clone(), host: host_name(*host) })
            .collect(),
        scope: options.scope,
        is_new: !world.is_marked_started,
        is_protected: true,
        replaces_itself: world.auto_replace,
        raises_level: options.raises_level,
        restore: options.restore.map(|backup| format!("{backup} for {hosts:?}")),
        start_timeout: START_TIMEOUT,
        ..Target::default()
    };
    let mut run = Run {
        reached: reached.into_iter().filter(|host| world.machines[host].has_ssh()).collect(),
        last_step: world.now,
        last_served: world.now,
        world,
        description,
        options,
        target,
        state: State::default(),
        notes: vec![Notes { must_restart: options.restarts, ..Notes::default() }; hosts.len()],
        list: None,
        serving_since: BTreeMap::new(),
        steps: Vec::new(),
        plans: 0,
    };
    let ending = run.converge().inspect_err(|_| run.world.note(&format!("{:?}", run.state)))?;
    run.world.note(&format!("END {ending:?}"));
    Ok(Report { ending, steps: run.steps, plans: run.plans })
}

impl Run<'_> {
    pub(super) fn is_reached(&self, host: Host) -> bool {
        self.reached.contains(&host)
    }

    pub(super) fn host(&self, at: usize) -> Host {
        self.description.members[at].1
    }

    fn strikes(&mut self, probability: f64) -> bool {
        self.options.has_faults && self.world.rng.random_bool(probability)
    }

    fn is_connected(&self) -> bool {
        self.reached.iter().all(|host| self.world.machines[host].has_ssh())
    }

    fn converge(&mut self) -> Verdict<Ending> {
        let (begin, mut agreed) = (self.world.now, Vec::new());
        loop {
            require(self.world.now < begin + RUN_TIME_MAX, "a run does not end")?;
            if self.strikes(0.02) {
                self.world.disturb();
            }
            if !self.is_connected() {
                return Ok(Ending::Aborted("a connection is lost"));
            }
            self.observe();
            if self.state.machines.iter().flatten().any(|machine| machine.data == Data::Own) {
                (self.target.is_new, self.world.is_marked_started) = (false, true);
            }
            let step = next_step(&self.target, &self.state);
            if self.target.scope == Scope::Cluster && !step.is_covered_by(&agreed) {
                self.plans += 1;
                agreed = plan(&self.target, &self.state);
                self.world.note(&format!("plan {agreed:?}"));
                require(matches!(agreed.last(), Some(Step::Done | Step::Fail(_))), "a plan does not end")?;
            }
            match step {
                Step::Done => return Ok(Ending::Done),
                Step::Fail(problem) => return Ok(Ending::Failed(problem)),
                Step::Wait(_) => self.world.pass(TICK),
                step => {
                    if let Some(reason) = self.take(step)? {
                        return Ok(Ending::Aborted(reason));
                    }
                }
            }
        }
    }

    /// Returns the reason if the run ends.
    fn take(&mut self, step: Step) -> Verdict<Option<&'static str>> {
        self.world.note(&format!("  {step:?}"));
        self.check_step(&step)?;
        if self.steps.iter().filter(|done| **done == step).count() >= REPEATS_MAX {
            return require(self.options.has_faults, "a step has no effect")
                .map(|()| Some("a step has no effect"));
        }
        if self.strikes(0.02) {
            return Ok(Some("killed before the step"));
        }
        // The planner cannot know of a fault that follows its observation.
        if self.strikes(0.02) {
            self.world.disturb();
        }
        let result = match (&step, step.machine()) {
            _ if !self.is_connected() => Err("a connection is lost"),
            (Step::Ask(_), _) if self.options.refuses_consents => Err("a consent is refused"),
            (Step::Ask(consent), _) => {
                self.state.consents.insert(consent.clone());
                Ok(true)
            }
            (_, Some(at)) => self.execute(&step, at).map(|()| true),
            (_, None) => self.change_members(&step),
        };
        let time = self.world.ticks(1..=2);
        self.world.pass(time);
        match result {
            Err(reason) => return Ok(Some(reason)),
            Ok(false) if self.state.waited >= MEMBER_CHANGE_TIMEOUT => {
                return Ok(Some("the cluster refuses"));
            }
            Ok(false) => return Ok(None),
            Ok(true) => self.steps.push(step),
        }
        self.last_step = self.world.now;
        Ok(self.strikes(0.04).then_some("killed after the step"))
    }

    fn execute(&mut self, step: &Step, at: usize) -> Result<(), &'static str> {
        let (host, described) = (self.host(at), self.description.settings(at));
        let (machine, notes) = (self.world.machine(host), &mut self.notes[at]);
        match step {
            Step::CopyProgram(_) => drop(machine.programs.insert(described.program)),
            Step::InstallFiles(_) => machine.files = Some(self.description.clone()),
            Step::Check(..) => {
                let is_too_old = machine.disk.as_ref().is_some_and(|disk| described.program < disk.level);
                notes.check = if described.flaw == Some(Flaw::Invalid) || is_too_old {
                    Check::Failed("invalid".to_owned())
                } else {
                    Check::Passed
                };
            }
            Step::Start(_, launch) | Step::Restart(_, launch) => {
                machine.restored.iter_mut().for_each(|restored| restored.is_started = true);
                (notes.is_started, notes.must_restart) = (true, false);
                self.install(at, *launch);
                self.world.start(host, launch.bootstraps);
            }
            Step::Confirm(_) => {
                (machine.previous, machine.owner, notes.is_started) =
                    (None, Some((described.name, host)), false);
            }
            Step::PutBack(_) => {
                notes.is_put_back = true;
                machine.settings = machine.previous.take().or(machine.settings.take());
                self.world.start(host, false);
            }
            Step::Discard(_) => {
                (notes.check, notes.is_started) = (Check::Pending, false);
                self.world.stop(host);
                self.world.machine(host).disk = None;
            }
            Step::TestBackup(..) if described.flaw == Some(Flaw::Invalid) => {
                return Err("the trial has failed");
            }
            Step::TestBackup(..) => notes.is_backup_tested = true,
            Step::Stop(_) => self.world.stop(host),
            Step::Restore(_, launch) => self.restore(at, *launch),
            Step::Monitor(_) => machine.monitors = Some(described.initial_cluster),
            _ => unreachable!("the caller passes only steps on a machine"),
        }
        Ok(())
    }

    /// The machine keeps the oldest settings until a confirmation.
    fn install(&mut self, at: usize, launch: Launch) {
        let mut settings = self.description.settings(at);
        if launch.lists_cluster {
            settings.initial_cluster =
                self.list.iter().flat_map(|disk| &disk.list).map(|entry| entry.host).collect();
        }
        let machine = self.world.machine(settings.host);
        machine.previous = machine.previous.take().or(machine.settings.replace(settings));
    }

    fn restore(&mut self, at: usize, launch: Launch) {
        let (name, host) = self.description.members[at].clone();
        let identity = self.target.restore.clone().expect("only a restore has this step");
        let known =
            self.world.clusters.iter().position(|cluster| cluster.restore.as_ref() == Some(&identity));
        let cluster = known.unwrap_or(self.world.clusters.len());
        if known.is_none() {
            self.world.clusters.push(Cluster {
                restore: Some(identity.clone()),
                ..Cluster::new(&self.description.hosts(), OLDEST_PROGRAM)
            });
        }
        self.world.stop(host);
        self.install(at, launch);
        let disk = self.world.disk_for(cluster, host);
        let machine = self.world.machine(host);
        (machine.disk, machine.previous, machine.owner) = (Some(disk), None, Some((name, host)));
        machine.restored = Some(Restored { identity, is_started: false });
    }

    /// Returns whether the cluster has accepted the change. It does not guard its quorum, which is the planner's job here.
    fn change_members(&mut self, step: &Step) -> Result<bool, &'static str> {
        let cluster = self.list.as_ref().expect("the members change only in a cluster that was seen").cluster;
        if let Step::Remove { id, stops_first: true, .. } = step {
            self.retire(*id);
            if self.strikes(0.1) {
                return Err("killed before the removal");
            }
        }
        if self.world.clusters[cluster].leader.is_none() {
            return Ok(false);
        }
        let (id, hosts) = (self.world.new_number(), self.description.hosts());
        let list = &mut self.world.clusters[cluster].list;
        match step {
            Step::AddLearner(at) => {
                list.push(Entry { id, host: hosts[*at], is_learner: true, ..Entry::default() });
            }
            Step::UpdatePeerUrl(at, id) => {
                list.iter_mut().filter(|entry| entry.id == *id).for_each(|entry| entry.host = hosts[*at]);
            }
            Step::Promote(at, _) if !self.world.machines[&hosts[*at]].serves() => return Ok(false),
            Step::Promote(_, id) => {
                list.iter_mut().filter(|entry| entry.id == *id).for_each(|entry| entry.is_learner = false);
            }
            Step::Remove { id, .. } => {
                list.retain(|entry| entry.id != *id);
                self.world.hand_over(cluster);
                if self.strikes(0.1) {
                    return Err("killed after the removal");
                }
                self.retire(*id);
            }
            Step::RaiseLevel => {
                let lowest = list.iter().map(|entry| entry.program).min();
                let level = lowest
                    .filter(|level| *level >= self.description.program)
                    .ok_or("a member holds it back")?;
                self.world.clusters[cluster].level = level;
            }
            _ => unreachable!("the caller passes only calls of the cluster"),
        }
        Ok(true)
    }

    /// Stops a member on a machine that has left the description.
    fn retire(&mut self, id: u64) {
        let entry = self.list.iter().flat_map(|disk| &disk.list).find(|entry| entry.id == id);
        let host = entry.map(|entry| entry.host).filter(|host| !self.description.hosts().contains(host));
        if let Some(host) = host.filter(|host| self.world.machines[host].has_ssh()) {
            self.world.stop(host);
        }
    }
}
