//! Random tests with all kinds of failures, followed by a recovery after which everything must work again. `SimCluster` also
//! checks that there is one leader per term, that logs match, that no command is executed twice or after it was
//! refused, and that no read is stale.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use types::MemberId;

use super::sim_cluster::SimCluster;
use crate::{Change, Membership, ProposalKind, Role};

struct FaultRun {
    net: SimCluster,
    rng: StdRng,
    number: u64,
    joined: u64,
    removed: Vec<u64>,
}

impl FaultRun {
    fn new(seed: u64) -> Self {
        let mut net = SimCluster::new(3);
        net.stop_recording();
        Self { net, rng: StdRng::seed_from_u64(seed ^ 0x5eed), number: 0, joined: 3, removed: Vec::new() }
    }

    fn random_member(&mut self) -> u64 {
        let ids: Vec<_> = self.net.nodes.keys().copied().collect();
        ids[self.rng.random_range(0..ids.len())]
    }

    fn is_running(&self, id: u64) -> bool {
        let node = &self.net.nodes[&id];
        node.replica.is_some() && !node.paused
    }

    fn next_command(&mut self) -> String {
        self.number += 1;
        format!("c{}", self.number)
    }

    fn step(&mut self) {
        let id = self.random_member();
        match self.rng.random_range(0..40) {
            0 => self.net.crash(id),
            1..4 if self.net.nodes[&id].replica.is_none() => self.net.start(id),
            4 => self.update_node(id, |node| node.paused = true),
            5..8 => self.update_node(id, |node| node.paused = false),
            8 => self.update_node(id, |node| node.slow_disk = true),
            9 => self.update_node(id, |node| node.slow_reading = !node.slow_reading),
            10..12 => self.update_node(id, |node| node.slow_disk = false),
            12 => {
                let other = self.random_member();
                self.net.cut.insert((id, other));
            }
            13 => {
                self.net.cut.clear();
            }
            14 => self.net.flush_and_release(id),
            15 => self.net.fetches = !self.net.fetches,
            16 if self.is_running(id) => {
                let to = self.random_member();
                self.net.replica(id).transfer_leadership(MemberId(to));
            }
            17 if self.is_running(id) => self.change_members(id),
            18..26 if self.is_running(id) => {
                let name = self.next_command();
                self.net.propose(id, &name);
            }
            26..30 if self.is_running(id) => {
                let name = self.next_command();
                self.net.read(id, &name);
            }
            30 if self.is_running(id) => {
                let name = self.next_command();
                let term = self.net.replica(id).raft_state().term;
                self.net.propose_as(id, &name, ProposalKind::Chore(term));
            }
            31 => {
                self.net.write_one_if_running(id);
            }
            32 if self.is_running(id) => {
                let full = self.rng.random_ratio(1, 3);
                self.net.replica(id).set_disk_full(full);
            }
            _ => self.net.tick_once(),
        }
        self.net.drain_all();
        for _ in 0..self.rng.random_range(0..12) {
            self.deliver_one();
        }
    }

    fn update_node(&mut self, id: u64, act: impl FnOnce(&mut super::sim_cluster::Node)) {
        act(self.net.nodes.get_mut(&id).expect("a member"));
    }

    // Delivers one of the first messages, or loses, duplicates or delays it.
    fn deliver_one(&mut self) {
        let waiting = self.net.in_flight.len() as u64;
        if waiting == 0 {
            return;
        }
        let at = if self.rng.random_ratio(1, 4) { self.rng.random_range(0..waiting.min(8)) } else { 0 };
        let Some(envelope) = self.net.in_flight.remove(at as usize) else { return };
        if self.rng.random_ratio(1, 20) {
            // The second assumption is usually wrong.
            let gone = self.rng.random_ratio(1, 2);
            return self.net.replica_if_running(envelope.from.0, |replica| {
                if gone { replica.report_peer_down(envelope.to) } else { replica.unreachable(envelope.to) }
            });
        }
        if self.rng.random_ratio(1, 20) {
            let later = self.rng.random_range(0..waiting) as usize;
            self.net.in_flight.insert(later, envelope.clone());
        }
        self.net.deliver(&envelope);
        self.net.drain_all();
    }

