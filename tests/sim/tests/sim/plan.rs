//! The parameters of a run, derived from its seed: the number of members, the quality of the network, which faults
//! occur and how often.
//!
//! Every seed excludes some kinds of faults, so that bugs that only appear without them can be found too.

use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::network::Micros;
use crate::random::{pick_one, weighted_index};

/// The duration of a tick if the clock runs correctly.
pub(crate) const TICK: Micros = 10_000;
/// Minimum number of ticks without a leader before an election.
pub(crate) const ELECTION_TICKS: u64 = 10;

/// The quality of the network. Probabilities are per thousand.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkQuality {
    /// Lost messages.
    pub(crate) lost: u32,
    /// Duplicated messages.
    pub(crate) duplicated: u32,
    /// Unusually slow messages.
    pub(crate) late: u32,
    /// Maximum delay.
    pub(crate) delay_max: Micros,
    /// Maximum delay of slow messages.
    pub(crate) late_max: Micros,
}

impl NetworkQuality {
    /// A fast local network.
    pub(crate) const PERFECT: Self =
        Self { lost: 0, duplicated: 0, late: 0, delay_max: TICK / 10, late_max: TICK / 10 };

    /// Chooses random parameters.
    pub(crate) fn random(rng: &mut StdRng) -> Self {
        let often =
            |rng: &mut StdRng, max: u32| if rng.random_bool(0.5) { rng.random_range(0..max) } else { 0 };
        let delay_max = pick_one(rng, &[TICK / 10, TICK / 2, TICK, 3 * TICK]);
        Self {
            lost: often(rng, 150),
            duplicated: often(rng, 200),
            late: often(rng, 100),
            delay_max,
            late_max: delay_max + rng.random_range(TICK..=40 * TICK),
        }
    }
}

/// The kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The quality of the network changes.
    Network,
    /// Messages from some members no longer reach some others.
    Partition,
    /// One direction between two members is disconnected.
    OneWay,
    /// All links are restored.
    Heal,
    /// A member loses power.
    PowerLoss,
    /// A member loses power during one of its next disk writes.
    PowerLossSoon,
    /// A member's process is killed.
    Kill,
    /// All members lose power.
    Blackout,
    /// A member is paused for a while.
    Pause,
    /// A member's clock changes its speed.
    ClockRate,
    /// A member's clock jumps.
    ClockJump,
    /// A member's disk becomes slow, or fast again.
    SlowDisk,
    /// A member's disk is full for a while.
    FullDisk,
    /// A sync fails.
    FailedSync,
    /// A member applies entries with a delay, or without it again.
    SlowApply,
    /// The leader transfers leadership.
    Transfer,
    /// The membership changes.
    Membership,
    /// The history of the keyspace is compacted.
    Compaction,
    /// A member's database is flushed, and its WAL is released.
    Flush,
}

/// The faults with their relative frequency.
const FAULTS: [(Fault, u64); 19] = [
    (Fault::Network, 10),
    (Fault::Partition, 12),
    (Fault::OneWay, 8),
    (Fault::Heal, 16),
    (Fault::PowerLoss, 10),
    (Fault::PowerLossSoon, 10),
    (Fault::Kill, 6),
    (Fault::Blackout, 3),
    (Fault::Pause, 8),
    (Fault::ClockRate, 4),
    (Fault::ClockJump, 5),
    (Fault::SlowDisk, 6),
    (Fault::FullDisk, 3),
    (Fault::FailedSync, 3),
    (Fault::SlowApply, 4),
    (Fault::Transfer, 6),
    (Fault::Membership, 10),
    (Fault::Compaction, 6),
    (Fault::Flush, 12),
];

/// The parameters of a run.
#[derive(Clone, Debug)]
pub(crate) struct RunPlan {
    /// Number of initial members.
    pub(crate) initial_nodes: usize,
    /// Maximum number of members, including those that may join.
    pub(crate) nodes_max: usize,
    /// Number of clients.
    pub(crate) clients: usize,
    /// Number of keys that they share.
    pub(crate) keys: u64,
    /// Duration of the phase with faults.
    pub(crate) fault_time: Micros,
    /// Maximum time between two faults.
    pub(crate) fault_gap: Micros,
    /// Maximum pause between two requests of a client.
    pub(crate) think_time: Micros,
    /// Maximum time between two flushes of a member's database.
    pub(crate) flush_gap: Micros,
    /// The frequencies of the faults; zero for excluded ones.
    weights: Vec<u64>,
}

impl RunPlan {
    /// Chooses random parameters.
    pub(crate) fn random(rng: &mut StdRng) -> Self {
        let initial_nodes = pick_one(rng, &[3, 3, 3, 4, 5]);
        let weights = FAULTS
            .iter()
            .map(|(_, weight)| if rng.random_bool(0.3) { 0 } else { weight * rng.random_range(1..=3) })
            .collect();
        Self {
            initial_nodes,
            nodes_max: initial_nodes + 3,
            clients: rng.random_range(2..=5),
            keys: rng.random_range(2..=8),
            fault_time: rng.random_range(250..=600) * TICK,
            fault_gap: rng.random_range(8..=60) * TICK,
            think_time: rng.random_range(1..=8) * TICK,
            flush_gap: rng.random_range(20..=150) * TICK,
            weights,
        }
    }

    /// Chooses the next fault.
    pub(crate) fn random_fault(&self, rng: &mut StdRng) -> Fault {
        FAULTS[weighted_index(rng, &self.weights)].0
    }
}
