//! The parameters of a run, derived from its seed: the number of members, the quality of the network, which faults
//! occur and how often.
//!
//! Every seed excludes some kinds of faults, so that bugs that only appear without them can be found too.

use crate::chance::Chance;
use crate::network::Micros;

/// The duration of a tick if the clock runs correctly.
pub(crate) const TICK: Micros = 10_000;
/// Minimum number of ticks without a leader before an election.
pub(crate) const ELECTION_TICKS: u64 = 10;

/// The quality of the network. Probabilities are per thousand.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkQuality {
    /// Lost messages.
    pub(crate) lost: u64,
    /// Duplicated messages.
    pub(crate) duplicated: u64,
    /// Unusually slow messages.
    pub(crate) late: u64,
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
    pub(crate) fn random(chance: &mut Chance) -> Self {
        let often = |chance: &mut Chance, max: u64| if chance.happens(500) { chance.below(max) } else { 0 };
        let delay_max = *chance.pick(&[TICK / 10, TICK / 2, TICK, 3 * TICK]);
        Self {
            lost: often(chance, 150),
            duplicated: often(chance, 200),
            late: often(chance, 100),
            delay_max,
            late_max: delay_max + chance.between(TICK, 40 * TICK),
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
    /// A member's database is flushed, and its log is released.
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
    /// Number of founding members.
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
    pub(crate) fn random(chance: &mut Chance) -> Self {
        let initial_nodes = *chance.pick(&[3, 3, 3, 4, 5]);
        let weights = FAULTS
            .iter()
            .map(|(_, weight)| if chance.happens(300) { 0 } else { weight * chance.between(1, 3) })
            .collect();
        Self {
            initial_nodes,
            nodes_max: initial_nodes + 3,
            clients: chance.between(2, 5) as usize,
            keys: chance.between(2, 8),
            fault_time: chance.between(250, 600) * TICK,
            fault_gap: chance.between(8, 60) * TICK,
            think_time: chance.between(1, 8) * TICK,
            flush_gap: chance.between(20, 150) * TICK,
            weights,
        }
    }

    /// Chooses the next fault.
    pub(crate) fn random_fault(&self, chance: &mut Chance) -> Fault {
        FAULTS[chance.weighted(&self.weights)].0
    }
}
