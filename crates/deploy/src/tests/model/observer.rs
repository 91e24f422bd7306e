//! Builds the planner's state from only what the runner can see: inspections, probes and one member's list.

use std::collections::BTreeMap;
use std::time::Duration;

use super::runner::Run;
use super::world::{Disk, Entry, Flaw, Host};
use crate::{Cluster, Data, Machine, Member, Process, Scope, Site};

struct Probe {
    host: Host,
    process: Process,
    started: Duration,
    /// The member's id and its level, if it has data.
    identity: Option<(u64, u32)>,
    is_leader: bool,
    is_learner: bool,
}

impl Probe {
    fn is_of(&self, id: u64) -> bool {
        self.identity.is_some_and(|(own, _)| own == id)
    }
}

pub(super) fn host_name(host: Host) -> String {
    format!("host{host}")
}

impl Run<'_> {
    pub(super) fn observe(&mut self) {
        let (hosts, now) = (self.description.hosts(), self.world.now);
        let mut probes: Vec<Probe> = hosts.iter().filter_map(|host| self.probe(*host)).collect();
        self.state.all_answer = probes.len() == hosts.len();
        self.state.machines = (0..hosts.len())
            .map(|at| {
                let probe = probes.iter().find(|probe| probe.host == hosts[at]);
                self.is_reached(hosts[at]).then(|| self.inspect(at, probe)).ok_or_else(|| "no ssh".to_owned())
            })
            .collect();

        let sources = probes.iter().filter(|probe| probe.identity.is_some());
        let source = sources
            .min_by_key(|probe| (probe.process != Process::Serving, !probe.is_leader, probe.is_learner));
        let has_leader = source.is_some_and(|probe| probe.process == Process::Serving);
        self.list = source.and_then(|probe| self.world.machines[&probe.host].disk.clone());
        let list = self.list.as_ref().map_or(&[][..], |disk| &disk.list);
        for entry in list.iter().filter(|entry| !hosts.contains(&entry.host)) {
            if !(entry.is_learner && entry.is_of_other_site
                || probes.iter().any(|probe| probe.is_of(entry.id)))
            {
                probes.extend(self.probe(entry.host));
            }
        }

        let serving = probes.iter().filter(|probe| probe.process == Process::Serving);
        let keys = serving.filter_map(|probe| Some((probe.identity?.0, probe.started)));
        let since = |key| (key, self.serving_since.get(&key).copied().unwrap_or(now));
        self.serving_since = keys.map(since).collect::<BTreeMap<_, _>>();
        self.state.cluster = self.list.as_ref().map(|Disk { list, .. }| {
            let listed = probes.iter().filter(|probe| list.iter().any(|entry| probe.is_of(entry.id)));
            Cluster {
                members: list.iter().map(|entry| self.member(entry, &probes)).collect(),
                has_leader,
                level: listed.filter_map(|probe| Some(probe.identity?.1)).max(),
            }
        });
        if !self.serving_since.is_empty() {
            self.last_served = now;
        }
        self.state.down_for = now.saturating_sub(self.last_served);
        self.state.waited = now.saturating_sub(self.last_step);
    }

    /// A host that the run has not reached is asked from the first machine that it has.
    pub(super) fn can_probe(&self, host: Host) -> bool {
        let has_peers = |host: &Host| !self.world.machines[host].is_isolated;
        self.is_reached(host) || has_peers(&host) && self.reached.first().is_some_and(has_peers)
    }

    fn probe(&self, host: Host) -> Option<Probe> {
        let machine = self.can_probe(host).then(|| &self.world.machines[&host])?;
        let (process, settings) = (machine.process.as_ref()?, machine.settings.as_ref()?);
        let is_open = process.opens <= self.world.now;
        let disk = machine.disk.as_ref().filter(|_| is_open && settings.flaw != Some(Flaw::Hangs));
        Some(Probe {
            host,
            process: match (is_open, process.serves) {
                (false, _) => Process::Starting,
                (true, false) => Process::Waiting("it has no leader".to_owned()),
                (true, true) => Process::Serving,
            },
            started: process.started,
            identity: disk.map(|disk| (disk.id, disk.level)),
            is_leader: disk.is_some_and(|disk| self.world.clusters[disk.cluster].leader == Some(disk.id)),
            is_learner: disk
                .is_some_and(|disk| disk.list.iter().any(|own| own.id == disk.id && own.is_learner)),
        })
    }

    fn inspect(&self, at: usize, probe: Option<&Probe>) -> Machine {
        let described = self.description.settings(at);
        let (machine, notes) = (&self.world.machines[&described.host], &self.notes[at]);
        let installed = machine.settings.as_ref();
        let name = machine.owner.as_ref().map(|(name, _)| name).or(installed.map(|own| &own.name));
        Machine {
            conflict: None,
            program_level: machine.programs.get(&described.program).copied(),
            has_files: machine.files.as_ref() == Some(self.description),
            data: match name {
                _ if machine.disk.is_none() => Data::Empty,
                Some(name) if *name != described.name => Data::OtherMember(name.clone()),
                _ => Data::Own,
            },
            is_fenced: false,
            has_other_history: false,
            served_as: machine.owner.as_ref().map(|(_, host)| host_name(*host)),
            restored: machine.restored.clone(),
            process: probe.map_or(Process::Stopped, |probe| probe.process.clone()),
            is_current: installed.is_some_and(|own| *own == described) && !notes.must_restart,
            changes_program: installed.is_some_and(|own| own.program != described.program),
            has_previous: machine.previous.is_some(),
            needs_monitoring: match &machine.monitors {
                Some(hosts) => *hosts != described.initial_cluster,
                None => self.description.monitor == Some(described.host),
            },
            check: notes.check.clone(),
            is_backup_tested: notes.is_backup_tested,
            is_started: notes.is_started,
            is_put_back: notes.is_put_back,
        }
    }

    fn member(&self, entry: &Entry, probes: &[Probe]) -> Member {
        let own = probes.iter().filter(|probe| probe.is_of(entry.id));
        let probe = own.min_by_key(|probe| probe.process != Process::Serving);
        let since = probe.and_then(|probe| self.serving_since.get(&(entry.id, probe.started)));
        let knows_sites = self.target.scope == Scope::Cluster;
        Member {
            id: entry.id,
            name: if entry.has_started { entry.name.clone() } else { host_name(entry.host) },
            host: host_name(entry.host),
            is_learner: entry.is_learner,
            has_started: entry.has_started,
            is_leader: probe.is_some_and(|probe| probe.is_leader),
            site: if entry.is_of_other_site && knows_sites { Site::Other } else { Site::Own },
            serving_for: since.map(|since| self.world.now.saturating_sub(*since)),
            answers: probe.is_some(),
            size_bytes: 0,
            quota_bytes: 0,
        }
    }
}
