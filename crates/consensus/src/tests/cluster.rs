//! Tests of several replicas, with the expected events as text.

use types::{MemberId, Term};

use super::sim_cluster::{SimCluster, check_events};
use crate::{Change, Membership, PeerState, ProposalKind, Role};

fn three_voters() -> SimCluster {
    let mut net = SimCluster::new(3);
    net.elect(1);
    check_events(&mut net, "1 leads in term 2");
    net
}

#[test]
fn follower_forwards_writes_and_requests_read_index() {
    let mut net = three_voters();
    net.propose(1, "a");
    net.propose(2, "b");
    net.read(3, "r");
    net.run();
    net.read(3, "s");
    net.run();
    check_events(
        &mut net,
        "1 got a at 3
         2 got b at 4
         3 reads r at 2
         3 reads s at 4",
    );
    net.check_same(&[1, 2, 3]);
}

#[test]
fn write_commits_exactly_when_majority_has_persisted() {
    let mut net = three_voters();
    net.nodes.get_mut(&3).expect("there").slow_disk = true;
    net.propose(1, "a");
    net.run();
    check_events(&mut net, "1 got a at 3");
    net.nodes.get_mut(&2).expect("there").slow_disk = true;
    net.propose(1, "b");
    net.run();
    check_events(&mut net, "");
    assert!(net.write_one(3) && net.write_one(3));
    net.run();
    check_events(&mut net, "1 got b at 4");
}

#[test]
fn leader_steps_down_when_disk_hangs() {
    let mut net = three_voters();
    net.nodes.get_mut(&1).expect("there").slow_disk = true;
    net.propose(1, "a");
    net.tick(29);
    assert!(net.replica(1).is_leader(), "the disk may still answer");
    net.tick(60);
    net.propose(2, "b");
    net.run();
    assert!(net.answered.contains_key("b"), "nobody else leads");
    while net.write_one(1) {
        net.run();
    }
    net.nodes.get_mut(&1).expect("there").slow_disk = false;
    net.tick(20);
    net.check_same(&[1, 2, 3]);
}

#[test]
fn leader_steps_down_when_state_machine_hangs() {
    let mut net = three_voters();
    net.nodes.get_mut(&1).expect("there").slow_apply = true;
    net.propose(1, "a");
    net.tick(95);
    assert!(net.replica(1).is_leader(), "the command may just take long");
    net.tick(60);
    assert!(!net.replica(1).is_leader(), "it still leads");
    net.propose(2, "b");
    net.run();
    assert!(net.answered.contains_key("b"), "nobody else leads");
    net.nodes.get_mut(&1).expect("there").slow_apply = false;
    net.propose(2, "c");
    net.run();
    net.tick(20);
    net.check_same(&[1, 2, 3]);
}

#[test]
fn leader_exit_triggers_election_before_timeout() {
    let mut net = three_voters();
    net.crash(1);
    for id in [2, 3] {
        net.replica(id).report_peer_down(MemberId(1));
    }
    net.propose(2, "a");
    // Less than an election timeout.
    net.tick(9);
    let story = net.events();
    assert!(story.contains("2 got a"), "{story}");
}

#[test]
fn false_peer_down_report_keeps_leader() {
    let mut net = three_voters();
    let term = net.replica(1).raft_state().term;
    net.replica(3).report_peer_down(MemberId(1));
    net.tick(30);
    net.propose(3, "a");
    net.run();
    assert_eq!(net.replica(1).raft_state().term, term);
    let story = net.events();
    assert!(story.contains("3 got a"), "{story}");
}

#[test]
fn requests_wait_for_a_leader() {
    let mut net = SimCluster::new(3);
    net.propose(2, "a");
    net.read(3, "r");
    net.run();
    check_events(&mut net, "");
    net.elect(1);
    net.tick(1);
    check_events(
        &mut net,
        "1 leads in term 2
         2 got a at 3
         3 reads r at 3",
    );
}

