//! A start on one state of the data directory: asks for the decision until it is final.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tracing::warn;
use types::{ClusterId, MemberCondition, MemberState, NextStep};

use crate::decision::{
    Answer, BackupState, Decision, DirectoryState, RefuseReason, StartFlags, WaitReason, decide,
};
use crate::status::BackupCheck;
use crate::{BootstrapConfig, MemberStatus, Phase};

/// The pause after the leader has not added this member.
const REJOIN_INTERVAL: Duration = Duration::from_millis(500);
/// A refusal to join is final after this time, because not all members know a new one immediately.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// A listing of the backups counts for this long after the answers that follow it.
const LISTING_LIFETIME: Duration = Duration::from_secs(3);
/// How long a refused forced start goes on answering, so that the others, which ask twice per second, learn of it.
const REFUSAL_NOTICE: Duration = Duration::from_millis(1500);
/// The members of a cluster call a missing peer twice per second. After this time without a call, they count as silent.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A reason that stays the same is logged again after this time.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// What has happened.
#[derive(Debug)]
pub enum StartEvent {
    /// Time has passed. It has the latest answers, and their [`StartFlags::aliases`].
    Tick(Vec<Answer>, BTreeMap<String, String>),
    /// A running member of its cluster has looked for a peer at this process, at the time of this event.
    Called,
    /// The same for a cluster with another id than the flags lead to. This member may have changed its peer URL or its token.
    CalledByOther(ClusterId),
    /// The outcome of [`StartAction::ListBackups`].
    Listed(BackupState),
    /// [`StartAction::RequestIdentity`] has failed, for this reason.
    IdentityRefused(String),
}

/// What to do. The last six end the machine.
#[derive(Debug)]
pub enum StartAction {
    /// Ask these URLs too from now on.
    Ask(Vec<String>),
    /// Tell the operator.
    Report(MemberCondition),
    /// List the backups, and then forget all answers: these may be the first backups of members that have bootstrapped since.
    ListBackups,
    /// Ask the leader at these URLs for an identity, and create the data with it.
    RequestIdentity(Vec<String>),
    /// Open the data.
    Open,
    /// Create the data.
    Create(BootstrapConfig),
    /// Convert the data of etcd.
    Convert,
    /// Move the data aside, and begin again.
    MoveAside,
    /// Store this as the successor, remove the verdict, and begin again.
    Resume(crate::Successor),
    /// Exit. The report before it has the next step.
    Exit(RefuseReason),
}

/// The life cycle until the data is opened. If the directory changes meanwhile, the caller begins with a new one.
pub struct Starting {
    flags: StartFlags,
    directory: DirectoryState,
    /// What is known about the backups without a listing.
    unlisted: BackupState,
    listing: Option<(BackupState, Instant)>,
    /// The result of the last listing, which the peers are told also after it has expired.
    backup_check: BackupCheck,
    answers: Vec<Answer>,
    began: Instant,
    /// The time of the last [`StartEvent::Called`].
    called_at: Instant,
    /// The last [`StartEvent::CalledByOther`].
    other_call: Option<(ClusterId, Instant)>,
    /// Nothing is decided before this time.
    paused_until: Instant,
    /// The refusal of a forced start, while the others are told of it.
    refusal: Option<RefuseReason>,
    logged: (String, Instant),
}

impl Starting {
    /// `sole_wait` is the result of [`crate::sole_member_wait`].
    pub fn new(
        now: Instant,
        flags: StartFlags,
        directory: DirectoryState,
        unlisted: BackupState,
        sole_wait: Duration,
    ) -> Self {
        let is_sole = flags.would_bootstrap_alone() && matches!(directory, DirectoryState::Empty);
        let began = if is_sole { now + sole_wait } else { now };
        // A member with a successor never lists its backups.
        let backup_check = if flags.successor.is_some() { BackupCheck::Absent } else { unlisted.check() };
        Self {
            backup_check,
            flags,
            directory,
            unlisted,
            listing: None,
            answers: Vec::new(),
            began,
            called_at: now,
            other_call: None,
            paused_until: began,
            refusal: None,
            logged: (String::new(), now),
        }
    }

