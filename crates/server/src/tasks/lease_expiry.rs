//! On the leader, ends expired leases through the log.
//!
//! Every member runs this, but it is only active while the member is the confirmed leader of a term and has applied
//! everything from before it. `lease::Lessor` decides what is due; docs/decisions/0011 explains why this is safe.
//!
//! INVARIANT: a lease is ended only after the keep-alives that had arrived when it expired were read ([`KeepAliveBarrier`]).
//! INVARIANT: leases are ended by one command at a time, which is limited in size and followed by a pause. A client's
//! write waits for the command that is being applied, so the commands are small if the WAL is fast ([`ExpiryRate`]).

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use command::{Checkpoint, Command, Effect, Outcome, Revocation};
use consensus::{ProposalKind, ProposeError};
use lease::{ExpiryBatchLimit, LeaseRef, Lessor, STALL_MS};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use types::v2::Timestamp;
use types::{Index, Term};

use crate::node::Node;
use crate::state::stop_signal::StopSignal;
use crate::state::ticket::WriteTicket;

/// The interval between two rounds.
const IDLE_INTERVAL: Duration = Duration::from_millis(50);

/// The longest additional sleep while no lease can expire. The lessor does not take it for a stall.
const PARK_TIMEOUT: Duration = Duration::from_millis(STALL_MS * 4 / 5);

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

/// Runs until the member stops.
pub(crate) fn run(node: &Node, stop: &StopSignal) {
    let mut expirer = LeaseExpirer {
        node,
        candidate: None,
        barrier: None,
        passed: None,
        horizon_ms: 0,
        in_flight: None,
        rate: ExpiryRate::from_latency(Duration::ZERO),
        not_before: Instant::now(),
    };
    let mut next = Instant::now();
    node.shared.lease_thread.get_or_init(thread::current);
    while stop.sleep_until(next) {
        if expirer.is_idle() {
            // A wake-up since the check makes this return at once.
            thread::park_timeout(PARK_TIMEOUT);
            if stop.is_stopped() {
                return;
            }
        }
        let is_busy = expirer.run_once();
        next = Instant::now() + if is_busy { POLL_INTERVAL } else { IDLE_INTERVAL };
    }
}

struct LeaseExpirer<'a> {
    node: &'a Node,
    /// The term in which this member was confirmed, and the commit index at that time.
    candidate: Option<(Term, Index)>,
    barrier: Option<KeepAliveBarrier>,
    /// The time of the last barrier that was passed, and when that was.
    passed: Option<(u64, u64)>,
    /// Leases that expired up to this time may be ended.
    horizon_ms: u64,
    in_flight: Option<PendingCommand>,
    rate: ExpiryRate,
    /// The earliest time for the next command.
    not_before: Instant,
}

/// The work that was in progress at some time. Keep-alives that had arrived by then may be queued behind it, in a
/// stream or a socket. They are read within a round after it is done.
struct KeepAliveBarrier {
    at_ms: u64,
    last_index: Index,
    queries: Arc<()>,
}

/// A command without an outcome yet.
struct PendingCommand {
    term: Term,
    command: Command,
    /// The leases that it ends or checkpoints.
    leases: Vec<LeaseRef>,
    outcome: oneshot::Receiver<Result<Outcome, ProposeError>>,
    since: Instant,
}

/// What is known about a command that was proposed.
enum ProposalStatus {
    /// It was applied, or certainly never will be.
    Done,
    /// There is no outcome yet.
    Pending(PendingCommand),
    /// There will be no outcome.
    Unknown(PendingCommand),
}

