//! The leases as the leader sees them: it renews them in memory.

use std::sync::Arc;
use std::time::{Duration, Instant};

use command::{Effect, GrantedLease, Outcome};
use lease::{Backlog, LeaseInfo, LeaseRef, Lessor, RenewalResult};
use parking_lot::Mutex;
use raft_node::WalAppend;
use stdx::Clock;
use types::v2::Timestamp;
use types::{LeaseId, Term};

use crate::metrics::LeaseMetrics;
use crate::state::replicated::ReplicatedState;
use crate::state::status::SharedStatus;

/// A query to the leader about leases. The answer is a number for each lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseQuery {
    /// Renews the lease. The answer is its TTL in seconds.
    KeepAlive,
    /// The answer is the remaining time in seconds.
    TimeLeft,
    /// The answer is the index of the entry that grants the lease, if the leader has not applied it, and no other entry ends or
    /// shortens the lease. A member that has applied that grant may acknowledge a renewal: the time has not begun yet.
    UnappliedGrant,
}

/// The answer if the lease does not exist.
pub(crate) const MISSING: i64 = -1;
/// The answer if the query has to be repeated.
pub(crate) const RETRY: i64 = -2;

/// What the leader knows about leases, shared by the threads that renew leases, apply entries and check the time.
pub(crate) struct LeaderLeases {
    pub(crate) lessor: Mutex<Lessor>,
    /// Locked after `lessor`, and only briefly, because Raft waits for it.
    backlog: Mutex<Backlog>,
    pub(crate) clock: Arc<dyn Clock>,
    started: Instant,
    pub(crate) metrics: LeaseMetrics,
    shared: Arc<SharedStatus>,
}

