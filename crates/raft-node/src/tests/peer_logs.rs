//! Elections after a restart, when the members have told each other where their logs end.

use types::MemberId;

use super::sim_cluster::SimCluster;

/// Three restarted members, of which only `best` has the last entry, as if the disk of another was set back.
fn restart_with_best_log_at(best: u64) -> SimCluster {
    let mut sim = SimCluster::new(3);
    sim.elect(best);
    (1..=3).filter(|id| *id != best).for_each(|id| sim.crash(id));
    sim.propose(best, "a");
    sim.run();
    sim.crash(best);
    (1..=3).for_each(|id| sim.start(id));
    sim
}

fn report(sim: &mut SimCluster, from: u64, to: u64) {
    let last = sim.replica(from).last_entry();
    sim.replica(to).report_peer_log(MemberId(from), last);
}

#[test]
fn best_log_wins_before_the_election_timeout_when_all_are_connected() {
    for best in 1..=3 {
        let mut sim = restart_with_best_log_at(best);
        for (from, to) in [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)] {
            report(&mut sim, from, to);
        }
        sim.tick(3);
        assert!(sim.replica(best).is_leader(), "{best}");
    }
}

#[test]
fn better_log_delays_an_election_until_it_is_unreachable_or_too_slow() {
    for is_unreachable in [false, true] {
        let mut sim = restart_with_best_log_at(1);
        let has_leader = |sim: &mut SimCluster| sim.replica(2).is_leader() || sim.replica(3).is_leader();
        report(&mut sim, 1, 2);
        sim.crash(1);
        if is_unreachable {
            sim.replica(2).report_unreachable(MemberId(1));
        }
        sim.tick(29);
        assert_eq!(has_leader(&mut sim), is_unreachable);
        sim.tick(30);
        assert!(has_leader(&mut sim));
    }
}
