//! Random tests with all kinds of failures, followed by a recovery after which everything must work again. `SimCluster` also
//! checks that there is one leader per term, that logs match, that no command is executed twice or after it was
//! refused, and that no read is stale.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use types::MemberId;

use super::sim_cluster::SimCluster;
use crate::{MemberChange, Membership, ProposalKind, Role};

struct FaultSimulation {
    sim: SimCluster,
    rng: StdRng,
    number: u64,
    joined: u64,
    removed: Vec<u64>,
}

impl FaultSimulation {
    fn new(seed: u64) -> Self {
        let mut sim = SimCluster::new(3);
        sim.stop_recording();
        Self { sim, rng: StdRng::seed_from_u64(seed ^ 0x5eed), number: 0, joined: 3, removed: Vec::new() }
    }

    fn random_member(&mut self) -> u64 {
        let ids: Vec<_> = self.sim.nodes.keys().copied().collect();
        ids[self.rng.random_range(0..ids.len())]
    }

    fn is_running(&self, id: u64) -> bool {
        let node = &self.sim.nodes[&id];
        node.replica.is_some() && !node.paused
    }

    fn next_command(&mut self) -> String {
        self.number += 1;
        format!("c{}", self.number)
    }

    fn step(&mut self) {
        let id = self.random_member();
        match self.rng.random_range(0..40) {
            0 => self.sim.crash(id),
            1..4 if self.sim.nodes[&id].replica.is_none() => self.sim.start(id),
            4 => self.update_node(id, |node| node.paused = true),
            5..8 => self.update_node(id, |node| node.paused = false),
            8 => self.update_node(id, |node| node.slow_disk = true),
            9 => self.update_node(id, |node| node.slow_reading = !node.slow_reading),
            10..12 => self.update_node(id, |node| node.slow_disk = false),
            12 => {
                let other = self.random_member();
                self.sim.cut.insert((id, other));
            }
            13 => {
                self.sim.cut.clear();
            }
            14 => self.sim.flush_and_release_wal(id),
            15 => self.sim.fetches = !self.sim.fetches,
            16 if self.is_running(id) => {
                let to = self.random_member();
                self.sim.replica(id).transfer_leadership(MemberId(to));
            }
            17 if self.is_running(id) => self.change_members(id),
            18..26 if self.is_running(id) => {
                let name = self.next_command();
                self.sim.propose(id, &name);
            }
            26..30 if self.is_running(id) => {
                let name = self.next_command();
                self.sim.read(id, &name);
            }
            30 if self.is_running(id) => {
                let name = self.next_command();
                let term = self.sim.replica(id).raft_state().term;
                self.sim.propose_with_kind(id, &name, ProposalKind::Chore(term));
            }
            31 => {
                self.sim.write_wal_if_running(id);
            }
            32 if self.is_running(id) => {
                let full = self.rng.random_ratio(1, 3);
                self.sim.replica(id).set_disk_full(full);
            }
            33 if self.is_running(id) => {
                let other = self.random_member();
                self.sim.replica(id).report_reached(MemberId(other));
            }
            _ => self.sim.tick_once(),
        }
        self.sim.drain_all_outputs();
        for _ in 0..self.rng.random_range(0..12) {
            self.deliver_one_message();
        }
    }

    fn update_node(&mut self, id: u64, act: impl FnOnce(&mut super::sim_cluster::SimNode)) {
        act(self.sim.nodes.get_mut(&id).expect("a member"));
    }

    // Delivers one of the first messages, or loses, duplicates or delays it.
    fn deliver_one_message(&mut self) {
        let waiting = self.sim.in_flight.len() as u64;
        if waiting == 0 {
            return;
        }
        let at = if self.rng.random_ratio(1, 4) { self.rng.random_range(0..waiting.min(8)) } else { 0 };
        let Some(envelope) = self.sim.in_flight.remove(at as usize) else { return };
        if self.rng.random_ratio(1, 20) {
            // The second assumption is usually wrong.
            let gone = self.rng.random_ratio(1, 2);
            return self.sim.replica_if_running(envelope.from.0, |replica| {
                if gone {
                    replica.report_peer_down(envelope.to);
                } else {
                    replica.report_unreachable(envelope.to);
                }
            });
        }
        if self.rng.random_ratio(1, 20) {
            let later = self.rng.random_range(0..waiting) as usize;
            self.sim.in_flight.insert(later, envelope.clone());
        }
        self.sim.deliver(&envelope);
        self.sim.drain_all_outputs();
    }

