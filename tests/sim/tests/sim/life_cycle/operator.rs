//! An operator who does what the table in docs/operations/startup.md says for each next step. None of that deletes data.

use std::collections::BTreeSet;

use command::Command;
use lifecycle::decision::Verdict;
use lifecycle::recovery::{RecoveryAction, RecoveryRefusal, RecoveryRequest};
use membership::{Change, check_strict_reconfig};
use raft_node::{MemberChange, ProposalKind};
use rand::RngExt as _;
use types::{Author, MemberId, MemberRecord, MemberState, NextStep};

use super::PlantedFault;
use super::host::{JoinMode, Process, TOKEN, host_of, name, url};
use super::starting::new_learner;
use super::world::{Round, SECOND, World};
use crate::invariants::{CheckResult, Violation};

/// Advice is followed when it has stayed the same for this long.
const ADVICE_AGE: Round = 2 * SECOND;
/// Members count as lost for good when they have been missed for this long, although all hosts run.
const LOSS_AGE: Round = 6 * SECOND;
const HEAL_SECONDS_MAX: u64 = 240;
const REQUEST_LIFETIME_MS: u64 = 600_000;
/// After this time, the command withdraws its request to a member that runs.
const REPLY_TIMEOUT_MS: u64 = 15_000;

impl World {
    /// Starts the initial members, and adds the others.
    pub(super) fn set_up(&mut self) -> CheckResult {
        for host in self.all_hosts() {
            if self.hosts[host].flags.must_exist {
                self.wait(2 * SECOND);
                if let Some(leader) = self.leaders().first() {
                    let id = MemberId(self.rng.random());
                    self.change_members(
                        *leader,
                        &Command::AddMember(new_learner(id, host)),
                        MemberChange::AddLearner(id),
                    );
                }
            }
        }
        self.follow_advice()?;
        // As the guide for a standby says.
        for host in self.all_hosts() {
            let (listed, flags) = (self.all_hosts().collect(), &mut self.hosts[host].flags);
            if flags.site.is_some() && !flags.is_zone {
                (flags.listed, flags.must_exist) = (listed, true);
            }
        }
        Ok(())
    }

    /// Returns when all hosts are one healthy cluster.
    pub(super) fn follow_advice(&mut self) -> CheckResult {
        let wanted = self.intact_histories();
        for _ in 0..HEAL_SECONDS_MAX {
            self.wait(SECOND);
            self.truth.result()?;
            if self.is_healthy() {
                return Ok(());
            }
            self.finish_procedures();
            let has_acted = self.shuffled_hosts().into_iter().any(|host| self.follow(host, &wanted));
            // Clusters that list none of each other's hosts never meet, and only `kvorumctl status` shows them.
            if !has_acted
                && self.leaders().len() > 1
                && self.hosts.iter().all(|host| self.now >= host.advised_at + LOSS_AGE)
            {
                self.choose_history(&wanted);
            }
        }
        let states: Vec<_> = self
            .hosts
            .iter()
            .map(|host| format!("{:.110} -> {}", host.condition.to_string(), host.condition.next_step.name()))
            .collect();
        Err(Violation::new("heal", format!("the advice leads to no healthy cluster: {states:?}")))
    }

    pub(super) fn leaders(&self) -> Vec<usize> {
        self.members().filter(|(_, member)| member.is_leader()).map(|(host, _)| host).collect()
    }

    fn is_healthy(&mut self) -> bool {
        let is_complete = self.hosts.iter().all(|host| {
            let Some(member) = host.member() else { return false };
            let (members, sites) = (&member.stored.members, &member.stored.sites);
            host.condition == MemberState::Serving.because("", NextStep::None)
                && host.history() == self.hosts[0].history()
                && members.len() == self.hosts.len()
                && members.iter().all(|member| member.learner == sites.is_standby(member.id))
        });
        is_complete && self.all_hosts().all(|host| self.write(host))
    }

