//! Finds the voter with the least memory, and logs when the data nears and reaches its capacity.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use types::MemberId;

use crate::node::Node;
use crate::tasks::upgrade::query_peer_versions;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The same in a cluster of one, whose capacity changes only with its limit.
const ALONE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A voter counts for this long after its connection has ended, so that the data does not outgrow it while it restarts.
const ABSENCE_MAX: Duration = Duration::from_secs(10);
/// The percentage of the capacity from which the member warns.
const WARNING_PERCENT: usize = 75;
/// The data can pass a threshold many times a second.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// A peer is asked on each new connection, and then at this interval, because its limit can change.
const QUERY_INTERVAL: Duration = Duration::from_secs(3);

/// What a peer has answered.
struct PeerCapacity {
    bytes: Option<usize>,
    connected_since: Instant,
    asked_at: Instant,
    seen_at: Instant,
}

/// Runs until it is dropped.
pub(crate) async fn run(node: &Node) {
    let (memory, mut peers, mut logged) = (&node.memory, BTreeMap::new(), [None::<Instant>; 2]);
    if !memory.refuse_growth {
        return std::future::pending().await;
    }
    loop {
        update_peers(node, &mut peers).await;
        let capacity = |voter| {
            if voter == node.peers.identity.member { memory.capacity() } else { peers.get(&voter)?.bytes }
        };
        let voters = node.state.load().members.voters();
        let smallest = voters.into_iter().filter_map(|voter| Some((capacity(voter)?, voter))).min();
        memory.set_smallest_voter(smallest);
        let (bytes, is_full) = (memory.resident_bytes(), memory.is_full());
        let logged = &mut logged[usize::from(is_full)];
        if let Some((capacity, voter)) = smallest
            && bytes >= capacity / 100 * WARNING_PERCENT
            && logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL)
        {
            *logged = Some(Instant::now());
            log_usage(is_full, bytes, capacity, voter);
        }
        let is_alone = node.transport.peers().is_empty();
        tokio::time::sleep(if is_alone { ALONE_POLL_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

async fn update_peers(node: &Node, known: &mut BTreeMap<MemberId, PeerCapacity>) {
    let (mut unknown, seen_at) = (BTreeMap::new(), Instant::now());
    for peer in node.transport.peers() {
        match (peer.connected_since, known.get_mut(&peer.id)) {
            (Some(since), Some(known)) if known.connected_since == since => {
                known.seen_at = seen_at;
                unknown.extend((seen_at - known.asked_at >= QUERY_INTERVAL).then_some((peer.id, since)));
            }
            (since, _) => unknown.extend(since.map(|since| (peer.id, since))),
        }
    }
    for (peer, version) in query_peer_versions(node, unknown.keys().copied()).await {
        // A member that is still starting has no such figures yet.
        if version.applied.is_some() {
            let bytes = version.memory_capacity;
            known.insert(
                peer,
                PeerCapacity { bytes, connected_since: unknown[&peer], asked_at: seen_at, seen_at },
            );
        }
    }
    known.retain(|_, peer| seen_at - peer.seen_at < ABSENCE_MAX);
}

fn log_usage(is_full: bool, bytes: usize, capacity: usize, voter: MemberId) {
    if is_full {
        tracing::error!(
            bytes, { "capacity-bytes" } = capacity, { "member-id" } = %voter,
            "keys and leases fill the memory of a voter: writes that add some are refused; delete keys, or raise its memory limit"
        );
    } else {
        tracing::warn!(
            bytes, { "capacity-bytes" } = capacity, { "member-id" } = %voter,
            "keys and leases will soon fill the memory of a voter; delete keys, or raise its memory limit"
        );
    }
}
