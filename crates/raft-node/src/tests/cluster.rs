//! Tests of several replicas, with the expected events as text.

use types::{MemberId, Term};

use super::sim_cluster::{SimCluster, check_events};
use crate::{MemberChange, Membership, PeerState, ProposalKind, Role};

fn three_voter_cluster() -> SimCluster {
    let mut sim = SimCluster::new(3);
    sim.elect(1);
    check_events(&mut sim, "1 leads in term 2");
    sim
}

#[test]
fn follower_forwards_writes_and_requests_read_index() {
    let mut sim = three_voter_cluster();
    sim.propose(1, "a");
    sim.propose(2, "b");
    sim.read(3, "r");
    sim.run();
    sim.read(3, "s");
    sim.run();
    check_events(
        &mut sim,
        "1 got a at 3
         2 got b at 4
         3 reads r at 2
         3 reads s at 4",
    );
    sim.check_same_state(&[1, 2, 3]);
}

#[test]
fn write_commits_exactly_when_majority_has_persisted() {
    let mut sim = three_voter_cluster();
    sim.nodes.get_mut(&3).expect("there").slow_disk = true;
    sim.propose(1, "a");
    sim.run();
    check_events(&mut sim, "1 got a at 3");
    sim.nodes.get_mut(&2).expect("there").slow_disk = true;
    sim.propose(1, "b");
    sim.run();
    check_events(&mut sim, "");
    assert!(sim.write_wal(3) && sim.write_wal(3));
    sim.run();
    check_events(&mut sim, "1 got b at 4");
}

#[test]
fn slow_disks_of_all_followers_delay_writes_but_neither_reads_nor_heartbeats() {
    let mut sim = three_voter_cluster();
    for id in [2, 3] {
        sim.nodes.get_mut(&id).expect("there").slow_disk = true;
    }
    sim.propose(1, "a");
    sim.tick(25);
    sim.read(2, "r");
    sim.run();
    check_events(&mut sim, "2 reads r at 2");
    assert!(sim.write_wal(3));
    sim.run();
    check_events(&mut sim, "1 got a at 3");
}

#[test]
fn follower_with_a_slow_disk_buffers_a_limited_amount() {
    let mut sim = three_voter_cluster();
    sim.stop_recording();
    sim.nodes.get_mut(&3).expect("there").slow_disk = true;
    for number in 0..40 {
        sim.propose(1, &format!("{number}{}", "x".repeat(1 << 20)));
        sim.tick(2);
    }
    let (leader, follower) = (sim.replica(1).last_index().0, sim.replica(3).last_index().0);
    assert!(leader == 42 && follower <= 27, "{follower} of {leader} entries");
    sim.nodes.get_mut(&3).expect("there").slow_disk = false;
    sim.tick(20);
    sim.check_same_state(&[1, 2, 3]);
}

#[test]
fn leader_steps_down_when_disk_hangs() {
    let mut sim = three_voter_cluster();
    sim.nodes.get_mut(&1).expect("there").slow_disk = true;
    sim.propose(1, "a");
    sim.tick(29);
    assert!(sim.replica(1).is_leader(), "the disk may still answer");
    sim.tick(60);
    sim.propose(2, "b");
    sim.run();
    assert!(sim.answered.contains_key("b"), "nobody else leads");
    while sim.write_wal(1) {
        sim.run();
    }
    sim.nodes.get_mut(&1).expect("there").slow_disk = false;
    sim.tick(20);
    sim.check_same_state(&[1, 2, 3]);
}

#[test]
fn leader_steps_down_when_state_machine_hangs() {
    let mut sim = three_voter_cluster();
    sim.nodes.get_mut(&1).expect("there").slow_apply = true;
    sim.propose(1, "a");
    sim.tick(95);
    assert!(sim.replica(1).is_leader(), "the command may just take long");
    sim.replica(1).report_apply_progress();
    sim.tick(95);
    assert!(sim.replica(1).is_leader(), "the command has made progress");
    sim.tick(60);
    assert!(!sim.replica(1).is_leader(), "it still leads");
    sim.propose(2, "b");
    sim.run();
    assert!(sim.answered.contains_key("b"), "nobody else leads");
    sim.nodes.get_mut(&1).expect("there").slow_apply = false;
    sim.propose(2, "c");
    sim.run();
    sim.tick(20);
    sim.check_same_state(&[1, 2, 3]);
}

