//! Work that depends on the time. On the leader: removing expired v2 nodes, raising the cluster's level, comparing the
//! members regularly, and compacting old history. On every member: publishing its name and URLs, comparing its data after the start,
//! recording events, following the leader, and stopping after it was removed. On every voter: compacting when its database nears the quota.
//!
//! Each job is a function from the time and an observation to a command and a deadline. This file observes, and proposes.

mod checks;
mod compaction;
mod membership;
#[cfg(test)]
mod tests;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use backend::{SizeScope, Store};
use command::{Command, CommandError};
use quota::{QuotaAction, QuotaCompaction, QuotaObservation, Retention};
use raft_node::{Mailbox, ProposalKind};
use stdx::{Clock, ProposalStatus};
use telemetry::Registry;
use types::v2::Timestamp;
use types::{AlarmKind, MemberId, MemberRecord};
use v2store::V2Expirer;

use self::checks::{Check, CheckObservation, CheckSchedule};
use self::compaction::AutoCompaction;
use self::membership::{Membership, MembershipAction, OwnRecord};
use crate::metrics::history::HistoryMetrics;
use crate::node::Node;
use crate::raft::background_job::BackgroundJob;
use crate::state::events::Observation;
use crate::state::status::StopCause;
use crate::state::stop_signal::StopSignal;
use crate::state::ticket::OutcomeReceiver;
use crate::tasks::upgrade::{automatic_level, leave_first_rise_to_leader};

/// The interval between two rounds, unless a v2 node expires earlier. etcd checks v2 nodes twice a second.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval until this member is published, so that a start waits no longer than that.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The configuration of the periodic tasks.
pub(crate) struct PeriodicConfig {
    pub(crate) clock: Arc<dyn Clock>,
    /// The election timeout.
    pub(crate) election: Duration,
    /// What is published about this member.
    pub(crate) this_member: MemberRecord,
    pub(crate) background_jobs: Arc<Mailbox<BackgroundJob>>,
    /// How often the leader compares the members' fingerprints.
    pub(crate) compare_every: Duration,
    /// How often it has them compare their content.
    pub(crate) hash_every: Duration,
    /// How much history is kept.
    pub(crate) retention: Retention,
    pub(crate) registry: Registry,
}

/// Runs until the member stops.
pub(crate) fn run(node: &Node, config: &PeriodicConfig, stop: &StopSignal) {
    let started = config.clock.now();
    let quota = node.quota.bytes().filter(|_| node.config.storage.auto_compaction_at_quota);
    let history_metrics = HistoryMetrics::new(&config.registry);
    history_metrics.is_enabled.set(f64::from(quota.is_some()));
    let mut tasks = PeriodicTasks {
        node,
        config,
        membership: Default::default(),
        v2_expiry: Default::default(),
        compaction: (
            AutoCompaction::new(config.retention, node.state.load().mvcc.revision()),
            OutcomeReceiver::default(),
        ),
        quota_compaction: (QuotaCompaction::new(quota), OutcomeReceiver::default()),
        observed_store: Weak::new(),
        history_metrics,
        checks: CheckSchedule::new(config.compare_every, config.hash_every),
        has_short_list: false,
    };
    let mut next = Instant::now();
    while stop.sleep_until(next) {
        let (now, record) = (config.clock.now().saturating_duration_since(started), tasks.own_record());
        let mut deadline =
            tasks.publish_or_stop(now, record).min(tasks.expire_v2_nodes(now)).min(tasks.auto_compact(now));
        tasks.compact_at_quota(started);
        tasks.record_events();
        tasks.follow_leader();
        if record == OwnRecord::Published {
            tasks.check_bootstrap_names();
            leave_first_rise_to_leader(node);
            deadline = deadline.min(tasks.start_checks(now));
        }
        debug_assert!(deadline > now, "no job is due again at once");
        next = Instant::now() + deadline.saturating_sub(now).min(POLL_INTERVAL);
    }
}

/// The jobs, with the receivers for their outcomes. A method that steps a job returns its deadline.
struct PeriodicTasks<'a> {
    node: &'a Node,
    config: &'a PeriodicConfig,
    membership: (Membership, OutcomeReceiver),
    v2_expiry: (V2Expirer, [OutcomeReceiver; V2Expirer::ENTRIES_MAX]),
    compaction: (AutoCompaction, OutcomeReceiver),
    quota_compaction: (QuotaCompaction, OutcomeReceiver),
    /// The database that `quota_compaction` has last seen. Installing a snapshot replaces it.
    observed_store: Weak<Store>,
    history_metrics: HistoryMetrics,
    checks: CheckSchedule,
    has_short_list: bool,
}