    /// Promotes the learners that were added by hand. After a forced start, removes the flag and updates the URL, as its log says.
    fn finish_procedures(&mut self) {
        for host in self.all_hosts() {
            let machine = &mut self.hosts[host];
            let Process::Running(member) = &machine.process else { continue };
            machine.flags.forces = false;
            let id = member.stored.member;
            if member.is_leader()
                && member.stored.members.iter().any(|own| own.id == id && host_of(own) != host)
            {
                self.propose(
                    host,
                    Command::UpdateMember { id, peer_urls: vec![url(host)] }.encode(&Author::Nobody),
                    ProposalKind::Normal,
                );
            } else if member.is_ready
                && !member.stored.rejoins
                && (machine.flags.site.is_none() || machine.flags.is_zone)
                && member.database.machine.members().is_learner(id)
            {
                self.change_members(host, &Command::PromoteMember(id), MemberChange::Promote(id));
            }
        }
    }

    /// Returns whether something was done.
    fn follow(&mut self, host: usize, wanted: &BTreeSet<usize>) -> bool {
        let (step, age) = (self.hosts[host].condition.next_step, self.now - self.hosts[host].advised_at);
        let leader = <[usize; 1]>::try_from(self.leaders()).ok().map(|[leader]| leader);
        match (step, leader) {
            _ if age < ADVICE_AGE => return false,
            (NextStep::StartMembers, Some(_))
                if self.hosts[host].condition.reason.contains("list one in --initial-cluster") =>
            {
                self.correct_flags(host, None);
            }
            (NextStep::StartMembers, _) if age >= LOSS_AGE => match self.recover(host) {
                Some(Ok(())) => {}
                Some(Err(RecoveryRefusal::OtherHistory(_) | RecoveryRefusal::OtherRecovery(_))) => {
                    self.choose_history(wanted);
                }
                _ => return false,
            },
            // The message lists the members of the cluster that has answered, which needs no leader.
            (NextStep::CorrectFlags, None)
                if self.hosts[host].condition.reason.contains("member count is unequal") =>
            {
                let answered = self.members().map(|(host, _)| host).next();
                self.correct_flags(host, answered);
            }
            (NextStep::CorrectFlags, _) => self.correct_flags(host, leader),
            (NextStep::SetStateExisting, _) => self.start_as_joiner(host, leader),
            (NextStep::RemoveForceFlag, _) => self.change_flags(host, |flags| flags.forces = false),
            (NextStep::AddMember, Some(leader)) if self.add_member(leader, host) => {
                self.start_as_joiner(host, Some(leader));
            }
            (NextStep::ReplaceMember, Some(leader)) if self.replace_member(leader, host) => {}
            // The snapshot is not needed, because a run goes on only if a directory is intact.
            (NextStep::SaveSnapshot, _) if age >= LOSS_AGE => self.start_as_joiner(host, leader),
            (NextStep::CheckPeerUrl, _) => self.move_data_home(host),
            (NextStep::Rejoin, _) => self.rejoin(host),
            (NextStep::ChooseHistory, _)
                if self.hosts[host].condition.reason.contains("was given up ")
                    && (wanted.is_empty() || self.has_data_from(host, wanted)) =>
            {
                self.keep(host);
            }
            (NextStep::ChooseHistory, _) => self.choose_history(wanted),
            // Nothing was ever written.
            (NextStep::Restore, None) if wanted.is_empty() => {
                for host in self.all_hosts() {
                    self.replace_disk(host, None);
                    self.hosts[host].flags.must_exist = false;
                }
            }
            // Its data has vanished in a restart in place, and another host has a copy.
            (NextStep::Restore, _) if self.hosts[host].condition.reason.contains("Put the data back") => {
                self.start_as_joiner(host, leader);
            }
            _ => return false,
        }
        self.log(host, format_args!("OPERATOR has followed {step:?}"));
        self.count(step.name());
        self.hosts.iter_mut().for_each(|host| host.advised_at = self.now);
        true
    }

    /// What `member list` prints.
    fn member_list(&self, leader: usize) -> &[MemberRecord] {
        self.hosts[leader].member().map_or(&[], |member| &member.stored.members)
    }