#[test]
fn leader_exit_triggers_election_before_timeout() {
    let mut sim = three_voter_cluster();
    sim.crash(1);
    for id in [2, 3] {
        sim.replica(id).report_peer_down(MemberId(1));
    }
    sim.propose(2, "a");
    // Less than an election timeout.
    sim.tick(9);
    let events = sim.take_events();
    assert!(events.contains("2 got a"), "{events}");
}

#[test]
fn false_peer_down_report_keeps_leader() {
    let mut sim = three_voter_cluster();
    let term = sim.replica(1).raft_state().term;
    sim.replica(3).report_peer_down(MemberId(1));
    sim.tick(30);
    sim.propose(3, "a");
    sim.run();
    assert_eq!(sim.replica(1).raft_state().term, term);
    let events = sim.take_events();
    assert!(events.contains("3 got a"), "{events}");
}

#[test]
fn requests_wait_for_a_leader() {
    let mut sim = SimCluster::new(3);
    sim.propose(2, "a");
    sim.read(3, "r");
    sim.run();
    check_events(&mut sim, "");
    sim.elect(1);
    sim.tick(1);
    check_events(
        &mut sim,
        "1 leads in term 2
         2 got a at 3
         3 reads r at 3",
    );
}

#[test]
fn partitioned_leader_commits_no_write_and_serves_no_stale_read() {
    let mut sim = three_voter_cluster();
    for other in [2, 3] {
        sim.cut.extend([(1, other), (other, 1)]);
    }
    sim.propose(1, "lost");
    sim.read(1, "old");
    sim.run();
    sim.elect(2);
    sim.propose(2, "b");
    sim.run();
    sim.propose(3, "c");
    sim.run();
    check_events(
        &mut sim,
        "2 leads in term 3
         2 got b at 4
         3 got c at 5",
    );
    assert_eq!(sim.replica(1).raft_state().role, Role::Leader);
    sim.cut.clear();
    sim.tick(2);
    check_events(
        &mut sim,
        "1 refused lost: Overtaken
         1 reads old at 5",
    );
    sim.check_same_state(&[1, 2, 3]);
}

#[test]
fn paused_leader_answers_reads_through_new_leader() {
    let mut sim = three_voter_cluster();
    sim.nodes.get_mut(&1).expect("there").paused = true;
    sim.elect(2);
    sim.propose(2, "b");
    sim.run();
    sim.nodes.get_mut(&1).expect("there").paused = false;
    sim.read(1, "r");
    sim.drain_all_outputs();
    sim.in_flight.clear();
    sim.tick(4);
    check_events(
        &mut sim,
        "2 leads in term 3
         2 got b at 4
         1 reads r at 4",
    );
}

#[test]
fn lost_forwarded_proposal_is_resent_to_next_leader() {
    let mut sim = three_voter_cluster();
    sim.nodes.get_mut(&1).expect("there").paused = true;
    sim.propose(3, "a");
    sim.run();
    sim.elect(2);
    check_events(
        &mut sim,
        "2 leads in term 3
         3 got a at 4",
    );
}

#[test]
fn lost_forwarded_proposals_are_repeated_once_the_leader_is_reached() {
    for was_reported_down in [false, true] {
        let mut sim = three_voter_cluster();
        // The leader gets the first proposal, and cannot answer.
        sim.cut.insert((1, 3));
        sim.propose(3, "a");
        sim.run();
        sim.propose(3, "b");
        sim.drain_all_outputs();
        sim.in_flight.clear();
        sim.cut.clear();
        if was_reported_down {
            sim.replica(3).report_peer_down(MemberId(1));
        }
        // Once for each channel.
        sim.replica(3).report_reached(MemberId(1));
        sim.replica(3).report_reached(MemberId(1));
        sim.run();
        sim.tick(2);
        check_events(
            &mut sim,
            "3 got a at 3
             3 got b at 4",
        );
        sim.check_same_state(&[1, 2, 3]);
    }
}

#[test]
fn duplicate_forwarded_proposal_is_accepted_once() {
    let mut sim = three_voter_cluster();
    sim.propose(2, "a");
    sim.drain_all_outputs();
    let copies: Vec<_> = sim.in_flight.iter().cloned().collect();
    sim.in_flight.extend(copies.clone());
    sim.run();
    sim.in_flight.extend(copies.clone());
    sim.run();
    // A later leader must not accept it either.
    sim.replica(1).transfer_leadership(MemberId(3));
    sim.run();
    for mut copy in copies {
        copy.to = MemberId(3);
        sim.in_flight.push_back(copy);
    }
    sim.run();
    check_events(
        &mut sim,
        "2 got a at 3
         3 leads in term 3",
    );
}