#[test]
fn partitioned_leader_commits_no_write_and_serves_no_stale_read() {
    let mut net = three_voters();
    for other in [2, 3] {
        net.cut.extend([(1, other), (other, 1)]);
    }
    net.propose(1, "lost");
    net.read(1, "old");
    net.run();
    net.elect(2);
    net.propose(2, "b");
    net.run();
    net.propose(3, "c");
    net.run();
    check_events(
        &mut net,
        "2 leads in term 3
         2 got b at 4
         3 got c at 5",
    );
    assert_eq!(net.replica(1).raft_state().role, Role::Leader);
    net.cut.clear();
    net.tick(2);
    check_events(
        &mut net,
        "1 refused lost: Overtaken
         1 reads old at 5",
    );
    net.check_same(&[1, 2, 3]);
}

#[test]
fn paused_leader_answers_reads_through_new_leader() {
    let mut net = three_voters();
    net.nodes.get_mut(&1).expect("there").paused = true;
    net.elect(2);
    net.propose(2, "b");
    net.run();
    net.nodes.get_mut(&1).expect("there").paused = false;
    net.read(1, "r");
    net.drain_all();
    net.in_flight.clear();
    net.tick(4);
    check_events(
        &mut net,
        "2 leads in term 3
         2 got b at 4
         1 reads r at 4",
    );
}

#[test]
fn lost_forward_is_resent_to_next_leader() {
    let mut net = three_voters();
    net.nodes.get_mut(&1).expect("there").paused = true;
    net.propose(3, "a");
    net.run();
    net.elect(2);
    check_events(
        &mut net,
        "2 leads in term 3
         3 got a at 4",
    );
}

#[test]
fn duplicate_forward_is_accepted_once() {
    let mut net = three_voters();
    net.propose(2, "a");
    net.drain_all();
    let copies: Vec<_> = net.in_flight.iter().cloned().collect();
    net.in_flight.extend(copies.clone());
    net.run();
    net.in_flight.extend(copies.clone());
    net.run();
    // A later leader must not accept it either.
    net.replica(1).transfer_leadership(MemberId(3));
    net.run();
    for mut copy in copies {
        copy.to = MemberId(3);
        net.in_flight.push_back(copy);
    }
    net.run();
    check_events(
        &mut net,
        "2 got a at 3
         3 leads in term 3",
    );
}

#[test]
fn lost_messages_are_retried() {
    let mut net = three_voters();
    net.propose(1, "a");
    net.drain_all();
    net.in_flight.clear();
    net.replica(1).unreachable(MemberId(2));
    net.replica(1).unreachable(MemberId(3));
    net.tick(2);
    check_events(&mut net, "1 got a at 3");
    net.read(2, "r");
    net.drain_all();
    net.in_flight.clear();
    net.tick(4);
    check_events(&mut net, "2 reads r at 3");
    net.check_same(&[1, 2, 3]);
}

#[test]
fn internal_proposal_is_refused_outside_its_leaders_term() {
    let mut net = three_voters();
    net.propose_as(1, "a", ProposalKind::Chore(Term(2)));
    net.propose_as(1, "b", ProposalKind::Chore(Term(1)));
    net.propose_as(2, "c", ProposalKind::Chore(Term(2)));
    net.run();
    check_events(
        &mut net,
        "1 refused b: NotLeader
         2 refused c: NotLeader
         1 got a at 3",
    );
}

#[test]
fn proposals_during_leadership_transfer_commit_afterwards() {
    let mut net = three_voters();
    net.nodes.get_mut(&3).expect("there").slow_disk = true;
    net.propose(1, "a");
    net.run();
    net.replica(1).transfer_leadership(MemberId(3));
    net.propose(1, "b");
    net.propose(2, "c");
    net.run();
    check_events(&mut net, "1 got a at 3");
    assert_eq!(net.replica(1).status().transferee, MemberId(3));
    net.nodes.get_mut(&3).expect("there").slow_disk = false;
    net.run();
    check_events(
        &mut net,
        "3 leads in term 3
         1 got b at 5
         2 got c at 6",
    );
    net.check_same(&[1, 2, 3]);
}