impl PeriodicTasks<'_> {
    fn own_record(&self) -> OwnRecord {
        let (replicated, own) = (self.node.state.load(), &self.config.this_member);
        let is_published = |known: &MemberRecord| {
            known.name == own.name
                && known.client_urls == own.client_urls
                && !apply::EtcdConversionRecord::is_member_unpublished(&replicated.store, own.id)
        };
        match replicated.members.get(own.id) {
            _ if self.node.shared.is_removed() => OwnRecord::Removed,
            Some(known) if is_published(&known) => OwnRecord::Published,
            Some(_) => OwnRecord::Outdated,
            None => OwnRecord::Missing,
        }
    }

    fn publish_or_stop(&mut self, now: Duration, record: OwnRecord) -> Duration {
        let (node, (job, outcome)) = (self.node, &mut self.membership);
        // The first member that is published ends the time in which the cluster counts as new: see `upgrade`.
        let may_publish = node.shared.leader() != MemberId(0) && node.state.load().has_serving_level();
        let (action, deadline) = job.step(now, record, may_publish, outcome.poll().0);
        match action {
            Some(MembershipAction::Publish) => {
                let command = Command::SetMember(self.config.this_member.clone());
                node.propose_background(&command, ProposalKind::Normal, outcome.new_ticket());
            }
            Some(MembershipAction::Stop) => {
                node.shared.stop(StopCause::Fenced(lifecycle::decision::Verdict::Removed));
            }
            None => {}
        }
        deadline
    }

    /// Keeps the leader's clock current. Without a leader, v2 waits end, because their clients would take the silence to mean that
    /// nothing has changed. An ordinary election is shorter than the timeout.
    fn follow_leader(&self) {
        let (node, leader) = (self.node, self.node.shared.leader());
        if leader != MemberId(0) {
            node.leader_clock.set_offset(node.transport.clock_offset_seconds(leader));
        } else if node.shared.is_leaderless_for(self.config.election) {
            node.v2_watches.cancel_all();
        }
    }

    fn check_bootstrap_names(&mut self) {
        let Some(names) = &self.node.config.initial_cluster.bootstrap_names else { return };
        let members = self.node.state.load().members.list();
        // A member that has not started has no name yet.
        let is_short = members.iter().any(|member| !member.name.is_empty() && !names.contains(&member.name));
        if !std::mem::replace(&mut self.has_short_list, is_short) && is_short {
            tracing::warn!(
                "--initial-cluster does not list all members, so the listed ones could bootstrap a second cluster if they lost their \
                 data; list them all, or set --initial-cluster-state=existing"
            );
        }
    }

    fn start_checks(&mut self, now: Duration) -> Duration {
        let (node, config, replicated) = (self.node, self.config, self.node.state.load());
        let seen = CheckObservation {
            has_leader: node.shared.leader() != MemberId(0),
            is_leader: node.shared.is_confirmed_leader(),
            is_busy: !config.background_jobs.is_empty(),
            may_raise_level: replicated.level() < automatic_level(node)
                && node.transport.peers().iter().all(|peer| peer.connected_since.is_some()),
            is_hash_due: node.shared.is_ready.load(Ordering::Acquire)
                && node.content_hashes.is_check_due(config.hash_every, replicated.mvcc.compacted_revision())
                && replicated.members.list().len() > 1,
        };
        let (checks, deadline) = self.checks.step(now, seen);
        let enqueue = |job| {
            // The queue is closed only when the member stops.
            let _ = config.background_jobs.put(job);
        };
        for check in checks {
            match check {
                Check::Level => enqueue(BackgroundJob::NegotiateLevel),
                Check::ContentHash => node.propose_without_reply(&Command::CheckHash),
                Check::OwnFingerprint => enqueue(BackgroundJob::CompareSelf),
                Check::AllFingerprints => enqueue(BackgroundJob::CompareAll),
            }
        }
        deadline
    }

    fn expire_v2_nodes(&mut self, now: Duration) -> Duration {
        let (node, (job, outcomes)) = (self.node, &mut self.v2_expiry);
        let Some(term) = node.shared.confirmed_term() else {
            *job = V2Expirer::default();
            return Duration::MAX;
        };
        // Before the count, or the nodes of an entry that is applied in between would get another one.
        let statuses = outcomes.each_mut().map(|outcome| outcome.poll().0);
        let (wall, replicated) = (Timestamp(self.config.clock.wall_ns()), node.state.load());
        let (writes, deadline) = job.step(now, wall, &replicated.v2, statuses);
        for (write, outcome) in writes.into_iter().zip(outcomes) {
            let Some(write) = write else { continue };
            let ticket = outcome.new_ticket().with_audit_record(node.own_audit_record("KeyExpiry", "v2"));
            // Dropped if this member is no longer the leader when it reaches the log: the next leader does the same.
            node.propose_background(&Command::V2 { write, now: wall }, ProposalKind::Chore(term), ticket);
        }
        deadline
    }

    fn auto_compact(&mut self, now: Duration) -> Duration {
        let (node, (job, outcome)) = (self.node, &mut self.compaction);
        let status = match outcome.poll() {
            (status, None | Some(Ok(_) | Err(CommandError::Compacted))) => status,
            _ => ProposalStatus::Rejected,
        };
        let term = node.shared.confirmed_term();
        let mvcc = Arc::clone(&node.state.load().mvcc);
        let (target, deadline) =
            job.step(now, mvcc.revision(), mvcc.compacted_revision(), term.is_some(), status);
        if let Some((target, term)) = target.zip(term) {
            node.propose_background(
                &Command::Compact(target.to_wire()),
                ProposalKind::Chore(term),
                outcome.new_ticket(),
            );
        }
        deadline
    }

    fn observe_quota(&mut self) -> QuotaObservation {
        let (node, (job, outcome)) = (self.node, &mut self.quota_compaction);
        // Each of these is read before those that follow from it: the outcome, the compaction, the removal, and the size.
        let status = match outcome.poll() {
            (_, Some(Err(_))) => ProposalStatus::Rejected,
            (status, _) => status,
        };
        let replicated = node.state.load_full();
        let (compacted, revision) = (replicated.mvcc.compacted_revision(), replicated.mvcc.revision());
        if job.quota().is_none() {
            return QuotaObservation { revision, compacted, ..QuotaObservation::default() };
        }
        let store = &replicated.store;
        let observed = std::mem::replace(&mut self.observed_store, Arc::downgrade(store));
        let is_voter = replicated.members.get(self.config.this_member.id).is_some_and(|own| !own.learner);
        QuotaObservation {
            revision,
            compacted,
            physically_compacted: node.shared.physically_compacted_revision(),
            has_unmeasured_removals: store.dead_rows(SizeScope::Quota).removed > 0,
            in_use: store.db_size_in_use_bytes(),
            written: store.keyspace_logical_bytes_written(),
            is_new_database: !observed.ptr_eq(&self.observed_store),
            may_propose: is_voter && node.shared.leader() != MemberId(0) && !node.shared.is_corrupt(),
            has_nospace: replicated.alarms.is_raised(AlarmKind::NoSpace),
            status,
        }
    }

    /// It has no deadline, because the sizes change without notice.
    fn compact_at_quota(&mut self, started: Instant) {
        let seen = self.observe_quota();
        // With the time at which the round began, a stall of this thread would make new revisions look old.
        let now = self.config.clock.now().saturating_duration_since(started);
        let ((job, outcome), metrics) = (&mut self.quota_compaction, &self.history_metrics);
        let action = job.step(now, seen);
        let history = job.history_age(now).as_secs();
        metrics.seconds.set(history as f64);
        metrics.is_cut_short.set(f64::from(job.is_cut_short(now, self.config.retention)));
        match action {
            Some(QuotaAction::Propose(target)) => {
                let command = Command::Compact(target.to_wire());
                self.node.propose_background(&command, ProposalKind::Normal, outcome.new_ticket());
            }
            Some(QuotaAction::Report(revision)) => {
                metrics.compactions.increment(1);
                tracing::warn!(
                    revision = revision.0,
                    { "history-left-seconds" } = history,
                    { "quota-size-bytes" } = job.quota(),
                    "the history was cut short, because the size in use has passed two thirds of --quota-backend-bytes"
                );
            }
            None => {}
        }
    }

    fn record_events(&self) {
        let (node, replicated) = (self.node, self.node.state.load());
        let peers = node.transport.peers().into_iter();
        let now = Observation {
            leader: node.shared.leader(),
            term: node.shared.term(),
            members: replicated.members.list(),
            peers: peers.map(|peer| (peer.id, (peer.connected_since.is_some(), peer.losses))).collect(),
            alarms: replicated.alarms.list(),
            compacted: replicated.mvcc.compacted_revision(),
        };
        node.events.lock().observe(self.config.clock.wall_ns(), now);
    }
}
