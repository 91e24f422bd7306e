//! What exists in the simulation: the description, the machines, and the clusters that their data belongs to.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

pub(super) type Host = u64;
/// A program is named by the highest level that it supports.
pub(super) type Program = u32;

pub(super) const TICK: Duration = Duration::from_millis(500);
pub(super) const OLDEST_PROGRAM: Program = 7;

/// What is wrong with some settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// `config check` finds it. It misses the others.
    Invalid,
    Exits,
    ExitsAfterServing,
    Hangs,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Description {
    pub(super) members: Vec<(String, Host)>,
    pub(super) program: Program,
    /// Stands for all harmless settings.
    pub(super) revision: u32,
    /// The flaw, and the only host on which it shows, if it does not on all.
    pub(super) flaw: Option<(Flaw, Option<Host>)>,
    pub(super) monitor: Option<Host>,
}

impl Description {
    pub(super) fn hosts(&self) -> Vec<Host> {
        self.members.iter().map(|(_, host)| *host).collect()
    }

    pub(super) fn settings(&self, at: usize) -> Settings {
        let (name, host) = self.members[at].clone();
        Settings {
            name,
            host,
            program: self.program,
            revision: self.revision,
            flaw: self.flaw.filter(|(_, only)| only.is_none_or(|only| only == host)).map(|(flaw, _)| flaw),
            initial_cluster: self.hosts(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) name: String,
    pub(super) host: Host,
    pub(super) program: Program,
    pub(super) revision: u32,
    pub(super) flaw: Option<Flaw>,
    pub(super) initial_cluster: Vec<Host>,
}

#[derive(Clone, Debug)]
pub(super) struct Disk {
    /// A position in [`World::clusters`].
    pub(super) cluster: usize,
    pub(super) id: u64,
    /// The member list and the level, as of the last contact with a leader.
    pub(super) list: Vec<Entry>,
    pub(super) level: u32,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Process {
    pub(super) started: Duration,
    /// When it has opened its data, and can vote.
    pub(super) opens: Duration,
    /// How long it needs a leader before it serves.
    pub(super) catch_up: Duration,
    pub(super) follows_since: Option<Duration>,
    pub(super) first_served: Option<Duration>,
    pub(super) serves: bool,
    pub(super) may_bootstrap: bool,
}

#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent faults")]
pub(super) struct Machine {
    pub(super) is_off: bool,
    /// The other machines do not reach it.
    pub(super) is_isolated: bool,
    pub(super) refuses_ssh: bool,
    /// Each new process exits, whatever its settings are.
    pub(super) is_broken: bool,
    pub(super) programs: BTreeSet<Program>,
    pub(super) files: Option<Description>,
    pub(super) monitors: Option<Vec<Host>>,
    pub(super) settings: Option<Settings>,
    pub(super) previous: Option<Settings>,
    pub(super) disk: Option<Disk>,
    pub(super) process: Option<Process>,
    /// When the supervisor starts a missing process. `None` if the member was stopped on purpose.
    pub(super) restarts: Option<Duration>,
    /// The name and the host in the last confirmation.
    pub(super) owner: Option<(String, Host)>,
    pub(super) restored: Option<crate::Restored>,
}

impl Machine {
    pub(super) fn has_ssh(&self) -> bool {
        !self.is_off && !self.refuses_ssh
    }

    pub(super) fn serves(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.serves)
    }

    pub(super) fn has_data_of(&self, cluster: usize, id: u64) -> bool {
        self.disk.as_ref().is_some_and(|disk| (disk.cluster, disk.id) == (cluster, id))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent attributes")]
pub(super) struct Entry {
    pub(super) id: u64,
    pub(super) host: Host,
    /// Empty until the member has run.
    pub(super) name: String,
    pub(super) is_learner: bool,
    pub(super) promotes_itself: bool,
    pub(super) is_of_other_site: bool,
    pub(super) has_started: bool,
    pub(super) program: Program,
}

/// Each bootstrap and each restore begins another one.
#[derive(Clone, Debug, Default)]
pub(super) struct Cluster {
    pub(super) list: Vec<Entry>,
    pub(super) leader: Option<u64>,
    pub(super) election_ends: Option<Duration>,
    pub(super) level: u32,
    pub(super) restore: Option<String>,
}

impl Cluster {
    /// The first members get ids that follow from their hosts, so a restored cluster can have those of the old one.
    pub(super) fn new(hosts: &[Host], level: u32) -> Self {
        let list = hosts.iter().map(|&host| Entry { id: host, host, ..Entry::default() }).collect();
        Self { list, level, ..Self::default() }
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &Entry> {
        self.list.iter().filter(|entry| !entry.is_learner)
    }
}

pub(super) struct World {
    pub(super) rng: StdRng,
    pub(super) now: Duration,
    pub(super) machines: BTreeMap<Host, Machine>,
    pub(super) clusters: Vec<Cluster>,
    pub(super) auto_replace: bool,
    pub(super) restarts_at_once: bool,
    /// The workstation's record that a run has seen data.
    pub(super) is_marked_started: bool,
    last_number: u64,
    pub(super) log: Vec<String>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let (auto_replace, restarts_at_once) = (rng.random_bool(0.6), rng.random_bool(0.3));
        Self {
            rng,
            now: Duration::ZERO,
            machines: BTreeMap::new(),
            clusters: Vec::new(),
            auto_replace,
            restarts_at_once,
            is_marked_started: false,
            last_number: 0,
            log: vec![format!("auto-replace: {auto_replace}, restarts at once: {restarts_at_once}")],
        }
    }

    pub(super) fn note(&mut self, text: &str) {
        self.log.push(format!("{:7.1} {text}", self.now.as_secs_f32()));
    }

    /// A number that no host and no member has yet.
    pub(super) fn new_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn new_machine(&mut self) -> Host {
        let host = self.new_number();
        self.machines.insert(host, Machine::default());
        host
    }

    pub(super) fn machine(&mut self, host: Host) -> &mut Machine {
        self.machines.get_mut(&host).expect("every host has a machine")
    }

    pub(super) fn ticks(&mut self, range: std::ops::RangeInclusive<u32>) -> Duration {
        TICK * self.rng.random_range(range)
    }

    pub(super) fn disk_for(&self, cluster: usize, id: u64) -> Disk {
        Disk { cluster, id, list: self.clusters[cluster].list.clone(), level: self.clusters[cluster].level }
    }
}
