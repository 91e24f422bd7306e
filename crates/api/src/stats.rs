//! The statistics of a member for `/v2/stats`, and its Raft state for `/debug/vars`.

use std::time::Duration;

use types::v2::Timestamp;
use types::{Index, MemberId, Term};

/// The Raft role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftRole {
    /// A follower.
    Follower,
    /// A candidate, which requests votes.
    Candidate,
    /// The leader.
    Leader,
}

/// The statistics of a member since its start.
#[derive(Clone, Debug, PartialEq)]
pub struct Stats {
    /// This member's name.
    pub name: String,
    /// This member's id.
    pub id: MemberId,
    /// Its Raft role.
    pub stand: RaftRole,
    /// When it started.
    pub started: Timestamp,
    /// The current time of its clock.
    pub now: Timestamp,
    /// The leader, as far as this member knows; zero if there is none.
    pub leader: MemberId,
    /// How long that member has been the leader, as far as this member knows.
    pub leader_uptime: Duration,
    /// Received messages with log entries.
    pub appends_received: u64,
    /// Sent messages with log entries.
    pub appends_sent: u64,
    /// The other members, sorted by id.
    pub peers: Vec<PeerStats>,
    /// Operations on the v2 keyspace.
    pub keyspace: KeyspaceStats,
}

/// The rates of messages with log entries in one direction; zeros if there was none in the last second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct AppendRates {
    /// Messages per second.
    pub messages: f64,
    /// Bytes per second.
    pub bytes: f64,
}

/// How another member responds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PeerStats {
    /// The other member's id.
    pub id: MemberId,
    /// Response times.
    pub latency: Latency,
    /// The number of broken streams to it.
    pub failures: u64,
}

/// Response times in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Latency {
    /// The number of responses.
    pub count: u64,
    /// The last one.
    pub current_ms: f64,
    /// The mean.
    pub average_ms: f64,
    /// The standard deviation.
    pub deviation_ms: f64,
    /// The shortest.
    pub minimum_ms: f64,
    /// The longest.
    pub maximum_ms: f64,
}

impl Latency {
    /// Adds a response time.
    pub fn add(&mut self, ms: f64) {
        let before = self.count as f64;
        let squares = before * (self.deviation_ms.powi(2) + self.average_ms.powi(2)) + ms.powi(2);
        self.minimum_ms = if self.count == 0 { ms } else { self.minimum_ms.min(ms) };
        self.maximum_ms = self.maximum_ms.max(ms);
        self.average_ms = (self.average_ms * before + ms) / (before + 1.0);
        self.deviation_ms = (squares / (before + 1.0) - self.average_ms.powi(2)).max(0.0).sqrt();
        self.current_ms = ms;
        self.count += 1;
    }
}

/// Completed and rejected operations on the v2 keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceStats {
    /// Reads at this member.
    pub gets: OpCounts,
    /// Writes that create or replace a node.
    pub sets: OpCounts,
    /// Deletions.
    pub deletes: OpCounts,
    /// Writes to existing nodes.
    pub updates: OpCounts,
    /// Writes that create a node.
    pub creates: OpCounts,
    /// Conditional writes.
    pub compare_and_swaps: OpCounts,
    /// Conditional deletions.
    pub compare_and_deletes: OpCounts,
    /// Expired nodes.
    pub expired: u64,
    /// Active watches.
    pub watchers: u64,
}

/// Operations of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpCounts {
    /// Completed.
    pub done: u64,
    /// Rejected.
    pub refused: u64,
}

/// The Raft state of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStats {
    /// This member's id.
    pub id: MemberId,
    /// Its current term.
    pub term: Term,
    /// The member that it voted for in this term; zero if there is none.
    pub vote: MemberId,
    /// The last index known to be committed.
    pub commit: Index,
    /// The leader, as far as this member knows; zero if there is none.
    pub leader: MemberId,
    /// Its role.
    pub stand: RaftRole,
    /// The last index applied.
    pub applied: Index,
    /// The replication progress of all members, sorted by id. Empty unless this member is the leader.
    pub progress: Vec<Progress>,
    /// The target of a leadership transfer in progress; zero if there is none.
    pub transferee: MemberId,
}

/// The replication progress of a member, as its leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The member's id.
    pub id: MemberId,
    /// The last index known to be on its disk.
    pub matched: Index,
    /// The next index to send.
    pub next: Index,
    /// How entries are sent to it.
    pub feed: ProgressState,
}

/// How entries are sent to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressState {
    /// One message at a time, until the end of its log is known.
    Probe,
    /// Continuously.
    Replicate,
    /// Not at all: it must fetch a snapshot first.
    Snapshot,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_tracks_mean_deviation_and_extremes() {
        let mut latency = Latency::default();
        for ms in [2.0, 4.0, 4.0, 4.0, 5.0, 5.0, 7.0, 9.0] {
            latency.add(ms);
        }
        let expect = Latency {
            count: 8,
            current_ms: 9.0,
            average_ms: 5.0,
            deviation_ms: 2.0,
            minimum_ms: 2.0,
            maximum_ms: 9.0,
        };
        assert_eq!(latency, expect);
    }
}

/// The longest durations of the work that can delay requests, within some time span.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StageLatencies {
    /// Syncing the WAL to disk.
    pub log_sync: Duration,
    /// The 99th percentile of the latest WAL syncs.
    pub log_sync_p99: Duration,
    /// Applying a batch of entries.
    pub apply: Duration,
}

/// A member's version and progress. A member of version 0.1 reports neither.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberVersionReport {
    /// The member.
    pub id: MemberId,
    /// Its version of Kvorum.
    pub version: Option<String>,
    /// The last entry that it has applied.
    pub applied: Option<Index>,
}

impl MemberVersionReport {
    /// See the fields.
    pub fn new(id: MemberId, version: Option<String>, applied: Option<Index>) -> Self {
        Self { id, version, applied }
    }
}
