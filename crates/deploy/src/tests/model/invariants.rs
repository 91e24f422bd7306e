//! The planner's promises. They are judged by what is true in the world, and not by what the planner was told.

use super::observer::host_name;
use super::runner::Run;
use super::world::{Description, Entry, Flaw, Host, World};
use super::{Verdict, require};
use crate::{Check, Consent, PAUSE, Scope, Step};

impl Run<'_> {
    /// Judges a step before it has any effect.
    pub(super) fn check_step(&self, step: &Step) -> Verdict {
        let is_reached = step.machine().is_none_or(|at| self.is_reached(self.host(at)));
        require(is_reached, "a step is for a machine that was not reached")?;
        match step {
            Step::Start(at, launch) | Step::Restart(at, launch) => {
                if launch.bootstraps {
                    self.check_bootstrap()?;
                }
                self.check_stop(self.host(*at))
            }
            Step::Stop(at) | Step::Restore(at, _) => {
                require(self.target.restore.is_some(), "a step of a restore is taken in another run")?;
                require(self.notes[*at].is_backup_tested, "a member stops for a backup that was not tested")?;
                self.check_settings_passed()
            }
            Step::Discard(at) => {
                let consent = Consent::Discard(self.description.members[*at].0.clone());
                require(self.has(&consent), "data is discarded without consent")?;
                require(!self.has_listed_data(self.host(*at)), "the data of a listed member is discarded")
            }
            Step::Confirm(at) => {
                let settings = self.world.machines[&self.host(*at)].settings.as_ref();
                require(settings.is_some_and(|own| own.flaw.is_none()), "bad settings are confirmed")
            }
            Step::RaiseLevel => {
                require(self.target.raises_level, "the level rises unasked")?;
                let has_program = |host: &Host| {
                    self.world.machines[host]
                        .settings
                        .as_ref()
                        .is_some_and(|own| own.program == self.description.program)
                };
                require(
                    self.description.hosts().iter().all(has_program),
                    "the level rises before an upgrade has ended",
                )
            }
            Step::Remove { id, stops_first, .. } => self.check_removal(*id, *stops_first),
            _ => Ok(()),
        }
    }

    fn has(&self, consent: &Consent) -> bool {
        self.state.consents.contains(consent)
    }

    /// The data of a machine that has moved is recognized only if its member was confirmed at the old host.
    fn has_listed_data(&self, host: Host) -> bool {
        let (machine, clusters) = (&self.world.machines[&host], &self.world.clusters);
        let is_known =
            |listed: Host| listed == host || machine.owner.as_ref().is_some_and(|(_, own)| *own == listed);
        let has_entry =
            |entry: &Entry| machine.has_data_of(clusters.len() - 1, entry.id) && is_known(entry.host);
        clusters.last().is_some_and(|cluster| cluster.list.iter().any(has_entry))
    }

    fn check_bootstrap(&self) -> Verdict {
        if self.target.scope != Scope::Cluster {
            return require(matches!(self.target.scope, Scope::Bootstrap(_)), "`member` bootstraps unasked");
        }
        let is_empty = |host: &Host| self.is_reached(*host) && self.world.machines[host].disk.is_none();
        require(
            self.description.hosts().iter().all(is_empty),
            "a bootstrap although a machine may have data",
        )?;
        require(
            !self.world.is_marked_started || self.has(&Consent::Bootstrap),
            "a second bootstrap without consent",
        )
    }

    /// Data that must be moved aside cannot be checked before that.
    fn check_settings_passed(&self) -> Verdict {
        let has_passed = |at: usize| {
            let (described, notes) = (self.description.settings(at), &self.notes[at]);
            let machine = &self.world.machines[&described.host];
            let is_checked = notes.check != Check::Pending || notes.is_backup_tested;
            !self.is_reached(described.host)
                || machine.settings.as_ref().is_some_and(|own| *own == described)
                || machine.disk.is_some()
                    && !self.has_listed_data(described.host)
                    && self.target.restore.is_none()
                || is_checked && described.flaw != Some(Flaw::Invalid)
        };
        require(
            (0..self.notes.len()).all(has_passed),
            "a member stops before the settings have passed everywhere",
        )
    }

    fn check_stop(&self, host: Host) -> Verdict {
        let Some(disk) = &self.world.machines[&host].disk else { return Ok(()) };
        let cluster = &self.world.clusters[disk.cluster];
        let entry = cluster.list.iter().find(|entry| entry.id == disk.id);
        let Some(entry) = entry.filter(|entry| self.world.is_connected(disk.cluster, entry)) else {
            return Ok(());
        };
        // A leader that the run cannot probe can be elected at any moment. Its followers show that only a moment later.
        let is_seen_serving =
            |entry: &Entry| self.world.machines[&entry.host].serves() && self.can_probe(entry.host);
        if !cluster.list.iter().any(is_seen_serving) {
            return Ok(());
        }
        self.check_settings_passed()?;
        if entry.is_learner {
            return Ok(());
        }
        let is_agreed = cluster.voters().count() < 3 && self.has(&Consent::Pause);
        let keeps_quorum = self.world.has_quorum(disk.cluster, |_| true, |other| other.id != disk.id);
        require(keeps_quorum || is_agreed, "a stop takes the quorum")?;
        let others = cluster
            .voters()
            .filter(|other| other.id != disk.id)
            .map(|other| &self.world.machines[&other.host]);
        let mut times =
            others.filter(|other| other.serves()).filter_map(|other| other.process.as_ref()?.first_served);
        require(
            times.all(|time| time + PAUSE <= self.world.now),
            "a voter stops too soon after another has returned",
        )
    }

    fn check_removal(&self, id: u64, stops_first: bool) -> Verdict {
        let cluster = self.list.as_ref().ok_or("a removal without a member list")?.cluster;
        let mut entries = self.world.clusters[cluster].list.iter();
        let entry = entries.find(|entry| entry.id == id).ok_or("a removal of a member that is not listed")?;
        let name = if entry.has_started { entry.name.clone() } else { host_name(entry.host) };
        require(self.has(&Consent::Remove(name)), "a removal without consent")?;
        require(!entry.is_of_other_site, "a member of another site is removed")?;
        if self.description.hosts().contains(&entry.host) {
            let is_lost =
                self.is_reached(entry.host) && !self.world.machines[&entry.host].has_data_of(cluster, id);
            require(is_lost, "a described member is removed although it may have its data")?;
        }
        require(
            self.world.has_quorum(cluster, |other| other.id != id, |_| true),
            "a removal takes the quorum",
        )?;
        if stops_first { self.check_stop(entry.host) } else { self.check_settings_passed() }
    }
}

impl World {
    pub(super) fn check_is_described(&self, description: &Description) -> Verdict {
        let cluster = self.clusters.last().ok_or("there is no cluster")?;
        let own = || cluster.list.iter().filter(|entry| !entry.is_of_other_site);
        require(own().count() == description.members.len(), "the cluster has other members than described")?;
        for (at, (name, host)) in description.members.iter().enumerate() {
            let (machine, described) = (&self.machines[host], description.settings(at));
            let entry = own().find(|entry| entry.host == *host && entry.name == *name && !entry.is_learner);
            let entry = entry.ok_or("a described member is no voter")?;
            require(machine.has_data_of(self.clusters.len() - 1, entry.id), "a member has other data")?;
            require(machine.serves(), "a described member does not serve")?;
            let is_current = machine.settings.as_ref().is_some_and(|own| *own == described);
            require(
                is_current && machine.files.as_ref() == Some(description),
                "a member has other settings",
            )?;
            require(machine.previous.is_none(), "a member's settings are not confirmed")?;
            let monitors = machine.monitors.as_ref() == Some(&described.initial_cluster);
            require(monitors || description.monitor != Some(*host), "Prometheus has other files")?;
        }
        Ok(())
    }
}