impl LeaseExpirer<'_> {
    /// Whether a round would do nothing until a lease is granted or the leadership changes.
    fn is_idle(&self) -> bool {
        let node = self.node;
        let leads = node.shared.is_confirmed_leader().then(|| node.shared.term());
        self.in_flight.is_none()
            && self.barrier.is_none()
            && (leads.is_none() || node.state.load().leases.is_empty())
            && node.leader_leases.lessor.lock().term() == leads
    }

    /// Checks the time, and proposes what is due. Returns whether a command is in flight.
    fn run_once(&mut self) -> bool {
        let leader_leases = &self.node.leader_leases;
        let now_ms = leader_leases.now_ms();
        let leads = self.confirmed_term();
        let behind = self.advance_expiry_cutoff(leads.is_some(), now_ms);
        let mut lessor = leader_leases.lessor.lock();
        lessor.set_wall_clock(now_ms, Timestamp(leader_leases.clock.wall_ns()));
        lessor.set_renewal_cutoff(self.node.state.load().lease_cutoff);
        lessor.tick(now_ms, leads, behind, || self.node.state.load().leases.list());
        let Some(term) = leads else {
            self.in_flight = None;
            return false;
        };
        if let Some(pending) = self.in_flight.take().filter(|pending| pending.term == term) {
            match self.poll_outcome(pending, &mut lessor) {
                ProposalStatus::Done => {}
                ProposalStatus::Pending(pending) => {
                    self.in_flight = Some(pending);
                    return true;
                }
                // The command may be in the log. Proposing it again is harmless, and renewals keep waiting.
                ProposalStatus::Unknown(PendingCommand { command, leases, .. }) => {
                    drop(lessor);
                    self.in_flight = Some(self.propose_lease_command(term, command, leases));
                    return true;
                }
            }
        }
        if Instant::now() < self.not_before {
            return true;
        }
        let replicated = self.node.state.load_full();
        let endings =
            lessor.take_expired(self.horizon_ms, self.rate.limit, |id| replicated.leases.key_count(id));
        let checkpoints = if endings.is_empty() {
            lessor.take_due_checkpoints(now_ms, CHECKPOINTS_MAX)
        } else {
            Vec::new()
        };
        drop(lessor);
        if endings.is_empty() && checkpoints.is_empty() {
            return false;
        }
        let (command, leases) = if endings.is_empty() {
            let command = Command::CheckpointLeases(checkpoints.iter().map(to_log_checkpoint).collect());
            (command, checkpoints.iter().map(|checkpoint| checkpoint.lease).collect())
        } else {
            let leases = endings.iter().map(to_revocation).collect();
            let command = match self.node.v2_bridge.key_layout() {
                Some(layout) => Command::ExpireBridged { prefix: layout.prefix().clone(), leases },
                None => Command::RevokeLeases(leases),
            };
            (command, endings)
        };
        self.in_flight = Some(self.propose_lease_command(term, command, leases));
        true
    }

    /// Proposes a command. This thread may apply it at once, so it must not hold the lock of the lessor.
    fn propose_lease_command(&self, term: Term, command: Command, leases: Vec<LeaseRef>) -> PendingCommand {
        let (reply, outcome) = oneshot::channel();
        let record = self.node.own_audit_record("LeaseExpiry", "").inspect(|record| {
            let ids: Vec<String> = leases.iter().map(|lease| format!("{:x}", lease.id.0)).collect();
            record.entry().add_texts("leases", &ids);
        });
        let ticket = WriteTicket::with_reply(reply).with_audit_record(record);
        self.node.propose_background(&command, ProposalKind::Chore(term), ticket);
        PendingCommand { term, command, leases, outcome, since: Instant::now() }
    }

    /// Handles the outcome of a command.
    fn poll_outcome(&mut self, mut pending: PendingCommand, lessor: &mut Lessor) -> ProposalStatus {
        match pending.outcome.try_recv() {
            Err(TryRecvError::Empty) => ProposalStatus::Pending(pending),
            Err(TryRecvError::Closed) => ProposalStatus::Unknown(pending),
            Ok(Ok(outcome)) => {
                if let Ok(Effect::Revoked(leases)) = outcome.result {
                    self.node.leader_leases.metrics.expired.increment(leases.len() as u64);
                }
                self.rate = ExpiryRate::from_latency(pending.since.elapsed());
                self.not_before = pending.since + self.rate.pause;
                ProposalStatus::Done
            }
            Ok(Err(_)) => {
                lessor.requeue(&pending.leases);
                ProposalStatus::Done
            }
        }
    }

    /// The term in which this member is the confirmed leader and has applied everything that was committed before.
    fn confirmed_term(&mut self) -> Option<Term> {
        let shared = &self.node.shared;
        let term = shared.term();
        if !shared.is_confirmed_leader() || shared.term() != term {
            self.candidate = None;
            return None;
        }
        let committed = match self.candidate {
            Some((candidate, committed)) if candidate == term => committed,
            _ => shared.commit_index(),
        };
        self.candidate = Some((term, committed));
        (shared.applied_index() >= committed).then_some(term)
    }

    /// Moves the horizon up to the last barrier that was passed a round ago. Returns whether one is stalled.
    fn advance_expiry_cutoff(&mut self, leads: bool, now_ms: u64) -> bool {
        if !leads {
            (self.barrier, self.passed) = (None, None);
            return false;
        }
        if let Some((at_ms, _)) =
            self.passed.take_if(|(_, since_ms)| now_ms - *since_ms >= IDLE_INTERVAL.as_millis() as u64)
        {
            self.horizon_ms = at_ms;
        }
        if self.passed.is_some() {
            return false;
        }
        let node = self.node;
        let barrier = self.barrier.get_or_insert_with(|| KeepAliveBarrier {
            at_ms: now_ms,
            last_index: node.driver.status().last,
            queries: std::mem::take(&mut node.leader_leases.arrivals.lock()),
        });
        if node.shared.applied_index() < barrier.last_index || Arc::strong_count(&barrier.queries) > 1 {
            return now_ms - barrier.at_ms > STALL_MS;
        }
        self.passed = Some((barrier.at_ms, now_ms));
        self.barrier = None;
        false
    }
}

fn to_revocation(lease: &LeaseRef) -> Revocation {
    Revocation { id: lease.id, born: Some(lease.born) }
}

fn to_log_checkpoint(checkpoint: &lease::Checkpoint) -> Checkpoint {
    let lease::Checkpoint { lease, remaining } = *checkpoint;
    Checkpoint { id: lease.id, born: lease.born, remaining }
}
