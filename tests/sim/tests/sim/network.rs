//! The network: messages between members can be delayed, duplicated, reordered or lost.
//!
//! Only raft messages are duplicated. Forwarded requests are not, because a stream never delivers data twice.

use bytes::Bytes;
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::plan::NetworkQuality;

/// Real time in microseconds since the start of the run.
pub(crate) type Micros = u64;

/// A message in transit.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    /// The sender's index.
    pub(crate) from: usize,
    /// The receiver's index.
    pub(crate) to: usize,
    /// The process numbers of both members. The connection ends with either process.
    pub(crate) processes: (u64, u64),
    /// Whether it is a raft message: it can arrive twice, and after a restart.
    pub(crate) raft: bool,
    /// The message.
    pub(crate) bytes: Bytes,
}

/// The state of all connections.
pub(crate) struct Network {
    members: usize,
    // By sender and receiver.
    cut: Vec<bool>,
    rng: StdRng,
    /// The current quality of the network.
    pub(crate) quality: NetworkQuality,
}

impl Network {
    /// All members are connected.
    pub(crate) fn new(members: usize, rng: StdRng) -> Self {
        let cut = vec![false; members * members];
        Self { members, cut, rng, quality: NetworkQuality::PERFECT }
    }

    /// Whether messages from `from` reach `to`.
    pub(crate) fn is_connected(&self, from: usize, to: usize) -> bool {
        !self.cut[from * self.members + to]
    }

    /// Connects or disconnects one direction.
    pub(crate) fn set_link(&mut self, from: usize, to: usize, heard: bool) {
        self.cut[from * self.members + to] = !heard;
    }

    /// Connects all members.
    pub(crate) fn heal(&mut self) {
        self.cut.fill(false);
    }

    /// Returns the delays after which a message arrives: none if it is lost, two if it is duplicated.
    pub(crate) fn delivery_delays(&mut self, packet: &Packet) -> Vec<Micros> {
        if !self.is_connected(packet.from, packet.to) || self.rng.random_ratio(self.quality.lost, 1000) {
            return Vec::new();
        }
        let mut delays = vec![self.random_delay()];
        if packet.raft && self.rng.random_ratio(self.quality.duplicated, 1000) {
            delays.push(self.random_delay());
        }
        delays
    }

    /// Returns a random delay.
    pub(crate) fn random_delay(&mut self) -> Micros {
        let quality = self.quality;
        if self.rng.random_ratio(quality.late, 1000) {
            return self.rng.random_range(quality.delay_max..=quality.late_max);
        }
        self.rng.random_range(100..=quality.delay_max)
    }
}
