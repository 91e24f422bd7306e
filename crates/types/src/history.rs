//! The identity of a cluster's history: the sequence of entries since it was founded, restored or forced.
//!
//! Cluster and member ids are derived from URLs and token, so a cluster that starts again empty has the old ones. The id
//! of a history is random, and tells their backups apart.

use std::collections::BTreeSet;
use std::fmt;

use crate::{Index, MemberId, MemberRecord, SiteName};

/// The entry that gives the history its id also raises the cluster to this level.
pub const HISTORY_LEVEL: u32 = 3;

/// The key of the database row with the [`ClusterHistory`]. A restored cluster does not inherit it.
pub const HISTORY_ROW: &[u8] = b"apply/history";

/// The random id of a history.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct HistoryId(pub u64);

/// The id of a history, and where it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterHistory {
    /// The id.
    pub id: HistoryId,
    /// The last entry before the id was in force. Zero for a provisional id.
    pub since: Index,
    /// The history that `--force-new-cluster` or a recovery has continued.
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

/// What a cluster remembers of its last recovery from a lost quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryRecord {
    /// The history that the recovery has begun.
    pub history: HistoryId,
    /// The histories that it has replaced, oldest first.
    pub ancestors: Vec<HistoryId>,
    /// The members that recoveries have removed, and at whose peer URLs no member was added since.
    pub former_members: Vec<MemberRecord>,
    /// The sites that the members had before this recovery.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_sites: BTreeSet<SiteName>,
    /// The members that were found to have no entry that the recovered member lacked.
    pub survivors: Vec<MemberId>,
    /// Leases that were granted up to this entry cannot be renewed.
    pub lease_cutoff: Option<Index>,
    /// The peer URLs of the members that were no survivors.
    #[serde(default)]
    pub lost_urls: Vec<String>,
    /// The higher of the v3 revision and the v2 index, and the term, with which the history has begun.
    pub start: Option<(u64, crate::Term)>,
}

/// What a member tells its peers about its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum HistoryState {
    /// It has this id since this entry.
    Named(HistoryId, Index),
    /// It has applied this entry, and has no id yet.
    Unnamed(Index),
}

impl HistoryState {
    /// Whether the two cannot come from one log.
    pub fn conflicts_with(self, other: Self) -> bool {
        match (self, other) {
            (Self::Named(one, _), Self::Named(other, _)) => one != other,
            (Self::Named(_, since), Self::Unnamed(applied))
            | (Self::Unnamed(applied), Self::Named(_, since)) => applied >= since,
            (Self::Unnamed(_), Self::Unnamed(_)) => false,
        }
    }

    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (id, index) = text.split_once('@')?;
        let index = Index(index.parse().ok()?);
        Some(match id {
            "none" => Self::Unnamed(index),
            id => Self::Named(HistoryId(u64::from_str_radix(id, 16).ok()?), index),
        })
    }
}

impl fmt::Display for HistoryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(id, since) => write!(f, "{id}@{}", since.0),
            Self::Unnamed(applied) => write!(f, "none@{}", applied.0),
        }
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_without_an_id_conflicts_once_it_should_have_one() {
        let named = HistoryState::Named(HistoryId(10), Index(5));
        for (text, conflicts) in
            [("000000000000000a@5", false), ("000000000000000b@5", true), ("none@4", false), ("none@5", true)]
        {
            let other = HistoryState::parse(text).expect("valid");
            assert_eq!(other.to_string(), text);
            assert_eq!([named.conflicts_with(other), other.conflicts_with(named)], [conflicts; 2], "{text}");
        }
    }
}