#[test]
fn leader_keeps_serving_after_failed_transfer() {
    let mut net = three_voters();
    net.cut.insert((1, 3));
    net.replica(1).transfer_leadership(MemberId(3));
    net.propose(1, "a");
    net.tick(11);
    check_events(&mut net, "1 got a at 3");
}

#[test]
fn learner_gets_snapshot_and_is_promoted() {
    let mut net = three_voters();
    net.propose(1, "a");
    net.run();
    net.events();
    net.join(4, &[1, 2, 3]);
    let add = ProposalKind::Change(Change::AddLearner(MemberId(4)));
    net.propose_as(2, "add4", add);
    net.propose_as(1, "add5", ProposalKind::Change(Change::AddLearner(MemberId(5))));
    net.run();
    net.tick(3);
    check_events(
        &mut net,
        "1 got add5 at 4
         2 refused add4: ChangePending",
    );
    net.propose_as(2, "add4-again", add);
    net.run();
    net.tick(2);
    check_events(
        &mut net,
        "2 got add4-again at 5
         4 fetched 5 from 1
         4 installed 5",
    );
    net.propose_as(4, "promote", ProposalKind::Change(Change::Promote(MemberId(4))));
    net.read(4, "r");
    net.run();
    check_events(
        &mut net,
        "4 got promote at 6
         4 reads r at 5",
    );
    assert_eq!(net.replica(4).raft_state().membership, Membership::Voter);
    net.tick(2);
    net.check_same(&[1, 2, 3, 4]);
    // It is a voter: with it, two of the other members can fail.
    net.propose_as(1, "remove5", ProposalKind::Change(Change::Remove(MemberId(5))));
    net.run();
    net.crash(2);
    net.propose(4, "b");
    net.run();
    check_events(
        &mut net,
        "1 got remove5 at 7
         4 got b at 8",
    );
}

#[test]
fn removed_member_starts_no_election() {
    let mut net = three_voters();
    net.propose_as(1, "remove3", ProposalKind::Change(Change::Remove(MemberId(3))));
    net.tick(2);
    assert_eq!(net.replica(3).raft_state().membership, Membership::None);
    net.tick(50);
    check_events(&mut net, "1 got remove3 at 3");
    assert_eq!(net.replica(1).raft_state().term, Term(2));
}

#[test]
fn removed_leader_steps_down_and_cluster_continues() {
    let mut net = three_voters();
    net.propose_as(1, "remove1", ProposalKind::Change(Change::Remove(MemberId(1))));
    net.run();
    assert_eq!(net.replica(1).raft_state().role, Role::Follower);
    net.tick(30);
    net.propose(2, "b");
    net.propose(3, "c");
    net.tick(1);
    net.check_same(&[2, 3]);
    let story = net.events();
    assert!(story.contains("got b") && story.contains("got c"), "{story}");
    assert_eq!(net.replica(1).raft_state().membership, Membership::None);
    assert_eq!(net.replica(1).raft_state().role, Role::Follower);
}

#[test]
fn cluster_grows_to_three_and_shrinks_to_one() {
    let mut net = SimCluster::new(1);
    net.run();
    net.events();
    for id in [2, 3] {
        net.join(id, &[1]);
        net.propose_as(1, &format!("add{id}"), ProposalKind::Change(Change::AddVoter(MemberId(id))));
        net.tick(3);
    }
    check_events(
        &mut net,
        "1 got add2 at 3
         2 fetched 3 from 1
         2 installed 3
         1 got add3 at 4
         3 fetched 4 from 1
         3 installed 4",
    );
    net.check_same(&[1, 2, 3]);
    net.replica(1).transfer_leadership(MemberId(2));
    net.run();
    for id in [1, 3] {
        net.propose_as(2, &format!("remove{id}"), ProposalKind::Change(Change::Remove(MemberId(id))));
        net.tick(2);
    }
    net.propose(2, "alone");
    net.run();
    check_events(
        &mut net,
        "2 leads in term 3
         2 got remove1 at 6
         2 got remove3 at 7
         2 got alone at 8",
    );
}