    /// What this process tells its peers.
    pub fn status(&self) -> MemberStatus {
        let (flags, nothing) = (&self.flags, MemberStatus::default());
        let mut status = match &self.directory {
            DirectoryState::Intact(own) => MemberStatus::clone(own),
            DirectoryState::Empty => MemberStatus {
                phase: Phase::Empty,
                cluster: flags.cluster,
                backups: self.backup_check,
                ..nothing
            },
            DirectoryState::Fenced(_, cluster) => {
                MemberStatus { phase: Phase::Fenced, cluster: *cluster, ..nothing }
            }
            DirectoryState::Etcd | DirectoryState::Damaged(_) => nothing,
        };
        status.handshake.records.refused_forces.extend(self.refusal.is_some().then_some(status.member));
        MemberStatus {
            name: Some(flags.name.clone()),
            process: Some(flags.process),
            rejoins: flags.rejoins,
            forces: flags.forces,
            successor: flags.successor.clone(),
            is_rejoining: matches!(
                self.directory,
                DirectoryState::Fenced(crate::decision::Verdict::Rejoining, _)
            ),
            ..status
        }
    }

    /// Takes an event, and returns what to do.
    pub fn step(&mut self, now: Instant, event: StartEvent) -> Vec<StartAction> {
        match event {
            StartEvent::Tick(answers, aliases) if now >= self.paused_until => {
                self.flags.aliases = aliases;
                return self.tick(now, answers);
            }
            StartEvent::Tick(..) => {}
            StartEvent::Called => (self.flags.is_called_by_cluster, self.called_at) = (true, now),
            StartEvent::CalledByOther(cluster) => self.other_call = Some((cluster, now)),
            StartEvent::Listed(backups) => {
                self.backup_check = backups.check();
                self.listing = Some((backups, now));
            }
            StartEvent::IdentityRefused(reason) => {
                self.paused_until = now + REJOIN_INTERVAL;
                let condition =
                    MemberState::Waiting.because(&reason, super::advice::step_after_denial(&reason));
                return vec![self.wait(now, &reason, &reason, self.advise(condition))];
            }
        }
        Vec::new()
    }

    fn tick(&mut self, now: Instant, mut answers: Vec<Answer>) -> Vec<StartAction> {
        if let Some(reason) = self.refusal.take() {
            return vec![StartAction::Report(reason.condition()), StartAction::Exit(reason)];
        }
        let mut urls = self.urls_to_ask(&answers);
        urls.retain(|url| answers.iter().all(|answer| answer.url != *url));
        urls.truncate(crate::poller::URLS_MAX.saturating_sub(answers.len()));
        answers.extend(urls.iter().map(|url| Answer::new(url, crate::decision::Reply::Pending)));
        let ask = (!urls.is_empty()).then_some(StartAction::Ask(urls));
        self.answers = answers;
        match self.decide(now) {
            Some(StartAction::Exit(reason)) => {
                vec![StartAction::Report(self.advise(reason.condition())), StartAction::Exit(reason)]
            }
            action => ask.into_iter().chain(action).collect(),
        }
    }

    fn advise(&self, mut condition: MemberCondition) -> MemberCondition {
        if matches!(self.directory, DirectoryState::Empty | DirectoryState::Fenced(..)) {
            let step = super::advice::fit_to_answers(condition.next_step, &self.flags, &self.answers);
            if step == NextStep::StartMembers && step != condition.next_step {
                condition.reason +=
                    ". That needs a leader, so first start the other members, or recover the cluster";
            }
            condition.next_step = step;
        }
        if condition.next_step == NextStep::StartMembers {
            let said = condition.reason.clone();
            let others = self.answers.iter().filter(|answer| !said.contains(&answer.url));
            let own = self.status();
            let known = || {
                self.answers.iter().filter_map(Answer::status).chain([&own]).flat_map(|peer| &peer.members)
            };
            let is_learner = |url| known().any(|member| member.learner && member.peer_urls.contains(url));
            let causes = others.filter_map(|answer| {
                Some((super::advice::describe_failure(answer)?, !is_learner(&answer.url)))
            });
            super::advice::add_causes(&mut condition, causes);
        }
        condition
    }

