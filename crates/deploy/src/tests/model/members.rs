//! What the members do by themselves as time passes: they start, join, elect a leader, and catch up.

use std::time::Duration;

use super::world::{Cluster, Entry, Flaw, Host, Process, Settings, TICK, World};

const RESTART_DELAY: Duration = Duration::from_secs(2);

impl World {
    pub(super) fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += TICK;
            let active = self.machines.iter().filter(|(_, own)| !own.is_off && own.restarts.is_some());
            for host in active.map(|(host, _)| *host).collect::<Vec<_>>() {
                self.run_process(host);
            }
            for cluster in 0..self.clusters.len() {
                self.elect(cluster);
            }
            self.replicate();
        }
    }

    pub(super) fn start(&mut self, host: Host, may_bootstrap: bool) {
        self.stop(host);
        let (started, opening, catch_up) = (self.now, self.ticks(1..=4), self.ticks(0..=8));
        let machine = self.machine(host);
        machine.restarts = Some(started);
        machine.process = (!machine.is_broken).then(|| Process {
            started,
            opens: started + opening,
            catch_up,
            may_bootstrap,
            ..Process::default()
        });
    }

    /// A leader hands over before it stops.
    pub(super) fn stop(&mut self, host: Host) {
        let machine = self.machine(host);
        (machine.process, machine.restarts) = (None, None);
        if let Some(cluster) = machine.disk.as_ref().map(|disk| disk.cluster) {
            self.hand_over(cluster);
        }
    }

    pub(super) fn hand_over(&mut self, cluster: usize) {
        if self.clusters[cluster].leader.is_some() {
            self.clusters[cluster].election_ends = Some(self.now);
            self.elect(cluster);
        }
    }

    /// The supervisor can be so quick that no observation sees the member stopped.
    fn exit(&mut self, host: Host) {
        if self.restarts_at_once {
            return self.start(host, false);
        }
        let restarts = Some(self.now + RESTART_DELAY);
        let machine = self.machine(host);
        (machine.process, machine.restarts) = (None, restarts);
    }

    /// The settings of a process that has opened its data, and that the other machines reach.
    fn peer(&self, host: Host) -> Option<&Settings> {
        let machine = &self.machines[&host];
        let is_open = machine.process.as_ref().is_some_and(|process| process.opens <= self.now);
        machine
            .settings
            .as_ref()
            .filter(|own| is_open && !machine.is_isolated && own.flaw != Some(Flaw::Hangs))
    }

    pub(super) fn is_connected(&self, cluster: usize, entry: &Entry) -> bool {
        self.machines[&entry.host].has_data_of(cluster, entry.id) && self.peer(entry.host).is_some()
    }

    /// Whether the voters that `is_listed` accepts have a quorum among those that `runs` accepts too.
    pub(super) fn has_quorum(
        &self,
        cluster: usize,
        is_listed: impl Fn(&Entry) -> bool,
        runs: impl Fn(&Entry) -> bool,
    ) -> bool {
        let voters = || self.clusters[cluster].voters().filter(|entry| is_listed(entry));
        2 * voters().filter(|entry| runs(entry) && self.is_connected(cluster, entry)).count()
            > voters().count()
    }

    fn run_process(&mut self, host: Host) {
        let machine = &self.machines[&host];
        let (Some(process), Some(settings)) = (&machine.process, &machine.settings) else {
            if machine.restarts.is_some_and(|time| time <= self.now) {
                self.start(host, false);
            }
            return;
        };
        if self.now < process.opens {
            return;
        }
        let fails = match settings.flaw {
            Some(Flaw::Invalid | Flaw::Exits) => true,
            Some(Flaw::ExitsAfterServing) => {
                process.first_served.is_some_and(|time| time + 2 * TICK <= self.now)
            }
            Some(Flaw::Hangs) | None => false,
        };
        let refuses_data = machine.disk.as_ref().is_some_and(|disk| {
            let cluster = &self.clusters[disk.cluster];
            let is_removed = cluster.leader.is_some() && cluster.list.iter().all(|entry| entry.id != disk.id);
            settings.program < disk.level || is_removed && !machine.is_isolated
        });
        if fails || refuses_data {
            self.exit(host);
        } else if machine.disk.is_none()
            && let Some(settings) = self.peer(host).cloned()
        {
            self.find_cluster(host, &settings);
        }
    }

    /// Follows "A member without data" in `docs/operations/startup.md`.
    fn find_cluster(&mut self, host: Host, settings: &Settings) {
        let peers = settings.initial_cluster.iter().filter(|peer| self.peer(**peer).is_some());
        let found = peers.filter_map(|peer| Some(self.machines[peer].disk.as_ref()?.cluster));
        let Some(cluster) = found.max_by_key(|cluster| self.clusters[*cluster].leader.is_some()) else {
            return self.bootstrap(host, settings);
        };
        let Cluster { list, leader, .. } = &self.clusters[cluster];
        let has_list = list.len() == settings.initial_cluster.len()
            && list.iter().all(|entry| settings.initial_cluster.contains(&entry.host));
        let id = match list.iter().find(|entry| entry.host == host).cloned() {
            Some(entry) if !entry.has_started && (has_list || self.auto_replace) => entry.id,
            _ if leader.is_none() => return,
            _ if !self.auto_replace => return self.exit(host),
            Some(old) if !old.is_learner && old.name == settings.name => {
                let id = self.new_number();
                let new = Entry { id, host, is_learner: true, promotes_itself: true, ..Entry::default() };
                self.clusters[cluster].list.retain(|entry| entry.id != old.id);
                self.clusters[cluster].list.push(new);
                id
            }
            _ => return,
        };
        self.machine(host).disk = Some(self.disk_for(cluster, id));
    }

    fn bootstrap(&mut self, host: Host, settings: &Settings) {
        let hosts = &settings.initial_cluster;
        let agrees = |peer: &Host| {
            self.peer(*peer).is_some_and(|own| own.initial_cluster == *hosts)
                && self.machines[peer].process.as_ref().is_some_and(|process| process.may_bootstrap)
        };
        let founders: Vec<Host> = hosts.iter().copied().filter(agrees).collect();
        let needed = if self.auto_replace { hosts.len() } else { hosts.len() / 2 + 1 };
        if founders.contains(&host) && founders.len() >= needed {
            self.note("a cluster is bootstrapped");
            let programs = founders.iter().filter_map(|peer| self.peer(*peer)).map(|own| own.program);
            self.clusters.push(Cluster::new(hosts, programs.min().expect("the member itself is a founder")));
            for founder in founders {
                self.machine(founder).disk = Some(self.disk_for(self.clusters.len() - 1, founder));
            }
        }
    }

    fn elect(&mut self, at: usize) {
        let cluster = &self.clusters[at];
        let connected =
            || cluster.voters().filter(|entry| self.is_connected(at, entry)).map(|entry| entry.id);
        let (leader, election_ends) = match cluster.election_ends {
            _ if !self.has_quorum(at, |_| true, |_| true) => (None, None),
            _ if connected().any(|id| Some(id) == cluster.leader) => (cluster.leader, None),
            Some(end) if end <= self.now => {
                (connected().min_by_key(|id| (id + self.now.as_secs()) % 7), None)
            }
            Some(end) => (None, Some(end)),
            None => (None, Some(self.now + self.ticks(1..=4))),
        };
        (self.clusters[at].leader, self.clusters[at].election_ends) = (leader, election_ends);
    }

    fn replicate(&mut self) {
        let mut followers = Vec::new();
        for (at, cluster) in self.clusters.iter().enumerate().filter(|(_, cluster)| cluster.leader.is_some())
        {
            let connected = cluster.list.iter().enumerate().filter(|(_, entry)| self.is_connected(at, entry));
            followers.extend(connected.map(|(position, entry)| (entry.host, at, position)));
        }
        for (host, machine) in &mut self.machines {
            let Some(process) = &mut machine.process else { continue };
            let follower = followers.iter().find(|(own, ..)| own == host);
            let (Some((_, at, position)), Some(settings)) = (follower, &machine.settings) else {
                (process.follows_since, process.serves) = (None, false);
                continue;
            };
            let since = *process.follows_since.get_or_insert(self.now);
            process.serves = since + process.catch_up <= self.now;
            let entry = &mut self.clusters[*at].list[*position];
            (entry.has_started, entry.program) = (true, settings.program);
            entry.name.clone_from(&settings.name);
            if process.serves {
                let first_served = *process.first_served.get_or_insert(self.now);
                entry.is_learner &= !(entry.promotes_itself && first_served + 2 * TICK <= self.now);
                process.catch_up = Duration::ZERO;
            }
        }
        for (host, at, _) in followers {
            let Some(disk) = self.machines.get_mut(&host).and_then(|own| own.disk.as_mut()) else { continue };
            disk.level = self.clusters[at].level;
            if disk.list != self.clusters[at].list {
                disk.list.clone_from(&self.clusters[at].list);
            }
        }
    }
}