    // Keeps at most five members, and at least two voters.
    fn change_members(&mut self, id: u64) {
        let status = self.net.replica(id).status();
        let name = self.next_command();
        let change = match self.rng.random_range(0..4) {
            0 if status.voters.len() + status.learners.len() < 5 && self.joined < 12 => {
                self.joined += 1;
                let others: Vec<_> = status.voters.iter().map(|member| member.0).collect();
                self.net.join(self.joined, &others);
                let member = MemberId(self.joined);
                if self.rng.random_ratio(1, 2) {
                    Change::AddLearner(member)
                } else {
                    Change::AddVoter(member)
                }
            }
            1 if status.voters.len() > 2 => {
                let member = status.voters[self.rng.random_range(0..status.voters.len())];
                Change::Remove(member)
            }
            _ => match status.learners.first() {
                Some(learner) if self.rng.random_ratio(1, 2) => Change::Promote(*learner),
                Some(learner) => Change::Remove(*learner),
                None => return,
            },
        };
        self.net.propose_as(id, &name, ProposalKind::Change(change));
    }

    /// Ends all failures. There must be a leader, and all members must have all entries and answer requests.
    fn heal(&mut self) {
        self.net.cut.clear();
        self.net.fetches = true;
        let ids: Vec<_> = self.net.nodes.keys().copied().collect();
        for id in ids {
            self.update_node(id, |node| {
                (node.paused, node.slow_disk, node.slow_reading) = (false, false, false);
            });
            if self.net.nodes[&id].replica.is_none() {
                self.net.start(id);
            }
            self.net.replica(id).set_disk_full(false);
        }
        self.net.tick(150);
        let ids: Vec<_> = self.net.nodes.keys().copied().collect();
        let leads = |net: &mut SimCluster, id: &u64| net.replica(*id).raft_state().role == Role::Leader;
        let leader = ids.iter().copied().find(|id| leads(&mut self.net, id)).expect("there is a leader");
        let status = self.net.replica(leader).status();
        let members: Vec<_> = status.voters.iter().chain(&status.learners).map(|member| member.0).collect();
        self.removed.extend(ids.iter().filter(|id| !members.contains(id)));
        let mut asked = Vec::new();
        for id in &members {
            let (write, read) = (self.next_command(), self.next_command());
            self.net.propose(*id, &write);
            self.net.read(*id, &read);
            asked.push((*id, write, read));
        }
        self.net.tick(60);
        for (id, write, read) in asked {
            let status = self.net.replica(id).status();
            assert!(self.net.answered.contains_key(&write), "{write} of {id} was not answered: {status:?}");
            assert!(self.net.released.contains(&read), "{read} of {id} was not released: {status:?}");
        }
        self.net.check_same(&members);
        for id in self.removed.clone() {
            let standing = self.net.replica(id).raft_state();
            assert!(
                standing.role != Role::Leader || standing.membership == Membership::Voter,
                "removed {id} is leader"
            );
        }
    }
}

fn run_seed(seed: u64) {
    let mut story = FaultRun::new(seed);
    for _ in 0..3 {
        for _ in 0..400 {
            story.step();
        }
        story.heal();
    }
}

#[test]
fn cluster_recovers_from_random_faults_without_loss() {
    // Runs one seed (`SEED`), or a number of seeds (`SEEDS`).
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seeds = number("SEED").map_or(0..number("SEEDS").unwrap_or(60), |seed| seed..seed + 1);
    for seed in seeds {
        let told = std::panic::catch_unwind(|| run_seed(seed));
        assert!(told.is_ok(), "seed {seed} fails; run with SEED={seed}");
    }
}
