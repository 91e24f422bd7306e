//! Decides when the leader removes expired v2 nodes, and how many with each entry.

use std::time::Duration;

use stdx::{ProposalStatus, ProposalTracker};
use types::v2::{Timestamp, Write};

use crate::V2Store;

/// The interval while nodes are being removed.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(2);
/// v2 nodes that are removed by one log entry. Other requests get their turn between two entries.
const EXPIRED_NODES_MAX: usize = 4096;
/// With long paths they are fewer, so that these have at most this many bytes.
const EXPIRED_PATHS_BYTES_MAX: usize = 1 << 20;

/// The nodes with a TTL.
#[derive(Clone, Copy)]
struct ExpiringNodes {
    /// The entries in flight remove the first of these.
    expired: usize,
    longest_path_bytes: usize,
    next_expiry_in: Option<Duration>,
}

/// The leader's job of expiring v2 nodes. Each leadership needs a new one.
pub struct V2Expirer {
    nodes_max: usize,
    proposals: [ProposalTracker; Self::ENTRIES_MAX],
}

impl Default for V2Expirer {
    fn default() -> Self {
        Self::new(EXPIRED_NODES_MAX)
    }
}

impl V2Expirer {
    /// The entries in flight: while one is applied, the next is on its way to the other members and their disks.
    pub const ENTRIES_MAX: usize = 3;

    /// An expirer whose entries remove at most `nodes_max` nodes each. It can lower the default, but not raise it.
    pub fn new(nodes_max: usize) -> Self {
        Self { nodes_max: nodes_max.clamp(1, EXPIRED_NODES_MAX), proposals: Default::default() }
    }

    /// Returns the writes to propose, in the order of `statuses`, and the deadline for the next step. `now` is monotonic.
    pub fn step(
        &mut self,
        now: Duration,
        wall: Timestamp,
        keyspace: &V2Store,
        statuses: [ProposalStatus; Self::ENTRIES_MAX],
    ) -> ([Option<Write>; Self::ENTRIES_MAX], Duration) {
        // Counting more nodes would change no decision.
        let expired = keyspace.count_expired(wall, self.nodes_max * Self::ENTRIES_MAX);
        let time_until =
            |at: Timestamp| Duration::from_nanos(at.0.saturating_sub(wall.0).try_into().unwrap_or(0));
        let nodes = ExpiringNodes {
            expired,
            longest_path_bytes: keyspace.longest_expired_path(wall, expired),
            next_expiry_in: keyspace.next_expiry().map(time_until),
        };
        let (entries, deadline) = self.plan_entries(now, nodes, statuses);
        let to_write = |nodes_max: usize| Write::Expire { now: wall, nodes_max: nodes_max as u64 };
        (entries.map(|entry| entry.map(to_write)), deadline)
    }

    /// Returns the number of nodes for each entry, and the deadline.
    fn plan_entries(
        &mut self,
        now: Duration,
        nodes: ExpiringNodes,
        statuses: [ProposalStatus; Self::ENTRIES_MAX],
    ) -> ([Option<usize>; Self::ENTRIES_MAX], Duration) {
        for (proposal, status) in self.proposals.iter_mut().zip(statuses) {
            proposal.finish(now, status);
        }
        let mut in_flight = self.proposals.iter().filter(|proposal| !proposal.is_idle()).count();
        let nodes_max = (EXPIRED_PATHS_BYTES_MAX / nodes.longest_path_bytes.max(1)).clamp(1, self.nodes_max);
        let entries = self.proposals.each_mut().map(|proposal| {
            (proposal.is_idle() && in_flight * nodes_max < nodes.expired).then(|| {
                in_flight += 1;
                proposal.start(now, ());
                nodes_max
            })
        });
        let pause =
            if in_flight > 0 { Duration::ZERO } else { nodes.next_expiry_in.unwrap_or(Duration::MAX) };
        (entries, now.saturating_add(pause.max(EXPIRY_INTERVAL)))
    }
}

#[cfg(test)]
mod tests {
    use stdx::ProposalStatus::{Applied, Pending};

    use super::*;

    #[test]
    fn v2_expiry_proposes_only_what_the_entries_in_flight_leave() {
        let mut job = V2Expirer::default();
        let at = Duration::from_secs;
        let nodes =
            |expired| ExpiringNodes { expired, longest_path_bytes: 1024, next_expiry_in: Some(at(5)) };
        assert_eq!(job.plan_entries(at(0), nodes(1025), [Pending; 3]).0, [Some(1024), Some(1024), None]);
        assert_eq!(job.plan_entries(at(0), nodes(1), [Applied, Pending, Pending]).0, [None; 3]);
        assert_eq!(job.plan_entries(at(0), nodes(9000), [Pending; 3]).0, [Some(1024), None, Some(1024)]);
        assert_eq!(job.plan_entries(at(1), nodes(0), [Applied; 3]), ([None; 3], at(6)));
    }
}
