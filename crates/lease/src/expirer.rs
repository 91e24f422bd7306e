//! Decides when the leader ends expired leases through the log, and when it saves checkpoints. It reads no clock.
//!
//! Every member runs this, but it is only active while the member is the confirmed leader of a term and has applied
//! everything from before it. [`Lessor`] knows what is due; docs/decisions/0011 explains why this is safe.
//!
//! INVARIANT: a lease is ended only after the keep-alives that had arrived when it expired were read ([`KeepAliveBarrier`]).
//! INVARIANT: leases are ended by one command at a time, which is limited in size and followed by a pause. A client's
//! write waits for the command that is being applied, so the commands are small if the WAL is fast ([`ExpiryRate`]).

use std::sync::Arc;
use std::time::Duration;

use stdx::{ProposalStatus, ProposalTracker};
use types::{Index, Term};

use crate::{Checkpoint, ExpiryBatchLimit, LeaseRef, Leases, Lessor, STALL_MS};

/// The interval between two rounds.
const IDLE_INTERVAL: Duration = Duration::from_millis(50);

/// The interval while a command is in flight.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The maximum number of checkpoints in one command.
const CHECKPOINTS_MAX: usize = 1000;

/// How fast leases are ended: how many by one command, and the minimum time between two commands, in which clients'
/// requests are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ExpiryRate {
    limit: ExpiryBatchLimit,
    pause: Duration,
}

/// Leases that may end per millisecond. If the WAL is fast, 50,000 leases that expire together are gone within two
/// seconds, and applying this takes a third of the time.
const LEASES_PER_MS: usize = 32;

/// Keys that may be deleted with the leases, per lease.
const KEYS_PER_LEASE: usize = 8;

/// The longest command duration that the next command compensates for, in milliseconds.
const COMPENSATION_MS_MAX: u64 = 16;

impl ExpiryRate {
    /// The rate after a command that took this long from its proposal until it was applied. If that is 1 ms, a
    /// client's write waits for a third of it; it only waits longer if every write is slow. A lease with more keys
    /// than the limit allows is ended alone, because it ends at a single revision.
    fn from_latency(took: Duration) -> Self {
        let ms = (took.as_millis() as u64).clamp(1, COMPENSATION_MS_MAX);
        let leases_max = LEASES_PER_MS * ms as usize;
        let limit = ExpiryBatchLimit { leases_max, keys_max: leases_max * KEYS_PER_LEASE };
        Self { limit, pause: Duration::from_millis(ms) }
    }
}

/// The state of a member at a step of its [`Expirer`]. It must be read after the time of that step.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExpiryObservation {
    /// The term in which the member is the leader, and has committed an entry.
    pub confirmed_term: Option<Term>,
    /// The last entry of its log.
    pub last: Index,
    /// The last committed entry.
    pub committed: Index,
    /// The last applied entry.
    pub applied: Index,
    /// What has become of the last [`ExpiryCommand`].
    pub proposal: ProposalStatus,
    /// Whether the log may soon accept no more entries. A checkpoint would then keep its lease from being renewed.
    pub is_short_of_space: bool,
}

/// What the leader proposes. Exactly one of the two lists has leases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiryCommand {
    /// It must be dropped unless the member is still the leader in this term.
    pub term: Term,
    /// The leases to end.
    pub expired: Vec<LeaseRef>,
    /// The checkpoints to save.
    pub checkpoints: Vec<Checkpoint>,
}

/// The work that was in progress at some time. Keep-alives that had arrived by then may be queued behind it, in a
/// stream or a socket. They are read within a round after it is done.
struct KeepAliveBarrier {
    at: Duration,
    last_index: Index,
    queries: Arc<()>,
}

/// The timed job that ends expired leases, and saves checkpoints.
pub struct Expirer {
    /// The term in which this member was confirmed, and the commit index at that time.
    candidate: Option<(Term, Index)>,
    barrier: Option<KeepAliveBarrier>,
    /// The time of the last barrier that was passed, and when that was.
    passed: Option<(Duration, Duration)>,
    /// Leases that expired up to this time may be ended.
    horizon: Duration,
    proposal: ProposalTracker<ExpiryCommand>,
    rate: ExpiryRate,
    /// The earliest time for the next command.
    not_before: Duration,
}

impl Default for Expirer {
    fn default() -> Self {
        Self {
            candidate: None,
            barrier: None,
            passed: None,
            horizon: Duration::ZERO,
            proposal: ProposalTracker::without_timeout(),
            rate: ExpiryRate::from_latency(Duration::ZERO),
            not_before: Duration::ZERO,
        }
    }
}

