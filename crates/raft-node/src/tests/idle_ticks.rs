//! The ticks that the tick thread may sleep through.

use std::sync::Arc;
use std::time::{Duration, Instant};

use types::MemberId;

use super::interleavings::FailureSink;
use super::sim_cluster::SimCluster;
use crate::Mailbox;
use crate::driver::stepper::{ReplicaInput, ReplicaStepper};

fn idle_cluster() -> SimCluster {
    let mut sim = SimCluster::new(3);
    sim.heartbeat_ticks = 5;
    for id in 1..=3 {
        sim.crash(id);
        sim.start(id);
    }
    sim.elect(1);
    sim.tick(10);
    sim
}

#[test]
fn idle_ticks_have_no_effect_also_when_the_peers_are_silent() {
    for id in [1, 2] {
        let mut sim = idle_cluster();
        (1..=3).filter(|other| *other != id).for_each(|other| sim.crash(other));
        let mut deferred = 0;
        for _ in 0..200 {
            let replica = sim.replica(id);
            let state = replica.raft_state();
            for _ in 0..replica.idle_ticks().unwrap_or(0) {
                replica.tick();
                assert!(replica.next_output().is_none() && replica.raft_state() == state);
                deferred += 1;
            }
            sim.tick(1);
        }
        assert!(deferred >= 12, "{id} deferred {deferred} ticks");
        assert_eq!(sim.replica(id).idle_ticks(), None);
    }
}

#[test]
fn only_member_sleeps_through_its_heartbeats() {
    let mut sim = SimCluster::new(1);
    sim.elect(1);
    sim.tick(10);
    let mut longest = 0;
    for _ in 0..50 {
        let replica = sim.replica(1);
        let (state, ticks) = (replica.raft_state(), replica.idle_ticks().expect("it is idle"));
        for _ in 0..ticks {
            replica.tick();
            assert!(replica.next_output().is_none() && replica.raft_state() == state);
        }
        longest = longest.max(ticks);
        sim.tick(1);
    }
    assert!(longest > sim.heartbeat_ticks, "{longest}");
}

#[test]
fn requests_and_a_lost_leader_need_every_tick() {
    let events: [fn(&mut SimCluster); 3] = [
        |sim| sim.propose(2, "a"),
        |sim| sim.read(2, "r"),
        |sim| sim.replica(2).report_peer_down(MemberId(1)),
    ];
    for event in events {
        let mut sim = idle_cluster();
        sim.crash(1);
        assert_eq!(sim.replica(2).idle_ticks(), Some(4));
        event(&mut sim);
        sim.run();
        assert_eq!(sim.replica(2).idle_ticks(), None);
    }
}

#[test]
fn lost_leader_wakes_the_tick_thread_and_returns_its_ticks() {
    let (mut sim, wakeups) = (idle_cluster(), Arc::<Mailbox<()>>::default());
    let (replica, sink) = (sim.take_replica(2), Arc::new(FailureSink(Arc::default())));
    let stepper = ReplicaStepper::new(
        replica,
        sink,
        Arc::default(),
        Arc::default(),
        Arc::default(),
        Arc::clone(&wakeups),
        16,
    );
    (0..3).for_each(|_| stepper.tick());
    let tick = Duration::from_hours(1);
    let next = Instant::now() + tick;
    assert!(stepper.defer_ticks(next, tick) > next && wakeups.is_empty());
    stepper.queue_and_step(ReplicaInput::PeerDown(MemberId(1)));
    assert!(!wakeups.is_empty());
    assert_eq!(stepper.resume_ticks(), Some(next));
}
