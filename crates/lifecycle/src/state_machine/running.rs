//! A member that takes part in Raft. While a peer is not connected, it asks the others for their status, and lets [`decide`]
//! say whether it may go on.
//!
//! INVARIANT: the recorded directory of a member is never replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::time::{Duration, Instant};

use types::MemberId;

use super::announcements::Announcements;
use super::condition::{ConditionReporter, PeerFindings};
use super::lag::LagSampler;
use super::pins::{Authentication, Lookup, Pins, Verifier};
use super::quorum::QuorumTracker;
use super::requests::RecoveryRequests;
use super::split_brain::{SplitBrain, SplitCause};
use super::votes::VoteMover;
use super::{Observation, RunAction, RunEvent};
use crate::decision::{
    Answer, BackupState, Decision, DirectoryState, RefuseReason, Reply, StartFlags, Verdict, decide,
    forked_members, is_outdated, refused_forces,
};
use crate::recovery::RecoveryAction;
use crate::{AdmitError, MemberStatus, PeerRecords};

/// The peers are asked for this long after all are connected, so that streams that keep breaking do not cancel each request.
const ASK_LINGER: Duration = Duration::from_millis(500);
/// A standby member counts as cut off after so many election timeouts without a leader.
const CUT_OFF_ELECTIONS: u32 = 2;
/// With more directories than this, those of former members are forgotten. They all travel in one header.
const DIRECTORIES_MAX: usize = 64;

/// The life cycle after the data is opened.
pub struct Running {
    member: MemberId,
    records: PeerRecords,
    saved: PeerRecords,
    /// When this process has forced a new cluster.
    forked_at: Option<Instant>,
    quorum: QuorumTracker,
    requests: RecoveryRequests,
    votes: VoteMover,
    lag: LagSampler,
    /// The peers whose last answer to a stream was that this member is removed.
    removed_by: BTreeSet<MemberId>,
    /// The URLs that are being asked, and `removed_by` when that began.
    asked: (Vec<String>, BTreeSet<MemberId>),
    pins: Pins,
    announcements: Announcements,
    /// When a peer was last seen without a connection.
    incomplete_at: Option<Instant>,
    /// The restored members that wait to be recorded: the id of each one's directory, and when it first asked.
    late_members: BTreeMap<MemberId, (u64, Instant)>,
    split_brain: SplitBrain,
    no_leader_since: Option<Instant>,
    peer_failures: Vec<String>,
    reporter: ConditionReporter,
}

impl Running {
    /// `saved` must have this member's own directory. `has_forked` says whether this start has left a cluster.
    pub fn new(now: Instant, member: MemberId, saved: PeerRecords, has_forked: bool) -> Self {
        debug_assert!(saved.directories.contains_key(&member));
        Self {
            member,
            records: saved.clone(),
            // The caller may have added to them.
            saved: PeerRecords { choices: Vec::new(), ..saved },
            forked_at: has_forked.then_some(now),
            quorum: QuorumTracker::new(now),
            requests: RecoveryRequests::default(),
            votes: VoteMover::new(now),
            lag: LagSampler::default(),
            removed_by: BTreeSet::new(),
            asked: Default::default(),
            pins: Pins::default(),
            announcements: Announcements::default(),
            incomplete_at: None,
            late_members: BTreeMap::new(),
            split_brain: SplitBrain::default(),
            no_leader_since: None,
            peer_failures: Vec::new(),
            reporter: ConditionReporter::new(now),
        }
    }

    /// Adds the peer URLs in `--initial-cluster`.
    #[must_use]
    pub fn with_initial_urls(mut self, urls: Vec<String>) -> Self {
        self.pins.initial_urls = urls;
        self
    }

    /// What it knows about the others, unless that is stored. The caller stores it after each step, and when the member stops.
    pub fn unsaved_records(&self) -> Option<PeerRecords> {
        (self.records != self.saved).then(|| self.records.clone())
    }

    /// Adds its records, and the ages of its quorum and its fork, to the member's status.
    pub fn describe(&self, now: Instant, own: &mut MemberStatus) {
        own.handshake.records.clone_from(&self.records);
        // No peer would believe them.
        own.handshake.records.keys.clear();
        own.handshake.quorum_age = self.quorum.age(now);
        own.is_recovering = Some(self.requests.is_recovering());
        own.peer_failures.clone_from(&self.peer_failures);
        own.fork_age = self.forked_at.map(|at| now - at);
    }

    /// How far it is behind the leader, if it measures that and knows.
    pub fn lag(&self, now: Instant) -> Option<Duration> {
        self.lag.lag(now)
    }

    /// Whether another history of its cluster serves too.
    pub fn has_split_brain(&self, now: Instant) -> bool {
        self.split_brain.is_active(now, &self.records)
    }

    /// Decides whether a request comes from `member`. The caller refuses one without a proof from [`transport::PROOF_LEVEL`] on.
    pub fn authenticate(
        &mut self,
        now: Instant,
        member: MemberId,
        proof: Option<Verifier<'_>>,
    ) -> Authentication {
        self.pins.authenticate(now, &self.records.keys, member, proof)
    }