#[test]
fn lost_messages_are_retried() {
    let mut sim = three_voter_cluster();
    sim.propose(1, "a");
    sim.drain_all_outputs();
    sim.in_flight.clear();
    sim.replica(1).report_unreachable(MemberId(2));
    sim.replica(1).report_unreachable(MemberId(3));
    sim.tick(2);
    check_events(&mut sim, "1 got a at 3");
    sim.read(2, "r");
    sim.drain_all_outputs();
    sim.in_flight.clear();
    sim.tick(4);
    check_events(&mut sim, "2 reads r at 3");
    sim.check_same_state(&[1, 2, 3]);
}

#[test]
fn internal_proposal_is_refused_outside_its_leaders_term() {
    let mut sim = three_voter_cluster();
    sim.propose_with_kind(1, "a", ProposalKind::Chore(Term(2)));
    sim.propose_with_kind(1, "b", ProposalKind::Chore(Term(1)));
    sim.propose_with_kind(2, "c", ProposalKind::Chore(Term(2)));
    sim.run();
    check_events(
        &mut sim,
        "1 refused b: NotLeader
         2 refused c: NotLeader
         1 got a at 3",
    );
}

#[test]
fn proposals_during_leadership_transfer_commit_afterwards() {
    let mut sim = three_voter_cluster();
    sim.nodes.get_mut(&3).expect("there").slow_disk = true;
    sim.propose(1, "a");
    sim.run();
    sim.replica(1).transfer_leadership(MemberId(3));
    sim.propose(1, "b");
    sim.propose(2, "c");
    sim.run();
    check_events(&mut sim, "1 got a at 3");
    assert_eq!(sim.replica(1).status().transferee, MemberId(3));
    sim.nodes.get_mut(&3).expect("there").slow_disk = false;
    sim.run();
    check_events(
        &mut sim,
        "3 leads in term 3
         1 got b at 5
         2 got c at 6",
    );
    sim.check_same_state(&[1, 2, 3]);
}

#[test]
fn lost_transfer_is_repeated_once_its_target_is_reached() {
    let mut sim = three_voter_cluster();
    sim.replica(1).transfer_leadership(MemberId(3));
    sim.drain_all_outputs();
    sim.in_flight.clear();
    sim.replica(1).report_reached(MemberId(2));
    sim.run();
    check_events(&mut sim, "");
    sim.replica(1).report_reached(MemberId(3));
    sim.run();
    check_events(&mut sim, "3 leads in term 3");
}

#[test]
fn transfer_succeeds_once_its_target_has_applied_a_demotion() {
    let mut sim = three_voter_cluster();
    sim.nodes.get_mut(&3).expect("there").slow_apply = true;
    sim.propose_with_kind(1, "demote2", ProposalKind::Change(MemberChange::AddLearner(MemberId(2))));
    sim.run();
    sim.replica(1).transfer_leadership(MemberId(3));
    sim.run();
    check_events(&mut sim, "1 got demote2 at 3");
    sim.replica(3).report_applied(types::Index(3));
    sim.run();
    check_events(&mut sim, "3 leads in term 3");
    assert_eq!(sim.replica(2).raft_state().membership, Membership::Learner);
}

#[test]
fn transfer_target_is_a_connected_voter_at_any_time() {
    let mut sim = three_voter_cluster();
    for _ in 0..25 {
        sim.tick_once();
        let status = sim.replica(1).status();
        let targets = [1, 2, 3].map(|connected| status.connected_transfer_target(|id| id.0 == connected));
        assert_eq!(targets, [None, Some(MemberId(2)), Some(MemberId(3))]);
        sim.run();
    }
}

#[test]
fn leader_keeps_serving_after_failed_transfer() {
    let mut sim = three_voter_cluster();
    sim.cut.insert((1, 3));
    sim.replica(1).transfer_leadership(MemberId(3));
    sim.propose(1, "a");
    sim.tick(11);
    check_events(&mut sim, "1 got a at 3");
}