    fn decide(&mut self, now: Instant) -> Option<StartAction> {
        let is_empty = matches!(self.directory, DirectoryState::Empty);
        self.listing.take_if(|(_, at)| now - *at > LISTING_LIFETIME);
        let backups = self.listing.as_ref().map_or(&self.unlisted, |(state, _)| state);
        let reason = match decide(&self.flags, &self.directory, &self.answers, backups) {
            Decision::Restart => return Some(StartAction::Open),
            // Only while the calls go on, because they may come from a stale record of a name.
            Decision::Bootstrap(_)
                if self.flags.would_bootstrap_alone()
                    && let Some((cluster, at)) = self.other_call
                    && now - at < CALL_TIMEOUT =>
            {
                WaitReason::CalledByOtherCluster(cluster)
            }
            Decision::Bootstrap(initial) | Decision::Join(initial) => {
                debug_assert!(is_empty, "data is created only in an empty directory");
                return Some(StartAction::Create(initial));
            }
            Decision::Rejoin(leader) => return Some(StartAction::RequestIdentity(leader)),
            Decision::Resume(successor) => return Some(StartAction::Resume(successor)),
            Decision::Convert => return Some(StartAction::Convert),
            Decision::MoveAside => return Some(StartAction::MoveAside),
            Decision::Wait(WaitReason::FirstAnswers) => {
                // Each listing discards the answers. If it expired before those of distant members came, that would never end.
                if let Some((_, at)) = &mut self.listing {
                    *at = now;
                }
                return None;
            }
            Decision::Wait(WaitReason::BackupListing) => return Some(StartAction::ListBackups),
            Decision::Wait(WaitReason::ClusterHasGrown) if now - self.called_at >= CALL_TIMEOUT => {
                let age = stdx::format_duration(Duration::from_secs((now - self.called_at).as_secs()));
                let reason = format!(
                    "this member has already been bootstrapped: its cluster has grown, and was last heard {age} ago. That cluster \
                     may be down or cut off, or may have removed this member. Mount its volume, or replace it, with all members in \
                     --initial-cluster and --initial-cluster-state=existing. To bootstrap a new, empty cluster on purpose, stop the \
                     old members for good, and restart this member"
                );
                let condition = MemberState::Waiting.because(&reason, NextStep::ReplaceMember);
                return Some(self.wait(now, "silent cluster", &reason, condition));
            }
            Decision::Wait(reason) => reason,
            Decision::Refuse(reason)
                if is_empty && self.flags.must_exist && now - self.began < JOIN_TIMEOUT =>
            {
                WaitReason::Blocked(reason)
            }
            Decision::Refuse(reason @ RefuseReason::QuorumExists(_)) => {
                (self.refusal, self.paused_until) = (Some(reason), now + REFUSAL_NOTICE);
                return None;
            }
            Decision::Refuse(reason) => return Some(StartAction::Exit(reason)),
            Decision::Supersede(..) => unreachable!("only a running member is superseded"),
        };
        let is_fenced = matches!(self.directory, DirectoryState::Fenced(..));
        let condition = reason.condition(if is_fenced { MemberState::Fenced } else { MemberState::Waiting });
        let reason = reason.to_string();
        Some(self.wait(now, &reason, &reason, self.advise(condition)))
    }

    /// The listed members, and its own recorded URLs. A forced start asks all that its cluster has recorded.
    fn urls_to_ask(&self, answers: &[Answer]) -> Vec<String> {
        let (flags, own) = (&self.flags, self.status());
        let statuses = answers
            .iter()
            .filter_map(Answer::status)
            .chain([&own])
            .filter(|_| flags.forces && own.has_data());
        let recorded =
            statuses.flat_map(|status| &status.members).flat_map(|member| member.peer_urls.clone());
        let itself = own.members.iter().filter(|member| member.id == own.member && own.members.len() > 1);
        // The answer there shows whether this member has moved to the former address of another one.
        let others = flags.logged_members.iter().filter(|member| member.id != own.member);
        let taken =
            others.flat_map(|member| member.peer_urls.clone()).filter(|url| flags.own_urls.contains(url));
        flags
            .other_urls()
            .chain(recorded)
            .chain(itself.flat_map(|member| member.peer_urls.clone()))
            .chain(taken)
            .collect()
    }

    /// Reasons with the same `key` count as repetitions in the log.
    fn wait(&mut self, now: Instant, key: &str, reason: &str, condition: MemberCondition) -> StartAction {
        if key != self.logged.0 || now - self.logged.1 >= LOG_INTERVAL {
            let (state, next) = (condition.state.name(), condition.next_step.name());
            if matches!(self.directory, DirectoryState::Empty) {
                warn!(state, reason, next, "this member has no data, and waits");
            } else {
                warn!(state, reason, next, "this member waits, and has not changed its data");
            }
            self.logged = (key.to_owned(), now);
        }
        StartAction::Report(condition)
    }
}
