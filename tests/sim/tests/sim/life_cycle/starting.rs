//! Drives [`Starting`] as the crate `startup` does, and opens the data as `server` does.

use std::collections::BTreeMap;
use std::time::Duration;

use apply::ForkPlan;
use command::{Command, SiteChange};
use lifecycle::decision::{BackupState, DirectoryState, Reply, StartFlags, StartKind};
use lifecycle::state_machine::{Running, StartAction, StartEvent, Starting};
use lifecycle::{BootstrapConfig, config_from_flags};
use membership::{PeerConnectivity, is_rejoined_member_id, rejoined_member_id};
use raft_node::{MemberChange, ProposalKind};
use rand::RngExt as _;
use types::{Author, HistoryId, Index, MemberId, MemberRecord, MemberSite, Term};

use super::PlantedFault;
use super::directory::{Database, Directory};
use super::host::{JoinMode, Process, host_at, host_of, name, url};
use super::keys::new_key;
use super::member::{Member, fork};
use super::world::{SECOND, World};

pub(super) fn new_learner(id: MemberId, host: usize) -> MemberRecord {
    MemberRecord {
        id,
        name: String::new(),
        peer_urls: vec![url(host)],
        client_urls: Vec::new(),
        learner: true,
    }
}

impl World {
    pub(super) fn launch(&mut self, host: usize) {
        self.log(host, format_args!("starts with {:?}", self.hosts[host].flags));
        self.hosts[host].start_at = self.now;
        self.inspect(host);
        self.step_starting(host);
    }

    fn start_kind(&self, host: usize) -> StartKind {
        let is_forgotten = matches!(
            self.planted,
            Some(PlantedFault::RestartRepeatsForce | PlantedFault::RestartRepeatsBootstrap)
        );
        if self.hosts[host].is_restarted_in_place && !is_forgotten {
            StartKind::Continued
        } else {
            StartKind::Requested
        }
    }

    /// Begins again with what the directory has now.
    pub(super) fn inspect(&mut self, host: usize) {
        let (now, kind, machine) = (self.instant(), self.start_kind(host), &mut self.hosts[host]);
        let params = machine.flags.params(host);
        let mut flags = StartFlags::new(&params, config_from_flags(&params));
        flags.rejoins = machine.flags.mode != JoinMode::Manual;
        (flags.kind, flags.forces) = (kind, kind.forces(machine.flags.forces));
        flags.has_site = machine.flags.site.is_some();
        flags.process = self.rng.random();
        flags.successor =
            machine.dir.as_ref().or(machine.aside.as_ref()).and_then(Directory::required_successor);
        let (planned, directory) =
            (flags.cluster, machine.dir.as_ref().map_or(DirectoryState::Empty, Directory::inspect));
        machine.process = Process::Starting(
            Box::new(Starting::new(now, flags, directory, BackupState::None, lifecycle::LOCAL_CALL_WAIT)),
            planned,
        );
    }

    pub(super) fn step_starting(&mut self, host: usize) {
        self.poll_statuses(host);
        let mut answers = self.hosts[host].answers();
        if self.planted == Some(PlantedFault::TakesSilenceForEmpty)
            && self.hosts[host].dir.is_none()
            && let Process::Starting(starting, _) = &self.hosts[host].process
        {
            for answer in answers.iter_mut().filter(|answer| matches!(answer.reply, Reply::Silent(_))) {
                let mut status = starting.status();
                (status.name, status.process) = (Some(name(host_at(&answer.url))), Some(0));
                answer.reply = Reply::Status(Box::new(status));
            }
        }
        self.tell_starting(host, StartEvent::Tick(answers, BTreeMap::new()));
    }

    fn tell_starting(&mut self, host: usize, event: StartEvent) {
        let now = self.instant();
        let Process::Starting(starting, _) = &mut self.hosts[host].process else { return };
        for action in starting.step(now, event) {
            match action {
                StartAction::Ask(urls) => self.hosts[host].ask(self.now, &urls),
                StartAction::Report(condition) => self.report(host, condition),
                StartAction::RequestIdentity(leader) => match self.give_identity(host_at(&leader[0]), host) {
                    Ok(initial) => self.create(host, &initial),
                    Err(reason) => self.tell_starting(host, StartEvent::IdentityRefused(reason)),
                },
                StartAction::Open => {
                    self.open(host, self.start_kind(host).forces(self.hosts[host].flags.forces));
                }
                StartAction::Create(initial) => self.create(host, &initial),
                StartAction::MoveAside => {
                    self.log(host, format_args!("moves its data aside"));
                    self.hosts[host].aside = self.hosts[host].dir.take();
                    self.end_process(host, 0);
                }
                StartAction::Resume(successor) => self.remove_fence(host, successor),
                StartAction::Exit(reason) => {
                    self.observe_refusal(host, &reason);
                    self.exit(host);
                }
                action => unreachable!("{action:?} needs backups, or the data of etcd"),
            }
        }
    }

    pub(super) fn remove_fence(&mut self, host: usize, successor: lifecycle::Successor) {
        self.log(host, format_args!("is no longer fenced"));
        self.count("resumed");
        let dir = self.hosts[host].dir.as_mut().expect("it has data");
        (dir.fence, dir.request, dir.successor) = (None, None, Some(successor));
        self.end_process(host, 0);
    }

    fn create(&mut self, host: usize, initial: &BootstrapConfig) {
        self.log(host, format_args!("creates the data of {}, joining: {}", initial.member, initial.joins));
        if !initial.joins {
            self.check_bootstrap(host);
        }
        self.hosts[host].dir = Some(Directory::create(initial, self.rng.random()));
        self.open(host, false);
    }