    // Keeps at most five members, and at least two voters.
    fn change_members(&mut self, id: u64) {
        let status = self.sim.replica(id).status();
        let name = self.next_command();
        let change = match self.rng.random_range(0..4) {
            0 if status.voters.len() + status.learners.len() < 5 && self.joined < 12 => {
                self.joined += 1;
                let others: Vec<_> = status.voters.iter().map(|member| member.0).collect();
                self.sim.join(self.joined, &others);
                let member = MemberId(self.joined);
                if self.rng.random_ratio(1, 2) {
                    MemberChange::AddLearner(member)
                } else {
                    MemberChange::AddVoter(member)
                }
            }
            1 if status.voters.len() > 2 => {
                let member = status.voters[self.rng.random_range(0..status.voters.len())];
                if self.rng.random_ratio(1, 2) {
                    MemberChange::Remove(member)
                } else {
                    MemberChange::AddLearner(member)
                }
            }
            _ => match status.learners.first() {
                Some(learner) if self.rng.random_ratio(1, 2) => MemberChange::Promote(*learner),
                Some(learner) => MemberChange::Remove(*learner),
                None => return,
            },
        };
        self.sim.propose_with_kind(id, &name, ProposalKind::Change(change));
    }

    /// Ends all failures. There must be a leader, and all members must have all entries and answer requests.
    fn heal(&mut self) {
        self.sim.cut.clear();
        self.sim.fetches = true;
        let ids: Vec<_> = self.sim.nodes.keys().copied().collect();
        for id in ids {
            self.update_node(id, |node| {
                (node.paused, node.slow_disk, node.slow_reading) = (false, false, false);
            });
            if self.sim.nodes[&id].replica.is_none() {
                self.sim.start(id);
            }
            self.sim.replica(id).set_disk_full(false);
        }
        self.sim.tick(150);
        let ids: Vec<_> = self.sim.nodes.keys().copied().collect();
        let leads = |sim: &mut SimCluster, id: &u64| sim.replica(*id).raft_state().role == Role::Leader;
        let leader = ids.iter().copied().find(|id| leads(&mut self.sim, id)).expect("there is a leader");
        let status = self.sim.replica(leader).status();
        let members: Vec<_> = status.voters.iter().chain(&status.learners).map(|member| member.0).collect();
        self.removed.extend(ids.iter().filter(|id| !members.contains(id)));
        let mut asked = Vec::new();
        for id in &members {
            let (write, read) = (self.next_command(), self.next_command());
            self.sim.propose(*id, &write);
            self.sim.read(*id, &read);
            asked.push((*id, write, read));
        }
        self.sim.tick(60);
        for (id, write, read) in asked {
            let status = self.sim.replica(id).status();
            assert!(self.sim.answered.contains_key(&write), "{write} of {id} was not answered: {status:?}");
            assert!(self.sim.released.contains(&read), "{read} of {id} was not released: {status:?}");
        }
        self.sim.check_same_state(&members);
        for id in self.removed.clone() {
            let state = self.sim.replica(id).raft_state();
            assert!(
                state.role != Role::Leader || state.membership == Membership::Voter,
                "removed {id} is leader"
            );
        }
    }
}

fn run_seed(seed: u64) {
    let mut run = FaultSimulation::new(seed);
    for _ in 0..3 {
        for _ in 0..400 {
            run.step();
        }
        run.heal();
    }
}

#[test]
fn cluster_recovers_from_random_faults_without_loss() {
    // Runs one seed (`SEED`), or a number of seeds (`SEEDS`).
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seeds = number("SEED").map_or(0..number("SEEDS").unwrap_or(60), |seed| seed..seed + 1);
    for seed in seeds {
        let result = std::panic::catch_unwind(|| run_seed(seed));
        assert!(result.is_ok(), "seed {seed} fails; run with SEED={seed}");
    }
}