    /// Takes a status that anybody may have sent. The caller has to call [`Self::look_up`] now.
    pub fn receive_announcement(&mut self, now: Instant, status: MemberStatus, proof: Verifier<'_>) {
        self.pins.announced_at = Some(now);
        let is_signed = self.records.keys.get(&status.member).is_some_and(proof);
        self.announcements.receive(status, is_signed);
    }

    /// Takes the latest answers at the URLs that the last call has returned.
    pub fn look_up(&mut self, now: Instant, own: &MemberStatus, answers: &[Answer]) -> Lookup {
        let (lookup, confirming) = self.pins.look_up(now, &mut self.records.keys, own, answers);
        self.announcements.confirm(own, &confirming);
        lookup
    }

    /// Decides whether Raft messages may be exchanged with `peer`, and if so, learns what it knows.
    pub fn admit(
        &mut self,
        now: Instant,
        mut own: MemberStatus,
        peer: &MemberStatus,
    ) -> Result<(), AdmitError> {
        self.describe(now, &mut own);
        let checked = own.check_directories(peer);
        if checked == Err(AdmitError::EarlierRestore { served: own.member, restored: peer.member })
            && let Some(directory) =
                peer.directory_of(peer.member).filter(|_| own.member_with_id(peer.member).is_some())
            && self.late_members.get(&peer.member).is_none_or(|(known, _)| *known != directory)
        {
            self.late_members.insert(peer.member, (directory, now));
        }
        checked?;
        self.records.merge(peer.records());
        if self.records.directories.len() > DIRECTORIES_MAX {
            let is_current = |id| id == peer.member || id == own.member || own.member_with_id(id).is_some();
            self.records.directories.retain(|id, _| is_current(*id));
        }
        debug_assert_eq!(self.records.directories.get(&own.member).copied(), own.directory_of(own.member));
        self.quorum.inherit(now, peer.handshake.quorum_age);
        self.removed_by.remove(&peer.member);
        Ok(())
    }

    /// Takes an event, and returns what to do.
    pub fn step(&mut self, now: Instant, event: RunEvent) -> Vec<RunAction> {
        match event {
            RunEvent::Tick(seen) => return self.tick(now, *seen),
            RunEvent::Surveyed(mut survey) => {
                survey.has_sibling = self.split_brain.sibling.is_some()
                    && (self.has_split_brain(now) || survey.own.is_empty_joiner());
                return self.requests.finish_survey(now, survey);
            }
            RunEvent::SitesSurveyed(survey) => {
                return Vec::from_iter(self.votes.finish_survey(now, &survey, self.member));
            }
            RunEvent::StepTaken(has_succeeded) => self.votes.finish_step(now, has_succeeded),
            RunEvent::LagMeasured(has_succeeded) => self.lag.finish_sample(now, has_succeeded),
            RunEvent::RequestFailed(reason) => self.requests.fail(now, reason),
            RunEvent::RemovalReported(peer) => self.removed_by.extend([peer]),
            RunEvent::RemovedPeerConnected(peer, theirs) => {
                if theirs.quorum_age.is_some() && theirs.records.split_off.contains(&self.member) {
                    self.split_brain.report(now, &self.records, peer, SplitCause::Force);
                }
            }
            RunEvent::AnnouncementAnswered(status) => self.announcements.add_fetched(*status),
            RunEvent::AnnouncementsChecked(answers) => self.announcements.answers = Some(answers),
            // A slow disk is no pause of the process.
            RunEvent::RecordsSaved(records) => (self.saved, self.quorum.observed_at) = (records, now),
            RunEvent::QuorumChecked(is_confirmed) => {
                self.split_brain.finish_quorum_check(now, &mut self.records, is_confirmed);
            }
        }
        Vec::new()
    }

