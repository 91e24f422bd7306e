//! Elections among members whose messages take several ticks.

use std::collections::VecDeque;

use types::MemberId;

use super::sim_cluster::SimCluster;

const HEARTBEAT_TICKS: usize = 15;
const ELECTION_TICKS: usize = 10 * HEARTBEAT_TICKS;

/// Starts `size` members with the ticks of a real one, and returns them with their first leader.
fn start_and_elect(size: u64) -> (SimCluster, u64) {
    let (mut sim, all) = (SimCluster::new(size), (1..=size).collect::<Vec<_>>());
    sim.heartbeat_ticks = HEARTBEAT_TICKS;
    for id in 1..=size {
        sim.crash(id);
        sim.start(id);
    }
    let (leader, _) = run_until_elected(&mut sim, &all, 1);
    (sim, leader)
}

/// Ticks until one of `members` leads, and returns it with the number of ticks. Each message takes `delay` ticks.
fn run_until_elected(sim: &mut SimCluster, members: &[u64], delay: usize) -> (u64, usize) {
    let mut on_their_way: VecDeque<Vec<_>> = (0..delay).map(|_| Vec::new()).collect();
    for ticks in 1..100 * ELECTION_TICKS {
        on_their_way.pop_front().into_iter().flatten().for_each(|message| sim.deliver(&message));
        sim.tick_once();
        sim.drain_all_outputs();
        on_their_way.push_back(sim.in_flight.drain(..).collect());
        if let Some(leader) = members.iter().find(|id| sim.replica(**id).raft_state().confirmed) {
            sim.in_flight.extend(on_their_way.into_iter().flatten());
            return (*leader, ticks);
        }
    }
    panic!("no member was elected");
}

#[test]
fn end_of_a_distant_leader_costs_less_than_an_election_timeout() {
    let (mut sim, mut leader) = start_and_elect(5);
    let mut late = 0;
    for _ in 0..100 {
        sim.tick(2 * HEARTBEAT_TICKS);
        let lost = leader;
        let others: Vec<u64> = (1..=5).filter(|id| *id != lost).collect();
        sim.crash(lost);
        for id in &others {
            sim.replica(*id).report_peer_down(MemberId(lost));
        }
        // A round trip of a tenth of the election timeout, as the manual advises.
        let (elected, ticks) = run_until_elected(&mut sim, &others, ELECTION_TICKS / 20);
        (leader, late) = (elected, late + usize::from(ticks >= ELECTION_TICKS));
        sim.start(lost);
    }
    assert!(late <= 10, "{late} of 100 elections took an election timeout");
}

#[test]
fn leader_that_a_late_candidate_has_deposed_is_replaced_before_the_election_timeout() {
    let (mut sim, leader) = start_and_elect(5);
    sim.tick(HEARTBEAT_TICKS);
    let raft = &mut sim.replica(leader % 5 + 1).node.raft;
    let raised = raft.term + 1;
    raft.become_follower(raised, raft::INVALID_ID);
    sim.tick(ELECTION_TICKS / 2);
    let states = [1, 2, 3, 4, 5].map(|id| sim.replica(id).raft_state());
    assert!(states.iter().any(|state| state.confirmed && state.term.0 > raised), "{states:?}");
}

#[test]
fn winner_of_a_quick_election_waits_for_its_distant_successor() {
    let (mut sim, lost) = start_and_elect(3);
    sim.tick(2 * HEARTBEAT_TICKS);
    sim.crash(lost);
    let others = [lost % 3 + 1, (lost + 1) % 3 + 1];
    for id in others {
        sim.replica(id).report_peer_down(MemberId(lost));
    }
    let (winner, _) = run_until_elected(&mut sim, &others, 1);
    sim.tick(2 * HEARTBEAT_TICKS);
    sim.replica(winner).transfer_leadership(MemberId(others[0] + others[1] - winner));
    // The order to campaign, and the request for the vote. The successor's first append is still on its way after that.
    for _ in 0..2 {
        sim.drain_all_outputs();
        for message in std::mem::take(&mut sim.in_flight) {
            sim.deliver(&message);
        }
    }
    for _ in 0..ELECTION_TICKS / 2 {
        sim.tick_once();
        assert_eq!(sim.replica(winner).node.raft.state, raft::StateRole::Follower);
    }
}
