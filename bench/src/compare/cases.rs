//! The measurements for single servers and clusters, in groups. Each group starts with an empty data directory.

use crate::workload::{LoadKind, WorkloadSpec};

/// Where the clients of a cluster connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientRouting {
    /// All to the leader, or to the single server.
    Leader,
    /// Distributed over all members, like etcd's client. A single client uses a follower.
    Spread,
}

/// A workload with a number of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LoadCase {
    /// The workload.
    pub(super) kind: LoadKind,
    /// Number of concurrent clients.
    pub(super) clients: usize,
    /// Number of keys. A range returns all of them.
    pub(super) keys: u64,
    /// Size of a value in bytes.
    pub(super) value_bytes: usize,
    /// Whether values compress to half.
    pub(super) compressible: bool,
    /// Where the clients connect; `None` for single servers.
    pub(super) routing: Option<ClientRouting>,
}

impl LoadCase {
    /// A measurement of a single server.
    pub(super) const fn new(kind: LoadKind, clients: usize) -> Self {
        Self { kind, clients, keys: 10_000, value_bytes: 256, compressible: false, routing: None }
    }

    /// A measurement of a cluster.
    pub(super) const fn for_cluster(kind: LoadKind, clients: usize, routing: ClientRouting) -> Self {
        Self { routing: Some(routing), ..Self::new(kind, clients) }
    }

    /// Its requests to `endpoints`.
    pub(super) fn workload(&self, seed: u64, endpoints: Vec<String>) -> WorkloadSpec {
        let Self { kind, clients, keys, value_bytes, compressible, .. } = *self;
        WorkloadSpec { kind, keys, key_bytes: 8, value_bytes, compressible, clients, seed, endpoints }
    }

    /// Its name in tables.
    pub(super) fn label(&self) -> String {
        let routing = match (self.routing, self.clients) {
            (None, _) => "",
            (Some(ClientRouting::Leader), _) => " at the leader",
            (Some(ClientRouting::Spread), 1) => " at a follower",
            (Some(ClientRouting::Spread), _) => " spread",
        };
        let plural = if self.clients == 1 { "" } else { "s" };
        format!("{}, {} client{plural}{routing}", self.kind.name(), self.clients)
    }
}

/// Measurements that share a data directory.
pub(super) struct LoadCaseGroup {
    /// The name on the command line.
    pub(super) name: &'static str,
    /// Reads of prepared keys come first.
    pub(super) cases: &'static [LoadCase],
}

/// The group that is a size run of a single server.
pub(super) const MILLION: &str = "million";

/// All other groups.
pub(super) const GROUPS: [LoadCaseGroup; 5] = [
    LoadCaseGroup {
        name: "put",
        cases: &[
            LoadCase::new(LoadKind::Put, 1),
            LoadCase::new(LoadKind::Put, 16),
            LoadCase::new(LoadKind::Put, 64),
            LoadCase::new(LoadKind::Put, 256),
            LoadCase::new(LoadKind::Put, 1000),
        ],
    },
    LoadCaseGroup {
        name: "read",
        cases: &[
            LoadCase::new(LoadKind::Get, 64),
            LoadCase::new(LoadKind::Get, 256),
            LoadCase::new(LoadKind::GetSerializable, 64),
            LoadCase::new(LoadKind::GetSerializable, 256),
            LoadCase::new(LoadKind::Range, 4),
        ],
    },
    LoadCaseGroup { name: "txn", cases: &[LoadCase::new(LoadKind::Cas, 64)] },
    LoadCaseGroup {
        name: "json",
        cases: &[LoadCase::new(LoadKind::JsonRange, 64), LoadCase::new(LoadKind::JsonPut, 64)],
    },
    // v2 keeps everything in memory, and etcd copies it into each snapshot. A thousand keys is a typical number.
    LoadCaseGroup {
        name: "v2",
        cases: &[
            LoadCase { keys: 1000, ..LoadCase::new(LoadKind::V2Get, 64) },
            LoadCase { keys: 1000, ..LoadCase::new(LoadKind::V2Put, 64) },
            LoadCase::new(LoadKind::V2Cas, 64),
            LoadCase::new(LoadKind::V2Post, 64),
        ],
    },
];

/// The group that is a size run of a cluster.
pub(super) const JOIN: &str = "join";

/// All other groups of clusters.
pub(super) const CLUSTER_GROUPS: [LoadCaseGroup; 2] = [
    LoadCaseGroup {
        name: "put",
        cases: &[
            LoadCase::for_cluster(LoadKind::Put, 1, ClientRouting::Leader),
            LoadCase::for_cluster(LoadKind::Put, 1, ClientRouting::Spread),
            LoadCase::for_cluster(LoadKind::Put, 64, ClientRouting::Leader),
            LoadCase::for_cluster(LoadKind::Put, 64, ClientRouting::Spread),
            LoadCase::for_cluster(LoadKind::Put, 1000, ClientRouting::Leader),
            LoadCase::for_cluster(LoadKind::Put, 1000, ClientRouting::Spread),
        ],
    },
    LoadCaseGroup {
        name: "read",
        cases: &[
            LoadCase::for_cluster(LoadKind::Get, 64, ClientRouting::Leader),
            LoadCase::for_cluster(LoadKind::Get, 64, ClientRouting::Spread),
        ],
    },
];

/// The order of `count` systems in round `turn`, so that each is first equally often.
pub(super) fn rotated_system_order(count: usize, turn: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |at| (at + turn) % count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_system_goes_first_equally_often() {
        let orders: Vec<Vec<usize>> = (0..3).map(|turn| rotated_system_order(3, turn).collect()).collect();
        assert_eq!(orders, [[0, 1, 2], [1, 2, 0], [2, 0, 1]]);
        assert_eq!(rotated_system_order(0, 5).count(), 0);
    }

    #[test]
    fn case_labels_are_unique() {
        let mut labels: Vec<String> =
            GROUPS.iter().chain(&CLUSTER_GROUPS).flat_map(|group| group.cases).map(LoadCase::label).collect();
        let count = labels.len();
        labels.sort();
        labels.dedup();
        assert_eq!(labels.len(), count);
    }
}