    fn tick(&mut self, now: Instant, mut seen: Observation) -> Vec<RunAction> {
        seen.connected.insert(self.member);
        let mut actions = Vec::from_iter(self.observe_connections(now, &seen));
        if !actions.is_empty() {
            seen.answers.clear();
        }
        // Without the URL of a member, these count only for the rules about recoveries, emptied members and split brains.
        let announced = self.announcements.take(&seen, &mut self.records);
        seen.answers
            .extend(announced.into_iter().map(|status| Answer::new("", Reply::Status(Box::new(status)))));
        actions.extend(self.announcements.start_check(&seen.own));
        self.update_records(&seen);
        self.describe(now, &mut seen.own);
        let (decision, forked) = self.check_answers(now, &mut seen);
        let may_rejoin = !seen.has_request_expired
            && seen.request.as_ref().is_some_and(|request| request.action == RecoveryAction::Rejoin);
        // The rest of its log may remove the member that was recovered or forced, which then fences nobody.
        let is_verdict_pending = !seen.is_ready
            && !seen.is_replayed
            && matches!(
                decision,
                Decision::Supersede(..) | Decision::Refuse(RefuseReason::Fenced(Verdict::Replaced))
            );
        match decision {
            _ if is_verdict_pending => {}
            Decision::Refuse(reason @ RefuseReason::Fenced(verdict)) => {
                return vec![RunAction::Report(reason.condition()), RunAction::Fence(verdict)];
            }
            Decision::Refuse(reason) => {
                return vec![RunAction::Report(reason.condition()), RunAction::Exit(reason)];
            }
            Decision::Supersede(verdict, successor) => {
                return vec![RunAction::Supersede(
                    if may_rejoin { Verdict::Rejoining } else { verdict },
                    successor,
                )];
            }
            Decision::Restart => actions.extend(self.split_brain.start_quorum_check(&forked)),
            _ => {}
        }
        actions.extend(self.split_brain.find_rivals(now, &seen, &self.records, &forked));
        let leaderless_for = self.no_leader_since.map(|since| now - since);
        let peers = PeerFindings {
            has_split_brain: self.has_split_brain(now),
            refuses_unknown_caller: self.pins.refuses_unknown_caller(now),
        };
        let condition = self.reporter.condition(now, &seen, &decision, leaderless_for, peers);
        let condition = super::advice::with_peer_failures(condition, &seen);
        self.peer_failures.clone_from(&condition.peer_failures);
        actions.push(RunAction::Report(condition));
        let is_cut_off = leaderless_for.is_some_and(|time| time >= CUT_OFF_ELECTIONS * seen.election);
        actions.push(RunAction::SetCutOff(is_cut_off && seen.own.sites.is_standby(self.member)));
        actions.push(RunAction::SetOutdated(seen.is_ready && is_outdated(&seen.own, &seen.answers)));
        actions.push(RunAction::SetVerdictPending(is_verdict_pending));
        actions.extend(self.records.is_ahead.then_some(RunAction::StopReplication));
        actions.extend(self.lag.tick(now, &seen.own));
        actions.extend(self.votes.tick(now, &seen));
        actions.extend(self.requests.tick(now, &seen, &mut self.split_brain.sibling));
        actions
    }

    fn update_records(&mut self, Observation { own, answers, removed, is_ahead, .. }: &Observation) {
        let records = &mut self.records;
        for peer in answers.iter().filter_map(Answer::status) {
            records.add_choices(own.learn_choices(peer, |id| removed.contains(id)));
        }
        records.is_ahead = own.is_learner() && (records.is_ahead || *is_ahead);
        records.has_spread_voters = super::votes::are_voters_spread(own).unwrap_or(records.has_spread_voters);
    }

    /// Tracks the quorum, and chooses whom to ask.
    fn observe_connections(
        &mut self,
        now: Instant,
        Observation { own, connected, removed, .. }: &Observation,
    ) -> Option<RunAction> {
        let present = own.voters().filter(|voter| connected.contains(&voter.id)).count();
        let has_majority = present > own.voters().count() / 2;
        // An election is no loss of the quorum.
        self.quorum.observe(now, own.has_leader() || has_majority);
        self.quorum.observe_majority(now, has_majority);
        let accepted =
            self.late_members.extract_if(.., |_, (_, asked_at)| self.quorum.has_majority_since(*asked_at));
        for (member, (directory, _)) in accepted {
            self.records.directories.entry(member).or_insert(directory);
        }
        self.quorum.connected_at.extend(connected.iter().map(|id| (*id, now)));
        self.no_leader_since = self.no_leader_since.or(Some(now)).filter(|_| !own.has_leader());
        self.records.retain_absent(|id| !connected.contains(id) && !removed.contains(id));
        let is_unheard = !own.has_leader() && own.members.len() > 1;
        if is_unheard || !own.members.iter().all(|member| connected.contains(&member.id)) {
            self.incomplete_at = Some(now);
        }
        // Its own URL tells a copy that the original runs.
        let asked = own.members.iter().filter(|_| self.incomplete_at.is_some_and(|at| now - at < ASK_LINGER));
        let wanted = (asked.flat_map(|member| member.peer_urls.clone()).collect(), self.removed_by.clone());
        (self.asked != wanted).then(|| {
            self.asked = wanted;
            RunAction::Ask(self.asked.0.clone())
        })
    }

    /// Completes the answers. Returns the decision, and the members that have forked.
    fn check_answers(&mut self, now: Instant, seen: &mut Observation) -> (Decision, Vec<MemberId>) {
        let Observation { own, answers, is_overruled, .. } = seen;
        let forked = forked_members(own, answers);
        for answer in answers.iter_mut() {
            let Some(member) = own.member_at(slice::from_ref(&answer.url)) else { continue };
            answer.reports_removal = self.asked.1.contains(&member.id);
            if !matches!(answer.reply, Reply::Pending) && !forked.contains(&member.id) {
                self.quorum.no_fork_at.insert(member.id, now);
            }
        }
        self.records.refused_forces.extend(refused_forces(own, answers));
        let flags = StartFlags {
            process: own.process.unwrap_or_default(),
            contacts: self.quorum.contact_ages(now, own),
            is_overruled: *is_overruled,
            ..StartFlags::default()
        };
        (decide(&flags, &DirectoryState::Intact(Box::new(own.clone())), answers, &BackupState::None), forked)
    }
}
