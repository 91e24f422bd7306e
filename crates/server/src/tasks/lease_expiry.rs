//! The thread `leases`: gives [`lease::Expirer`] the time and the member's state, and proposes its commands.

use std::thread;
use std::time::{Duration, Instant};

use command::{Checkpoint, Command, Effect, Revocation};
use lease::{Expirer, ExpiryCommand, ExpiryObservation, LeaseRef, STALL_MS};
use raft_node::ProposalKind;
use types::v2::Timestamp;

use crate::node::Node;
use crate::state::stop_signal::StopSignal;
use crate::state::ticket::OutcomeReceiver;

/// The longest additional sleep while no lease can expire. The lessor does not take it for a stall.
const PARK_TIMEOUT: Duration = Duration::from_millis(STALL_MS * 4 / 5);

/// Runs until the member stops.
pub(crate) fn run(node: &Node, stop: &StopSignal) {
    let (mut expirer, mut outcome, mut next) =
        (Expirer::default(), OutcomeReceiver::default(), Instant::now());
    let leader_leases = &node.leader_leases;
    node.shared.lease_thread.get_or_init(thread::current);
    while stop.sleep_until(next) {
        if expirer.is_idle(
            node.shared.confirmed_term(),
            &leader_leases.lessor.lock(),
            &node.state.load().leases,
        ) {
            // A wake-up since the check makes this return at once.
            thread::park_timeout(PARK_TIMEOUT);
            if stop.is_stopped() {
                return;
            }
        }
        let now = leader_leases.now();
        let seen = observe(node, &mut outcome);
        let (mut lessor, replicated) = (leader_leases.lessor.lock(), node.state.load());
        lessor.set_wall_clock(now.as_millis() as u64, Timestamp(leader_leases.clock.wall_ns()));
        lessor.set_renewal_cutoff(replicated.lease_cutoff);
        let (command, deadline) = expirer.step(now, &seen, &mut lessor, &replicated.leases);
        // This thread may apply the command at once, which needs the lessor.
        drop((lessor, replicated));
        if let Some(command) = command {
            propose(node, &command, &mut outcome);
        }
        next = Instant::now() + deadline.saturating_sub(now);
    }
}

fn observe(node: &Node, outcome: &mut OutcomeReceiver) -> ExpiryObservation {
    let mut seen =
        ExpiryObservation { confirmed_term: node.shared.confirmed_term(), ..ExpiryObservation::default() };
    if seen.confirmed_term.is_some() {
        seen.last = node.driver.status().last;
        // Only a quota raises the alarm. The leader does not know whether the disks of the other members are full.
        seen.is_short_of_space =
            node.is_full() || node.state.load().alarms.is_raised(types::AlarmKind::NoSpace);
    }
    (seen.committed, seen.applied) = (node.shared.commit_index(), node.shared.applied_index());
    let result;
    (seen.proposal, result) = outcome.poll();
    if let Some(Ok(Effect::Revoked(leases))) = result {
        node.leader_leases.metrics.expired.increment(leases.len() as u64);
    }
    seen
}

fn propose(node: &Node, due: &ExpiryCommand, outcome: &mut OutcomeReceiver) {
    let leases = due.expired.iter().map(to_revocation).collect();
    let command = match node.v2_bridge.key_layout() {
        _ if due.expired.is_empty() => {
            Command::CheckpointLeases(due.checkpoints.iter().map(to_log_checkpoint).collect())
        }
        Some(layout) => Command::ExpireBridged { prefix: layout.prefix().clone(), leases },
        None => Command::RevokeLeases(leases),
    };
    let record = node.own_audit_record("LeaseExpiry", "").inspect(|record| {
        let ids: Vec<String> = due.expired.iter().map(|lease| format!("{:x}", lease.id.0)).collect();
        record.entry().add_texts("leases", &ids);
    });
    node.propose_background(
        &command,
        ProposalKind::Chore(due.term),
        outcome.new_ticket().with_audit_record(record),
    );
}

fn to_revocation(lease: &LeaseRef) -> Revocation {
    Revocation { id: lease.id, born: Some(lease.born) }
}

fn to_log_checkpoint(checkpoint: &lease::Checkpoint) -> Checkpoint {
    let lease::Checkpoint { lease, remaining } = *checkpoint;
    Checkpoint { id: lease.id, born: lease.born, remaining }
}
