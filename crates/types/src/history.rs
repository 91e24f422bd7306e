//! The identity of a cluster's history: the sequence of entries since it was founded, restored or forced.
//!
//! Cluster and member ids are derived from URLs and token, so a cluster that starts again empty has the old ones. The id
//! of a history is random, and tells their backups apart.

use std::fmt;

use crate::Index;

/// From this level on, the history has an id. One entry raises the cluster to it and gives the id.
pub const HISTORY_LEVEL: u32 = 3;

/// The key of the database row with the [`ClusterHistory`]. A restored cluster does not inherit it.
pub const HISTORY_ROW: &[u8] = b"apply/history";

/// The random id of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HistoryId(pub u64);

/// The id of a history, and where it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterHistory {
    /// The id.
    pub id: HistoryId,
    /// The last entry before the id was in force. Zero for a provisional id.
    pub since: Index,
    /// The history that `--force-new-cluster` has continued.
    pub parent: Option<HistoryId>,
}

impl ClusterHistory {
    /// A history whose id all members share, after the entry `since`.
    pub fn new(id: HistoryId, since: Index, parent: Option<HistoryId>) -> Self {
        Self { id, since, parent }
    }

    /// What a single data directory uses until its cluster has an id.
    pub fn provisional(id: HistoryId) -> Self {
        Self::new(id, Index(0), None)
    }

    /// Whether the id is that of a single data directory.
    pub fn is_provisional(&self) -> bool {
        self.since == Index(0)
    }

    /// The value of its row, in the database and in snapshots.
    pub fn encode(&self) -> Vec<u8> {
        [self.id.0, self.since.0, self.parent.map_or(0, |parent| parent.0)].map(u64::to_be_bytes).concat()
    }

    /// Reads the value of its row.
    pub fn decode(row: &[u8]) -> Option<Self> {
        let (&[id, since, parent], []) = row.as_chunks::<8>() else { return None };
        let [id, since, parent] = [id, since, parent].map(u64::from_be_bytes);
        Some(Self::new(HistoryId(id), Index(since), (parent != 0).then_some(HistoryId(parent))))
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