#[test]
fn learner_gets_snapshot_and_is_promoted() {
    let mut sim = three_voter_cluster();
    sim.propose(1, "a");
    sim.run();
    sim.take_events();
    sim.join(4, &[1, 2, 3]);
    let add = ProposalKind::Change(MemberChange::AddLearner(MemberId(4)));
    sim.propose_with_kind(2, "add4", add);
    sim.propose_with_kind(1, "add5", ProposalKind::Change(MemberChange::AddLearner(MemberId(5))));
    sim.run();
    sim.tick(3);
    check_events(
        &mut sim,
        "1 got add5 at 4
         2 refused add4: ChangePending",
    );
    sim.propose_with_kind(2, "add4-again", add);
    sim.run();
    sim.tick(2);
    check_events(
        &mut sim,
        "2 got add4-again at 5
         4 fetched 5 from 1
         4 installed 5",
    );
    sim.propose_with_kind(4, "promote", ProposalKind::Change(MemberChange::Promote(MemberId(4))));
    sim.read(4, "r");
    sim.run();
    check_events(
        &mut sim,
        "4 got promote at 6
         4 reads r at 5",
    );
    assert_eq!(sim.replica(4).raft_state().membership, Membership::Voter);
    sim.tick(2);
    sim.check_same_state(&[1, 2, 3, 4]);
    // It is a voter: with it, two of the other members can fail.
    sim.propose_with_kind(1, "remove5", ProposalKind::Change(MemberChange::Remove(MemberId(5))));
    sim.run();
    sim.crash(2);
    sim.propose(4, "b");
    sim.run();
    check_events(
        &mut sim,
        "1 got remove5 at 7
         4 got b at 8",
    );
}

#[test]
fn removed_member_starts_no_election() {
    let mut sim = three_voter_cluster();
    sim.propose_with_kind(1, "remove3", ProposalKind::Change(MemberChange::Remove(MemberId(3))));
    sim.tick(2);
    assert_eq!(sim.replica(3).raft_state().membership, Membership::None);
    sim.tick(50);
    check_events(&mut sim, "1 got remove3 at 3");
    assert_eq!(sim.replica(1).raft_state().term, Term(2));
}

#[test]
fn removed_leader_steps_down_and_cluster_continues() {
    let mut sim = three_voter_cluster();
    sim.propose_with_kind(1, "remove1", ProposalKind::Change(MemberChange::Remove(MemberId(1))));
    sim.run();
    assert_eq!(sim.replica(1).raft_state().role, Role::Follower);
    sim.tick(30);
    sim.propose(2, "b");
    sim.propose(3, "c");
    sim.tick(1);
    sim.check_same_state(&[2, 3]);
    let events = sim.take_events();
    assert!(events.contains("got b") && events.contains("got c"), "{events}");
    assert_eq!(sim.replica(1).raft_state().membership, Membership::None);
    assert_eq!(sim.replica(1).raft_state().role, Role::Follower);
}

#[test]
fn removal_of_the_leader_triggers_election_before_timeout() {
    // A leader that applies slowly goes on sending heartbeats.
    for slow_apply in [false, true] {
        let mut sim = three_voter_cluster();
        sim.nodes.get_mut(&1).expect("there").slow_apply = slow_apply;
        sim.propose_with_kind(2, "remove1", ProposalKind::Change(MemberChange::Remove(MemberId(1))));
        sim.run();
        sim.propose(3, "a");
        // Less than an election timeout.
        sim.tick(9);
        let events = sim.take_events();
        assert!(events.contains("3 got a"), "{events}");
        assert!([2, 3].contains(&sim.replica(3).raft_state().leader.0));
    }
}

#[test]
fn cluster_grows_to_three_and_shrinks_to_one() {
    let mut sim = SimCluster::new(1);
    sim.run();
    sim.take_events();
    for id in [2, 3] {
        sim.join(id, &[1]);
        sim.propose_with_kind(
            1,
            &format!("add{id}"),
            ProposalKind::Change(MemberChange::AddVoter(MemberId(id))),
        );
        sim.tick(3);
    }
    check_events(
        &mut sim,
        "1 got add2 at 3
         2 fetched 3 from 1
         2 installed 3
         1 got add3 at 4
         3 fetched 4 from 1
         3 installed 4",
    );
    sim.check_same_state(&[1, 2, 3]);
    sim.replica(1).transfer_leadership(MemberId(2));
    sim.run();
    for id in [1, 3] {
        sim.propose_with_kind(
            2,
            &format!("remove{id}"),
            ProposalKind::Change(MemberChange::Remove(MemberId(id))),
        );
        sim.tick(2);
    }
    sim.propose(2, "alone");
    sim.run();
    check_events(
        &mut sim,
        "2 leads in term 3
         2 got remove1 at 6
         2 got remove3 at 7
         2 got alone at 8",
    );
}

