//! Drives [`lifecycle::state_machine::Running`] as `server` does.

use std::time::Duration;

use apply::{ForkPlan, RecoveryOptions};
use command::{Command, SiteChange};
use lifecycle::decision::{Answer, Reply, Verdict};
use lifecycle::recovery::{RecoveryRoster, Survey};
use lifecycle::state_machine::{Observation, RunAction, RunEvent};
use membership::SiteStep;
use raft_node::{MemberChange, ProposalKind};
use rand::RngExt as _;
use types::{
    Author, HISTORY_LEVEL, HistoryId, LEVEL, MemberHealth, MemberRecord, MembershipError, SiteSurvey,
};

use super::PlantedFault;
use super::host::{JoinMode, host_at, name, url};
use super::world::{SECOND, World};

impl World {
    pub(super) fn step_running(&mut self, host: usize) {
        if self.hosts[host].parts().0.removed_at.is_some_and(|at| self.now >= at + SECOND) {
            return self.exit(host);
        }
        self.maintain_streams(host);
        let member = self.hosts[host].parts().0;
        member.offer_snapshot_if_wanted();
        member.replica.tick();
        self.handle_output(host);
        self.become_ready(host);
        self.raise_level(host);
        if self.now.is_multiple_of(30 * SECOND) {
            self.check_unknown_caller(host);
        }
        self.poll_statuses(host);
        let Some(member) = self.hosts[host].member().filter(|member| member.removed_at.is_none()) else {
            return;
        };
        for url in member.announced.clone() {
            self.announce(host, host_at(&url));
        }
        self.tell(host, RunEvent::Tick(Box::new(self.observe(host))));
        if self.rng.random_ratio(1, 20) {
            self.write(host);
        }
    }