    fn open(&mut self, host: usize, forces: bool) {
        let mut dir = self.hosts[host].dir.clone().expect("it has data");
        let (mut database, mut wal) = (Database::open(&dir.rows), dir.open_wal());
        let (members, term) = (database.machine.members(), Term(wal.hard_state().term));
        let (removed_before, own) = (members.removed_ids().len(), members.get(dir.member()));
        let forced =
            own.filter(|_| forces && database.machine.position().index > Index(0) && dir.plan.is_none());
        let is_forced = forced.is_some();
        let plan = dir.plan.take().inspect(|_| dir.request = None);
        if let Some(plan) =
            plan.or(forced.map(|own| ForkPlan::new(HistoryId(self.rng.random()), own, term, None, None)))
        {
            dir.history = Some(self.begin_fork(host, &plan));
            fork(&mut dir, &mut database, &mut wal, &plan);
        }
        let has_left = is_forced && database.machine.members().removed_ids().len() > removed_before;
        let mut records = dir.peers.clone();
        records.directories.insert(dir.member(), dir.identity.salt);
        for successor in
            [&dir].into_iter().chain(&self.hosts[host].aside).filter_map(|dir| dir.successor.as_ref())
        {
            records.add_choice_of(successor);
        }
        let process: u64 = self.rng.random();
        let damage = self.loses_keys.then_some(process % 16);
        dir.key = dir.key.filter(|_| damage != Some(0)).or(Some(new_key(process)));
        records.keys.retain(|_, _| damage != Some(1));
        let initial_urls = self.hosts[host].flags.listed.iter().copied().map(url).collect();
        let life_cycle =
            Running::new(self.instant(), dir.member(), records, has_left).with_initial_urls(initial_urls);
        let (mut member, machine) =
            (Member::new(&dir, database, wal, life_cycle, process), &mut self.hosts[host]);
        member.stored.key = dir.key;
        member.stored.name = Some(name(host));
        member.stored.rejoins = machine.flags.mode == JoinMode::AutoRejoin
            || machine.flags.mode == JoinMode::AutoReplace && is_rejoined_member_id(dir.member());
        member.clock_steps_ms = machine.clock_steps_ms;
        machine.process = Process::Running(Box::new(member));
        machine.dir = Some(dir);
        machine.start_at = self.now;
        machine.polls.clear();
        self.handle_output(host);
    }

    /// What the member at `leader` does for the request of the empty `host`.
    fn give_identity(&mut self, leader: usize, host: usize) -> Result<BootstrapConfig, String> {
        let (flags, now) = (self.hosts[leader].flags.clone(), self.instant());
        let ensure = |holds: bool, why: &str| holds.then_some(()).ok_or(why.to_owned());
        ensure(
            self.reaches(host, leader) && self.hosts[leader].member().is_some_and(Member::is_leader),
            "it does not lead",
        )?;
        ensure(
            flags.token == self.hosts[host].flags.token,
            "the leader has another --initial-cluster-token",
        )?;
        ensure(self.read_index(leader), "it does not lead")?;
        let member = self.hosts[leader].parts().0;
        let own = member.status(now);
        let disconnected =
            own.members.iter().filter(|peer| peer.id != own.member && !member.streams.contains_key(&peer.id));
        let (cluster, disconnected) = (own.cluster, disconnected.map(|peer| (peer.id, 0)).collect());
        let mut context = member.joins.context(now, Duration::from_secs(1), own, &disconnected);
        for learner in &context.members {
            if learner.learner
                && self.fetch_status(leader, host_of(learner)).is_some_and(|status| !status.rejoins)
            {
                context.joining.remove(&learner.id);
            }
        }
        context.peers = self.connectivity(leader);
        context.admits_new_names = flags.mode == JoinMode::AutoRejoin;
        context.bootstrap_names = (context.admits_new_names && !flags.must_exist)
            .then(|| flags.listed.into_iter().map(name).collect());
        context.site.clone_from(&self.hosts[host].flags.site);
        let id = rejoined_member_id(self.rng.random());
        if let Some(old) =
            context.plan(&name(host), &new_learner(id, host)).map_err(|denial| denial.to_string())?
        {
            self.hosts[leader].parts().0.joins.vacated_urls = old.peer_urls;
            ensure(
                self.change_members(leader, &Command::RemoveMember(old.id), MemberChange::Remove(old.id)),
                "timeout",
            )?;
        }
        let mut entry = Command::AddMember(new_learner(id, host)).encode(&Author::Member).to_vec();
        if let Some(site) = context.site.filter(|_| context.sites.active.is_some()) {
            entry.extend(
                Command::Site(SiteChange::Set(id, Some(MemberSite::new(site, false))))
                    .encode(&Author::Member),
            );
        }
        ensure(
            self.propose(leader, entry.into(), ProposalKind::Change(MemberChange::AddLearner(id))),
            "timeout",
        )?;
        self.count("rejoined");
        let member = self.hosts[leader].parts().0;
        member.joins.vacated_urls.clear();
        Ok(BootstrapConfig { joins: true, cluster, member: id, members: member.stored.members.clone() })
    }

    pub(super) fn connectivity(&self, host: usize) -> PeerConnectivity {
        let member = self.hosts[host].member().expect("it runs");
        let open_for = |span| {
            member
                .streams
                .iter()
                .filter(|(_, stream)| self.now >= stream.opened_at + span)
                .map(|(id, _)| *id)
                .collect()
        };
        PeerConnectivity {
            local: member.stored.member,
            connected: open_for(0),
            healthy: open_for(membership::HEALTH_INTERVAL.as_secs() * SECOND),
        }
    }
}