#[test]
fn follower_behind_compacted_log_gets_snapshot_and_restarts() {
    let mut net = three_voters();
    net.crash(3);
    for command in ["a", "b", "c"] {
        net.propose(1, command);
        net.run();
    }
    net.flush_and_release(1);
    net.events();
    net.start(3);
    net.tick(2);
    check_events(
        &mut net,
        "3 fetched 5 from 1
         3 installed 5",
    );
    net.propose(3, "d");
    net.run();
    net.check_same(&[1, 2, 3]);
    net.crash(3);
    net.start(3);
    net.tick(2);
    net.check_same(&[1, 2, 3]);
    check_events(&mut net, "3 got d at 6");
}

#[test]
fn lost_snapshot_offer_is_resent() {
    let mut net = three_voters();
    net.crash(3);
    net.propose(1, "a");
    net.run();
    net.flush_and_release(1);
    net.events();
    net.fetches = false;
    net.start(3);
    net.tick(3);
    let peer = net.replica(1).status().peers[1];
    assert_eq!((peer.id, peer.state), (MemberId(3), PeerState::Snapshot));
    // The receiver restarts and has forgotten the offer.
    net.crash(3);
    net.start(3);
    net.fetches = true;
    net.tick(11);
    check_events(
        &mut net,
        "3 fetched 3 from 1
         3 installed 3",
    );
    net.check_same(&[1, 2, 3]);
}

/// A late rejection can make raft go back to entries that a member has acknowledged, and that are no longer in the log.
#[test]
fn replication_resumes_after_redundant_snapshot_offer() {
    let mut net = three_voters();
    net.propose(1, "a");
    net.run();
    net.flush_and_release(1);
    let progress = net.replica(1).node.raft.mut_prs().get_mut(3).expect("a follower");
    progress.become_probe();
    progress.next_idx = 2;
    net.propose(1, "b");
    net.run();
    assert_eq!(net.replica(1).status().peers[1].state, PeerState::Snapshot);
    net.tick(3);
    net.propose(1, "c");
    net.run();
    assert_eq!(net.replica(1).status().peers[1].state, PeerState::Replicate);
    net.check_same(&[1, 2, 3]);
}

#[test]
fn entries_after_snapshot_wait_for_its_installation() {
    let mut net = three_voters();
    net.crash(3);
    net.propose(1, "a");
    net.run();
    net.flush_and_release(1);
    net.start(3);
    net.nodes.get_mut(&3).expect("there").slow_disk = true;
    net.tick(3);
    net.propose(1, "b");
    net.propose(2, "c");
    net.tick(25);
    net.events();
    while net.write_one(3) {
        net.run();
    }
    net.nodes.get_mut(&3).expect("there").slow_disk = false;
    net.tick(2);
    check_events(&mut net, "3 installed 3");
    net.check_same(&[1, 2, 3]);
}

#[test]
fn slow_wal_read_delays_only_lagging_follower() {
    let mut net = three_voters();
    net.elect(2);
    net.crash(3);
    for command in ["a", "b", "c"] {
        net.propose(2, command);
        net.run();
    }
    // After a start, no entries are in memory.
    net.crash(2);
    net.start(2);
    net.elect(2);
    net.events();
    net.nodes.get_mut(&2).expect("there").slow_reading = true;
    net.start(3);
    net.tick(40);
    net.propose(1, "d");
    net.run();
    check_events(&mut net, "1 got d at 8");
    assert!(net.nodes[&3].machine.index < 5);
    net.nodes.get_mut(&2).expect("there").slow_reading = false;
    net.tick(2);
    net.check_same(&[1, 2, 3]);
    check_events(&mut net, "");
}
