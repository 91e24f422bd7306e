//! A member that lacks a large entry, and whose appends take much longer than its heartbeats.

use types::MemberId;

use super::sim_cluster::SimCluster;
use crate::{Envelope, MemberChange, ProposalKind};

const ENTRY_BYTES: usize = 100 << 10;
const SLOW: MemberId = MemberId(3);

/// Lets member 1 commit a large entry, and probe a member whose link `cut` was broken meanwhile.
fn commit_and_probe(sim: &mut SimCluster, member: MemberId, cut: (u64, u64)) {
    sim.cut.insert(cut);
    sim.propose(1, &"x".repeat(ENTRY_BYTES));
    sim.run();
    sim.cut.clear();
    sim.replica(1).report_unreachable(member);
}

fn probing_cluster() -> SimCluster {
    let mut sim = SimCluster::new(3);
    sim.elect(1);
    commit_and_probe(&mut sim, SLOW, (1, SLOW.0));
    sim
}

/// Runs 20 heartbeats, and returns the appends to `member` instead of delivering them.
fn hold_appends(sim: &mut SimCluster, member: MemberId) -> Vec<Envelope> {
    let mut held = Vec::new();
    for _ in 0..20 {
        sim.replica(1).broadcast_heartbeat();
        sim.drain_all_outputs();
        while let Some(envelope) = sim.in_flight.pop_front() {
            if envelope.to == member && envelope.is_append() {
                held.push(envelope);
            } else {
                sim.deliver(&envelope);
                sim.drain_all_outputs();
            }
        }
    }
    held
}

fn count_large(appends: &[Envelope]) -> usize {
    appends.iter().filter(|append| append.encode().len() > ENTRY_BYTES).count()
}

#[test]
fn large_probe_is_sent_once_while_it_is_on_its_way() {
    let mut sim = probing_cluster();
    let held = hold_appends(&mut sim, SLOW);
    assert_eq!((held.len(), count_large(&held)), (20, 1));
    sim.in_flight.extend(held);
    sim.run();
    sim.check_same_state(&[1, 2, 3]);
}

#[test]
fn lost_probe_is_sent_again_at_the_next_heartbeat() {
    let mut sim = probing_cluster();
    for _ in 0..3 {
        let held = hold_appends(&mut sim, SLOW);
        assert_eq!(count_large(&held), 1);
        sim.deliver(held.last().expect("a repetition"));
        // A follower repeats an acknowledgement only once in each tick.
        sim.replica(SLOW.0).tick();
    }
    hold_appends(&mut sim, SLOW);
    sim.tick(1);
    sim.check_same_state(&[1, 2, 3]);
}

#[test]
fn new_connection_gets_the_entries_at_once() {
    let mut sim = probing_cluster();
    hold_appends(&mut sim, SLOW);
    sim.replica(1).report_reached(SLOW);
    let held = hold_appends(&mut sim, SLOW);
    assert_eq!((count_large(&held[..1]), count_large(&held)), (1, 1));
}

#[test]
fn only_a_learner_that_may_be_ahead_gets_the_entries_in_each_probe() {
    let (mut sim, learner) = (SimCluster::new(3), MemberId(4));
    sim.elect(1);
    sim.join(learner.0, &[1, 2, 3]);
    sim.propose_with_kind(1, "add", ProposalKind::Change(MemberChange::AddLearner(learner)));
    sim.tick(5);
    sim.propose(1, "a");
    sim.run();
    commit_and_probe(&mut sim, learner, (learner.0, 1));
    assert_eq!(count_large(&hold_appends(&mut sim, learner)), 1);
    // A new leader has no acknowledgement from it.
    sim.replica(1).node.raft.mut_prs().get_mut(learner.0).expect("a member").matched = 0;
    assert_eq!(count_large(&hold_appends(&mut sim, learner)), 20);
}