    /// Gives all hosts the cluster's token, and this one the list of its members. Restarts the others if its reason says so.
    fn correct_flags(&mut self, host: usize, leader: Option<usize>) {
        let is_new_refused = self.hosts[host].condition.reason.contains("restart") && leader.is_some();
        let flags = &self.hosts[host].flags;
        let listed = match leader
            .filter(|_| flags.must_exist && flags.site.is_none() && flags.mode == JoinMode::Manual)
        {
            Some(leader) => self.member_list(leader).iter().map(host_of).chain([host]).collect(),
            None => self.all_hosts().collect(),
        };
        self.change_flags(host, |flags| flags.listed = listed);
        for other in self.all_hosts() {
            let flags = &self.hosts[other].flags;
            if flags.token != TOKEN || is_new_refused && !flags.must_exist {
                self.change_flags(other, |flags| {
                    (flags.token, flags.must_exist) = (TOKEN, flags.must_exist || is_new_refused);
                });
            }
        }
    }

    fn start_as_joiner(&mut self, host: usize, leader: Option<usize>) {
        self.hosts[host].flags.must_exist = true;
        self.correct_flags(host, leader);
    }

    pub(super) fn run_member_command(&mut self, leader: usize, change: Change) -> bool {
        if self.hosts[leader].member().is_none()
            || check_strict_reconfig(self.member_list(leader), &change, &self.connectivity(leader)).is_err()
        {
            return false;
        }
        match change {
            Change::Add(new) => self.change_members(
                leader,
                &Command::AddMember(new.clone()),
                MemberChange::AddLearner(new.id),
            ),
            Change::Remove(id) => {
                self.change_members(leader, &Command::RemoveMember(id), MemberChange::Remove(id))
            }
            change => unreachable!("{change:?} is no step of a procedure"),
        }
    }

    fn add_member(&mut self, leader: usize, host: usize) -> bool {
        let id = MemberId(self.rng.random());
        self.run_member_command(leader, Change::Add(new_learner(id, host)))
    }

    fn replace_member(&mut self, leader: usize, host: usize) -> bool {
        let old = self.member_list(leader).iter().find(|member| host_of(member) == host).map(|old| old.id);
        let is_added = old.is_none_or(|old| self.run_member_command(leader, Change::Remove(old)))
            && self.add_member(leader, host);
        // An emptied member exits by itself, or says what its flags lack.
        if is_added && self.hosts[host].emptied().is_none() {
            self.replace_disk(host, None);
            self.start_as_joiner(host, Some(leader));
        }
        is_added
    }

    fn move_data_home(&mut self, host: usize) {
        let Some(dir) = self.hosts[host].dir.clone() else { return };
        let home = self.member_list(host).iter().find(|own| own.id == dir.member()).map(host_of);
        self.replace_disk(host, None);
        if let Some(home) = home.filter(|home| self.hosts[*home].dir.is_none()) {
            self.replace_disk(home, Some(dir));
        }
    }

    /// Keeps one history that has the `wanted` keys. Each other host rejoins it, or starts as a joiner with its data set aside.
    fn choose_history(&mut self, wanted: &BTreeSet<usize>) {
        let usable = self
            .shuffled_hosts()
            .into_iter()
            .filter(|host| self.hosts[*host].dir.iter().any(|dir| dir.fence.is_none()));
        let Some(kept) = usable.max_by_key(|host| {
            (
                self.has_data_from(*host, wanted),
                self.hosts[*host].member().map(|member| (member.has_leader(), member.stored.applied)),
            )
        }) else {
            return;
        };
        self.log(kept, format_args!("OPERATOR keeps the history {:?}", self.hosts[kept].history()));
        for host in self.all_hosts() {
            let machine = &self.hosts[host];
            if host == kept
                || !machine.condition.reason.contains("set back")
                    && machine.history().is_some()
                    && machine.history() == self.hosts[kept].history()
                    && machine.dir.iter().all(|dir| dir.fence.is_none())
            {
                continue;
            }
            self.replace_disk(host, None);
            self.start_as_joiner(host, None);
        }
        self.hosts.iter_mut().for_each(|host| host.advised_at = self.now);
    }