    /// Returns whether the write was acknowledged.
    pub(super) fn write(&mut self, host: usize) -> bool {
        let put = types::Put {
            key: types::Key::new("key".into()).expect("not empty"),
            value: self.last_ticket.to_string().into(),
            lease: types::LeaseId::NONE,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        self.hosts[host].member().is_some_and(|member| member.is_ready)
            && self.propose(host, Command::Put(put).encode(&Author::Nobody), ProposalKind::Normal)
    }

    fn become_ready(&mut self, host: usize) {
        let Some(member) = self.hosts[host].member().filter(|member| !member.is_ready && member.has_leader())
        else {
            return;
        };
        let Some(own) = member.database.machine.members().get(member.stored.member) else { return };
        if own.client_urls != [url(host)] {
            let published = MemberRecord { name: name(host), client_urls: vec![url(host)], ..own };
            self.propose(host, Command::SetMember(published).encode(&Author::Nobody), ProposalKind::Normal);
        } else if self.read_index(host) {
            self.hosts[host].parts().0.is_ready = true;
        }
    }

    fn raise_level(&mut self, host: usize) {
        let Some(member) =
            self.hosts[host].member().filter(|member| member.is_leader() && member.level < LEVEL)
        else {
            return;
        };
        if member.is_ready && member.streams.len() + 1 == member.stored.members.len() {
            let has_id = member.level >= HISTORY_LEVEL;
            let entry = if has_id {
                Command::RaiseLevel(LEVEL).encode(&Author::Member)
            } else {
                Command::NameHistory(HistoryId(self.rng.random())).encode(&Author::Member)
            };
            self.propose(host, entry, ProposalKind::Normal);
        }
    }

    fn observe(&self, host: usize) -> Observation {
        let (machine, mut seen) = (&self.hosts[host], Observation::default());
        let (member, dir) = machine.member().zip(machine.dir.as_ref()).expect("it runs");
        seen.own = member.status(self.instant());
        seen.connected = seen
            .own
            .members
            .iter()
            .map(|peer| peer.id)
            .filter(|id| member.streams.contains_key(id))
            .collect();
        seen.removed = member.database.machine.members().removed_ids().into_iter().collect();
        seen.answers = machine.answers();
        seen.request.clone_from(&dir.request);
        seen.has_request_expired =
            dir.request.as_ref().is_some_and(|request| self.wall_ms(host) > request.expires_at_ms);
        seen.is_overruled = self.planted == Some(PlantedFault::EmptiedMemberServes);
        seen.removed.retain(|_| self.planted != Some(PlantedFault::ForgetsRemovals));
        seen.is_ahead = member.replica.is_ahead_of_leader();
        seen.election = Duration::from_secs(1);
        seen.is_replayed = true;
        seen.is_ready = member.is_ready;
        seen.is_leader = member.is_leader();
        seen.health = self.health(host).unwrap_or_default();
        seen.site = machine.flags.member_site();
        seen.trusts_unknown_peers = true;
        seen
    }

    fn health(&self, host: usize) -> Option<MemberHealth> {
        let (member, mut health) = (self.hosts[host].member()?, MemberHealth::default());
        let allowed = member
            .database
            .machine
            .members()
            .validate_site(member.stored.member, self.hosts[host].flags.member_site().as_ref());
        health.applied = member.stored.applied;
        health.lag = member.life_cycle.lag(self.instant());
        health.ignores_site = allowed == Err(MembershipError::LastVoter);
        let mut peers = member.stored.sites.site_peers(member.stored.member);
        health.unreached = peers.find(|id| {
            !member.streams.contains_key(id) && self.planted != Some(PlantedFault::IgnoresInnerLinks)
        });
        Some(health)
    }

    /// Gives the member an event, if it runs, and carries out the actions.
    pub(super) fn tell(&mut self, host: usize, event: RunEvent) {
        if self.hosts[host].member().is_none() {
            return;
        }
        let now = self.instant();
        let actions = self.hosts[host].parts().0.life_cycle.step(now, event);
        self.save_records(host);
        for action in actions {
            if self.hosts[host].member().is_some()
                && let Some(outcome) = self.execute(host, action)
            {
                self.tell(host, outcome);
            }
        }
    }

    pub(super) fn save_records(&mut self, host: usize) {
        let (now, (member, dir)) = (self.instant(), self.hosts[host].parts());
        if let Some(records) = member.life_cycle.unsaved_records() {
            dir.peers.clone_from(&records);
            member.life_cycle.step(now, RunEvent::RecordsSaved(records));
        }
    }

    fn execute(&mut self, host: usize, action: RunAction) -> Option<RunEvent> {
        let machine = &mut self.hosts[host];
        match action {
            RunAction::Ask(urls) => {
                machine.polls.clear();
                machine.ask(self.now, &urls);
            }
            RunAction::Announce(urls) => machine.parts().0.announced = urls,
            RunAction::CheckAnnouncements(urls) => {
                return Some(RunEvent::AnnouncementsChecked(self.ask_once(host, urls)));
            }
            RunAction::ConfirmQuorum => return Some(RunEvent::QuorumChecked(self.read_index(host))),
            RunAction::MeasureLag => return Some(RunEvent::LagMeasured(self.read_index(host))),
            RunAction::SurveySites => return Some(RunEvent::SitesSurveyed(self.survey_sites(host))),
            RunAction::PublishSite => {
                let change = SiteChange::Set(machine.parts().1.member(), machine.flags.member_site());
                return Some(RunEvent::StepTaken(self.change_sites(host, change, ProposalKind::Normal)));
            }
            RunAction::MoveVote(step) => return Some(RunEvent::StepTaken(self.move_vote(host, step))),
            RunAction::Report(condition) => self.report(host, condition),
            RunAction::Survey(request) => {
                return Some(RunEvent::Surveyed(Box::new(self.survey(host, request))));
            }
            RunAction::SetCutOff(is_cut_off) => machine.parts().0.is_cut_off = is_cut_off,
            RunAction::StopReplication => {
                machine.parts().0.replica.stop_replication();
                self.check_learner_ahead(host);
            }
            RunAction::Reply(_) | RunAction::SetOutdated(_) | RunAction::SetVerdictPending(_) => {}
            RunAction::RemoveRequest => machine.parts().1.request = None,
            RunAction::Recover(request, roster, survey) => {
                self.plan_recovery(host, request.revision_bump, &roster, &survey);
            }
            RunAction::Supersede(verdict, successor) => {
                machine.parts().1.successor = Some(successor);
                self.fence(host, verdict);
            }
            RunAction::Fence(verdict) => self.fence(host, verdict),
            RunAction::Exit(_) => self.exit(host),
        }
        None
    }

    pub(super) fn fence(&mut self, host: usize, verdict: Verdict) {
        self.log(host, format_args!("is fenced as {verdict:?}"));
        self.count(verdict.name());
        self.check_fence(host, verdict);
        self.hosts[host].dir.as_mut().expect("it has data").fence.get_or_insert(verdict);
        let rejoins = verdict.allows_rejoin() && self.hosts[host].flags.mode != JoinMode::Manual;
        if rejoins || matches!(verdict, Verdict::Superseded | Verdict::Rejoining) {
            self.restart_in_place(host);
        } else {
            self.exit(host);
        }
    }

    pub(super) fn survey_sites(&self, host: usize) -> SiteSurvey {
        let (member, mut survey) = (self.hosts[host].member().expect("it runs"), SiteSurvey::default());
        survey.members.clone_from(&member.stored.members);
        survey.sites.clone_from(&member.stored.sites);
        let peers = member.streams.iter().map(|(id, stream)| (*id, stream.host));
        for (id, at) in peers.chain([(member.stored.member, host)]).filter(|(_, at)| self.reaches(host, *at))
        {
            let Some(mut health) = self.health(at) else { continue };
            if !survey.is_switching() && !member.database.machine.members().is_learner(id) {
                health.lag = Some(Duration::ZERO);
            }
            survey.health.insert(id, health);
        }
        survey
    }

    fn move_vote(&mut self, host: usize, step: SiteStep) -> bool {
        self.log(host, format_args!("takes the step {step:?}"));
        match step {
            SiteStep::Activate(site) => {
                self.change_sites(host, SiteChange::Activate(site, None), ProposalKind::Normal)
            }
            SiteStep::Promote(id) => {
                self.change_members(host, &Command::PromoteMember(id), MemberChange::Promote(id))
            }
            SiteStep::Demote(id) => {
                self.count("demoted");
                self.change_sites(
                    host,
                    SiteChange::Demote(id),
                    ProposalKind::Change(MemberChange::AddLearner(id)),
                )
            }
            SiteStep::Transfer(id) => {
                self.hosts[host].parts().0.replica.transfer_leadership(id);
                false
            }
        }
    }

    pub(super) fn change_members(&mut self, host: usize, command: &Command, change: MemberChange) -> bool {
        self.propose(host, command.encode(&Author::Member), ProposalKind::Change(change))
    }

    pub(super) fn change_sites(&mut self, host: usize, change: SiteChange, kind: ProposalKind) -> bool {
        self.propose(host, Command::Site(change).encode(&Author::Member), kind)
    }

    pub(super) fn survey(&self, host: usize, request: u64) -> Survey {
        let mut survey = Survey {
            request,
            own: self.hosts[host].member().expect("it runs").status(self.instant()),
            ..Survey::default()
        };
        let ask = |url: &String| {
            let status = self.fetch_status(host, host_at(url)).map(Box::new);
            Answer::new(url, status.map_or(Reply::Silent(String::new()), Reply::Status))
        };
        survey.answers = Some(survey.other_urls().iter().map(ask).collect());
        survey
    }

    fn plan_recovery(&mut self, host: usize, revision_bump: u64, roster: &RecoveryRoster, survey: &Survey) {
        let ((member, dir), mut options) = (self.hosts[host].parts(), RecoveryOptions::default());
        let machine = &member.database.machine;
        options.revision_bump = revision_bump;
        options.committed_revision = machine.mvcc().revision().0;
        options.committed_v2_index = machine.v2().index();
        options.survivors = roster.survivors.iter().map(|survivor| survivor.id).collect();
        let (extra, term) =
            survey.own.recovery_base(options.committed_v2_index, member.replica.raft_state().term);
        if self.planted != Some(PlantedFault::ReusesRevisions) {
            options.revision_bump += extra;
        }
        let id = HistoryId(self.rng.random());
        dir.plan =
            machine.members().get(dir.member()).map(|own| ForkPlan::new(id, own, term, Some(options), None));
        self.restart_in_place(host);
    }
}