#[test]
fn follower_behind_compacted_log_gets_snapshot_and_restarts() {
    let mut sim = three_voter_cluster();
    sim.crash(3);
    for command in ["a", "b", "c"] {
        sim.propose(1, command);
        sim.run();
    }
    sim.flush_and_release_wal(1);
    sim.take_events();
    sim.start(3);
    sim.tick(2);
    check_events(
        &mut sim,
        "3 fetched 5 from 1
         3 installed 5",
    );
    sim.propose(3, "d");
    sim.run();
    sim.check_same_state(&[1, 2, 3]);
    sim.crash(3);
    sim.start(3);
    sim.tick(2);
    sim.check_same_state(&[1, 2, 3]);
    check_events(&mut sim, "3 got d at 6");
}

#[test]
fn lost_snapshot_offer_is_resent() {
    let mut sim = three_voter_cluster();
    sim.crash(3);
    sim.propose(1, "a");
    sim.run();
    sim.flush_and_release_wal(1);
    sim.take_events();
    sim.fetches = false;
    sim.start(3);
    sim.tick(3);
    let peer = sim.replica(1).status().peers[1];
    assert_eq!((peer.id, peer.state), (MemberId(3), PeerState::Snapshot));
    // The receiver restarts and has forgotten the offer.
    sim.crash(3);
    sim.start(3);
    sim.fetches = true;
    sim.tick(11);
    check_events(
        &mut sim,
        "3 fetched 3 from 1
         3 installed 3",
    );
    sim.check_same_state(&[1, 2, 3]);
}

/// A late rejection can make raft go back to entries that a member has acknowledged, and that are no longer in the log.
#[test]
fn replication_resumes_after_redundant_snapshot_offer() {
    let mut sim = three_voter_cluster();
    sim.propose(1, "a");
    sim.run();
    sim.flush_and_release_wal(1);
    let progress = sim.replica(1).node.raft.mut_prs().get_mut(3).expect("a follower");
    progress.become_probe();
    progress.next_idx = 2;
    sim.propose(1, "b");
    sim.run();
    assert_eq!(sim.replica(1).status().peers[1].state, PeerState::Snapshot);
    sim.tick(3);
    sim.propose(1, "c");
    sim.run();
    assert_eq!(sim.replica(1).status().peers[1].state, PeerState::Replicate);
    sim.check_same_state(&[1, 2, 3]);
}

#[test]
fn entries_after_snapshot_wait_for_its_installation() {
    let mut sim = three_voter_cluster();
    sim.crash(3);
    sim.propose(1, "a");
    sim.run();
    sim.flush_and_release_wal(1);
    sim.start(3);
    sim.nodes.get_mut(&3).expect("there").slow_disk = true;
    sim.tick(3);
    sim.propose(1, "b");
    sim.propose(2, "c");
    sim.tick(25);
    sim.take_events();
    while sim.write_wal(3) {
        sim.run();
    }
    sim.nodes.get_mut(&3).expect("there").slow_disk = false;
    sim.tick(2);
    check_events(&mut sim, "3 installed 3");
    sim.check_same_state(&[1, 2, 3]);
}

#[test]
fn slow_wal_read_delays_only_lagging_follower() {
    let mut sim = three_voter_cluster();
    sim.elect(2);
    sim.crash(3);
    for command in ["a", "b", "c"] {
        sim.propose(2, command);
        sim.run();
    }
    // After a start, no entries are in memory.
    sim.crash(2);
    sim.start(2);
    sim.elect(2);
    sim.take_events();
    sim.nodes.get_mut(&2).expect("there").slow_reading = true;
    sim.start(3);
    sim.tick(40);
    sim.propose(1, "d");
    sim.run();
    check_events(&mut sim, "1 got d at 8");
    assert!(sim.nodes[&3].machine.index < 5);
    sim.nodes.get_mut(&2).expect("there").slow_reading = false;
    sim.tick(2);
    sim.check_same_state(&[1, 2, 3]);
    check_events(&mut sim, "");
}