    /// `kvorum recover` beside a member that runs, with those in `--lost` that it reports as silent.
    pub(super) fn recover(&mut self, host: usize) -> Option<Result<(), RecoveryRefusal>> {
        self.members().find(|(at, member)| *at == host && member.removed_at.is_none())?;
        let (survey, mut lost) = (self.survey(host, 0), Vec::new());
        loop {
            match survey.check(&lost) {
                Err(RecoveryRefusal::Silent(member, _)) if !lost.contains(&member) => lost.push(member),
                Err(RecoveryRefusal::NotBest(best)) => {
                    let best = self.all_hosts().find(|other| name(*other) == best)?;
                    break self.leave_request(best, RecoveryAction::Recover, lost);
                }
                Err(refusal) => {
                    self.log(host, format_args!("refuses to recover: {refusal}"));
                    return Some(Err(refusal));
                }
                Ok(_) => break self.leave_request(host, RecoveryAction::Recover, lost),
            }
        }
        self.wait(2);
        self.hosts.iter_mut().filter_map(|host| host.dir.as_mut()).for_each(|dir| dir.request = None);
        Some(Ok(()))
    }

    /// `kvorum recover --rejoin`.
    pub(super) fn rejoin(&mut self, host: usize) {
        let (now, machine) = (self.instant(), &mut self.hosts[host]);
        let Some(dir) = &mut machine.dir else { return };
        match (dir.fence, &machine.process) {
            (Some(Verdict::Superseded | Verdict::Replaced), process) => {
                dir.fence = Some(Verdict::Rejoining);
                if matches!(process, Process::Starting(..)) {
                    self.end_process(host, 0);
                }
            }
            (Some(_), _) => {}
            (None, Process::Running(member)) if !member.life_cycle.has_split_brain(now) => {}
            (None, Process::Down) if self.planted == Some(PlantedFault::RejoinWithoutEvidence) => {
                self.fence(host, Verdict::Rejoining);
            }
            (None, _) => self.leave_request(host, RecoveryAction::Rejoin, Vec::new()),
        }
    }

    /// Stops the member, and gives up its recovery with `kvorum recover --rejoin`.
    pub(super) fn give_up(&mut self, host: usize) {
        let own = self.hosts[host].member().map(|member| member.status(self.instant()));
        if let Some(lost) = own.as_ref().and_then(lifecycle::Successor::for_giving_up) {
            self.count("given up");
            self.hosts[host].parts().1.successor = Some(lost);
            self.fence(host, Verdict::Rejoining);
            self.exit(host);
        }
    }

    /// `kvorum recover --keep`.
    pub(super) fn keep(&mut self, host: usize) {
        let own = self.hosts[host]
            .member()
            .map(|member| member.status(self.instant()))
            .filter(lifecycle::MemberStatus::is_given_up);
        let other_side =
            self.hosts[host].dir.as_ref().and_then(super::directory::Directory::required_successor);
        if let Some(other_side) = other_side.or(own.map(|own| lifecycle::Successor::new(&own, &own))) {
            self.remove_fence(host, other_side.reversed());
        }
    }

    pub(super) fn leave_request(&mut self, host: usize, action: RecoveryAction, lost: Vec<String>) {
        let request = RecoveryRequest {
            id: self.rng.random(),
            action,
            lost,
            revision_bump: 1_000_000_000,
            expires_at_ms: self.wall_ms(host)
                + if self.hosts[host].member().is_some() { REPLY_TIMEOUT_MS } else { REQUEST_LIFETIME_MS },
            ..RecoveryRequest::default()
        };
        if let Some(dir) = self.hosts[host].dir.as_mut().filter(|dir| dir.fence.is_none()) {
            dir.request = Some(request);
        }
    }
}