impl LeaderLeases {
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        checkpoint_every: Option<Duration>,
        metrics: LeaseMetrics,
        shared: Arc<SharedStatus>,
    ) -> Self {
        let started = clock.now();
        let lessor = Lessor::new(checkpoint_every.map(|every| every.as_millis() as u64));
        Self { lessor: Mutex::new(lessor), backlog: Mutex::default(), clock, started, metrics, shared }
    }

    /// Receives the entries that are added to this member's log, in any role: a follower may lead before it has applied them.
    pub(crate) fn on_appended(&self, append: &WalAppend) {
        let applied = self.shared.applied_index();
        for (index, commands) in append.commands() {
            let changes = command::lease_changes(commands);
            self.backlog.lock().on_appended(index, changes, applied);
        }
    }

    /// Receives the outcomes of applied commands, before anything else does.
    pub(crate) fn on_applied(&self, outcomes: &[Vec<Outcome>]) {
        let effects = || outcomes.iter().flatten().filter_map(|outcome| outcome.result.as_ref().ok());
        let concerns = |effect: &Effect| match effect {
            Effect::Granted { .. } | Effect::Revoked(_) | Effect::Checkpointed(_) => true,
            Effect::Bridged(bridged) => bridged.granted.is_some() || !bridged.ended.is_empty(),
            _ => false,
        };
        if !effects().any(concerns) {
            return;
        }
        let mut lessor = self.lessor.lock();
        // Read under the lock, so that a lease starts after every renewal that has not found it.
        let now_ms = self.now_ms();
        lessor.set_wall_clock(now_ms, Timestamp(self.clock.wall_ns()));
        if lessor.term().is_some() {
            self.shared.wake_lease_thread();
        }
        for effect in effects() {
            match effect {
                Effect::Granted { id, ttl, born } => {
                    self.metrics.record_grant(*ttl);
                    lessor.on_lease_granted(
                        *id,
                        &LeaseInfo { ttl: *ttl, remaining: 0, born: *born, deadline: None },
                        now_ms,
                    );
                }
                Effect::Revoked(leases) => {
                    self.metrics.revoked.increment(leases.len() as u64);
                    for (id, born) in leases {
                        lessor.on_lease_revoked(LeaseRef { id: *id, born: *born });
                    }
                }
                Effect::Bridged(bridged) => {
                    if let Some(GrantedLease { id, ttl, born, deadline }) = bridged.granted {
                        self.metrics.record_grant(ttl);
                        let info = LeaseInfo { ttl, remaining: 0, born, deadline: Some(deadline) };
                        lessor.on_lease_granted(id, &info, now_ms);
                    }
                    self.metrics.revoked.increment(bridged.ended.len() as u64);
                    for (id, born) in &bridged.ended {
                        lessor.on_lease_revoked(LeaseRef { id: *id, born: *born });
                    }
                }
                Effect::Checkpointed(leases) => {
                    for checkpoint in leases {
                        let lease = LeaseRef { id: checkpoint.id, born: checkpoint.born };
                        lessor.on_checkpoint_applied(&lease::Checkpoint {
                            lease,
                            remaining: checkpoint.remaining,
                        });
                    }
                }
                _ => {}
            }
        }
    }

    /// Renews leases as their query arrives. No lease that expires later is ended before the result is dropped.
    pub(crate) fn register_query(&self, query: LeaseQuery, ids: &[LeaseId]) -> Arc<()> {
        let mut lessor = self.lessor.lock();
        let now_ms = self.now_ms();
        if query != LeaseQuery::TimeLeft {
            for id in ids {
                lessor.renewal_arrived(*id, now_ms);
            }
        }
        lessor.register_query()
    }

    /// Answers as the leader of `term`, confirmed after the query arrived. `None` if it is not ready yet. The checkpoints of
    /// the leases in `checkpointed` must be reset in the log.
    pub(crate) fn answer_query(
        &self,
        query: LeaseQuery,
        term: Term,
        ids: &[LeaseId],
        replicated: &ReplicatedState,
        checkpointed: &mut Vec<LeaseRef>,
    ) -> Option<Vec<i64>> {
        // The lessor learns of an entry before it counts as applied. So under its lock, each entry is seen in one of the two.
        let mut lessor = self.lessor.lock();
        let (now_ms, applied, committed) =
            (self.now_ms(), self.shared.applied_index(), self.shared.commit_index());
        let unapplied = self.backlog.lock().changes(ids, applied, committed)?;
        lessor.set_renewal_cutoff(replicated.lease_cutoff);
        let answer = |(id, unapplied): (&LeaseId, lease::UnappliedChanges)| match query {
            LeaseQuery::UnappliedGrant => unapplied.sole_grant().map_or(MISSING, |index| index.0 as i64),
            LeaseQuery::TimeLeft if lessor.term() != Some(term) || unapplied.may_grant_or_end() => RETRY,
            LeaseQuery::TimeLeft => lessor.remaining_ms(*id, now_ms).map_or(MISSING, |ms| (ms / 1000) as i64),
            LeaseQuery::KeepAlive => {
                match lessor.renew_confirmed(term, *id, unapplied, &replicated.leases, now_ms) {
                    RenewalResult::Renewed(seconds) => seconds,
                    RenewalResult::Missing => MISSING,
                    RenewalResult::Pending => RETRY,
                    RenewalResult::Checkpointed(lease) => {
                        checkpointed.push(lease);
                        RETRY
                    }
                }
            }
        };
        let answers: Vec<i64> = ids.iter().zip(unapplied).map(answer).collect();
        drop(lessor);
        if query == LeaseQuery::KeepAlive {
            self.metrics.renewed.increment(answers.iter().filter(|seconds| **seconds >= 0).count() as u64);
        }
        Some(answers)
    }

    /// Sorts leases by their remaining time, if this member knows it.
    pub(crate) fn sort_by_time_left(&self, ids: &mut [LeaseId]) {
        let lessor = self.lessor.lock();
        if lessor.term().is_some() {
            ids.sort_by_key(|id| lessor.remaining_ms(*id, 0).unwrap_or(u64::MAX));
        }
    }

    /// The time by the clock of the lessor.
    pub(crate) fn now(&self) -> Duration {
        self.clock.now().saturating_duration_since(self.started)
    }

    fn now_ms(&self) -> u64 {
        self.now().as_millis() as u64
    }
}
