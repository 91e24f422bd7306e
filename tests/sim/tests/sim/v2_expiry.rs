//! Each member runs the real expirer of v2 nodes. Its entries are so small that the few nodes of a run need several.

use std::time::Duration;

use command::Command;
use raft_node::{Proposal, ProposalKind};
use stdx::ProposalStatus;
use types::Author;
use types::v2::Timestamp;
use v2store::V2Expirer;

use crate::planted_bugs::PlantedBug;
use crate::world::World;

/// What the real program's periodic tasks keep for the expirer.
pub(crate) struct V2ExpiryState {
    nodes_max: usize,
    expirer: V2Expirer,
    /// The ticket and the status of the last entry in each of the expirer's places.
    entries: [(u64, ProposalStatus); V2Expirer::ENTRIES_MAX],
}

impl V2ExpiryState {
    pub(crate) fn new(seed: u64) -> Self {
        let nodes_max = 1 + seed as usize % 3;
        Self { nodes_max, expirer: V2Expirer::new(nodes_max), entries: Default::default() }
    }

    pub(crate) fn record_outcome(&mut self, ticket: u64, status: ProposalStatus) {
        if let Some(entry) = self.entries.iter_mut().find(|entry| entry.0 == ticket) {
            entry.1 = status;
        }
    }
}

impl World {
    /// If the member leads, steps its expirer, and proposes the writes.
    pub(crate) fn expire_v2_nodes(&mut self, node: usize) {
        let member = &mut self.members[node];
        let Some(process) = &mut member.process else { return };
        let (state, raft_state) = (&mut process.v2_expiry, process.replica.raft_state());
        let skips_check = self.planted == Some(PlantedBug::ExpireWithoutLead);
        if !raft_state.confirmed && !skips_check {
            state.expirer = V2Expirer::new(state.nodes_max);
            return;
        }
        let clock = member.clock.wall_time(self.now);
        let ahead_ns = if self.planted == Some(PlantedBug::ExpireByWrongClock) { 5_000_000_000 } else { 0 };
        // The last digits make the time unique.
        let wall = Timestamp(clock.0 + ahead_ns - 1000 + (self.stats.events % 1000) as i64);
        let now = Duration::from_micros(member.clock.monotonic_time(self.now));
        let statuses = state.entries.map(|(_, status)| status);
        let (writes, _) = state.expirer.step(now, wall, process.machine.v2(), statuses);
        self.stats.split_expiries += u64::from(writes.iter().flatten().count() > 1);
        for (write, entry) in writes.into_iter().zip(&mut state.entries) {
            let Some(write) = write else { continue };
            self.trace.log(self.now, || format!("{node}    proposes {write:?}"));
            self.checks.expiry.record_proposal(node, &raft_state, wall, clock);
            let kind = if skips_check { ProposalKind::Normal } else { ProposalKind::Chore(raft_state.term) };
            let (ticket, data) =
                (self.leasing.new_ticket(), Command::V2 { write, now: wall }.encode(&Author::Nobody));
            *entry = (ticket, ProposalStatus::Pending);
            process.replica.propose(&mut vec![Proposal { data, ticket, kind }]);
        }
    }
}
