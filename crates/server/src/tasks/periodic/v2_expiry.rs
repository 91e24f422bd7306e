//! Decides when the leader removes expired v2 nodes, and how many with each entry.

use std::time::Duration;

use stdx::{ProposalStatus, ProposalTracker};

/// The interval while nodes are being removed.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(2);
/// v2 nodes that are removed by one log entry. Other requests get their turn between two entries.
const EXPIRED_NODES_MAX: usize = 4096;
/// With long paths they are fewer, so that these have at most this many bytes.
const EXPIRED_PATHS_BYTES_MAX: usize = 1 << 20;
/// Such entries in flight: while one is applied, the next is on its way to the other members and their disks.
pub(super) const EXPIRY_ENTRIES_MAX: usize = 3;
/// Counting more expired nodes than this would change no decision.
pub(super) const COUNTED_NODES_MAX: usize = EXPIRED_NODES_MAX * EXPIRY_ENTRIES_MAX;

/// The nodes with a TTL.
#[derive(Clone, Copy)]
pub(super) struct ExpiringNodes {
    /// The entries in flight remove the first of these.
    pub(super) expired: usize,
    pub(super) longest_path_bytes: usize,
    pub(super) next_expiry_in: Option<Duration>,
}

#[derive(Default)]
pub(super) struct V2Expirer {
    proposals: [ProposalTracker; EXPIRY_ENTRIES_MAX],
}

impl V2Expirer {
    /// Returns the number of nodes for each entry that is to be proposed, in the order of `statuses`, and the deadline.
    pub(super) fn step(
        &mut self,
        now: Duration,
        nodes: ExpiringNodes,
        statuses: [ProposalStatus; EXPIRY_ENTRIES_MAX],
    ) -> ([Option<usize>; EXPIRY_ENTRIES_MAX], Duration) {
        for (proposal, status) in self.proposals.iter_mut().zip(statuses) {
            proposal.finish(now, status);
        }
        let mut in_flight = self.proposals.iter().filter(|proposal| !proposal.is_idle()).count();
        let nodes_max =
            (EXPIRED_PATHS_BYTES_MAX / nodes.longest_path_bytes.max(1)).clamp(1, EXPIRED_NODES_MAX);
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