impl Expirer {
    /// Whether a step would do nothing until a lease is granted or the leadership changes.
    pub fn is_idle(&self, confirmed_term: Option<Term>, lessor: &Lessor, leases: &Leases) -> bool {
        self.proposal.is_idle()
            && self.barrier.is_none()
            && (confirmed_term.is_none() || leases.is_empty())
            && lessor.term() == confirmed_term
    }

    /// Returns what to propose, and the time of the next step. `now` is by the clock of the `lessor`.
    pub fn step(
        &mut self,
        now: Duration,
        seen: &ExpiryObservation,
        lessor: &mut Lessor,
        leases: &Leases,
    ) -> (Option<ExpiryCommand>, Duration) {
        let term = self.active_term(seen);
        if term != lessor.term() {
            (self.barrier, self.passed) = (None, None);
            self.proposal.finish(now, ProposalStatus::Unknown);
        }
        let is_lagging = term.is_some() && self.advance_horizon(now, seen, lessor);
        lessor.tick(now.as_millis() as u64, term, is_lagging, || leases.list());
        let command = term.and_then(|term| {
            self.finish_proposal(now, seen.proposal, lessor)
                .or_else(|| self.take_due(now, term, seen, lessor, leases))
        });
        if let Some(command) = &command {
            debug_assert_eq!(Some(command.term), seen.confirmed_term, "only the leader proposes");
            self.proposal.start(now, command.clone());
        }
        (command, now + if self.is_busy(now) { POLL_INTERVAL } else { IDLE_INTERVAL })
    }

    fn is_busy(&self, now: Duration) -> bool {
        !self.proposal.is_idle() || now < self.not_before
    }

    /// Handles the outcome of the command in flight. Returns the command if it has to be proposed again.
    fn finish_proposal(
        &mut self,
        now: Duration,
        status: ProposalStatus,
        lessor: &mut Lessor,
    ) -> Option<ExpiryCommand> {
        let (mut command, since) = self.proposal.finish(now, status)?;
        match status {
            ProposalStatus::Applied => {
                self.rate = ExpiryRate::from_latency(now.saturating_sub(since));
                self.not_before = since + self.rate.pause;
            }
            ProposalStatus::Rejected => {
                command.expired.extend(command.checkpoints.iter().map(|checkpoint| checkpoint.lease));
                lessor.requeue(&command.expired);
            }
            // The command may be in the log. Proposing it again is harmless, and renewals keep waiting.
            _ => return Some(command),
        }
        None
    }

    fn take_due(
        &self,
        now: Duration,
        term: Term,
        seen: &ExpiryObservation,
        lessor: &mut Lessor,
        leases: &Leases,
    ) -> Option<ExpiryCommand> {
        if self.is_busy(now) {
            return None;
        }
        debug_assert!(self.horizon <= now, "no lease ends before its time");
        let expired =
            lessor.take_expired(self.horizon.as_millis() as u64, self.rate.limit, |id| leases.key_count(id));
        if !expired.is_empty() {
            return Some(ExpiryCommand { term, expired, checkpoints: Vec::new() });
        }
        // Renewals wait for a checkpoint, so none may land behind a backlog. The horizon shows the lag also while a barrier is new.
        if seen.is_short_of_space || now > self.horizon + Duration::from_millis(STALL_MS) {
            return None;
        }
        let checkpoints = lessor.take_due_checkpoints(now.as_millis() as u64, CHECKPOINTS_MAX);
        (!checkpoints.is_empty()).then_some(ExpiryCommand { term, expired, checkpoints })
    }

    /// The term in which this member is the confirmed leader and has applied everything that was committed before.
    fn active_term(&mut self, seen: &ExpiryObservation) -> Option<Term> {
        self.candidate.take_if(|(term, _)| Some(*term) != seen.confirmed_term);
        let (term, committed) = *self.candidate.get_or_insert((seen.confirmed_term?, seen.committed));
        (seen.applied >= committed).then_some(term)
    }

    /// Moves the horizon up to the last barrier that was passed a round ago. Returns whether one is stalled.
    fn advance_horizon(&mut self, now: Duration, seen: &ExpiryObservation, lessor: &mut Lessor) -> bool {
        if let Some((at, _)) = self.passed.take_if(|(_, since)| now >= *since + IDLE_INTERVAL) {
            self.horizon = at;
        }
        if self.passed.is_some() {
            return false;
        }
        let barrier = self.barrier.get_or_insert_with(|| KeepAliveBarrier {
            at: now,
            last_index: seen.last,
            queries: std::mem::take(&mut lessor.queries),
        });
        if seen.applied < barrier.last_index || Arc::strong_count(&barrier.queries) > 1 {
            return now > barrier.at + Duration::from_millis(STALL_MS);
        }
        self.passed = Some((barrier.at, now));
        self.barrier = None;
        false
    }
}

#[cfg(test)]
mod tests;
