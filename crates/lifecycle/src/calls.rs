//! How often a running member calls a missing peer, and so how long an empty member that lists only itself waits for a call.
//!
//! Such a member cannot ask whether its cluster has grown. Only a call keeps it from serving an empty store beside that cluster.
//!
//! INVARIANT: the wait is longer than the longest gap between two calls of a member that reaches it.

use std::time::Duration;

use membership::is_loopback;
use types::{ClusterId, MemberUrl};

use crate::PEER_TIMEOUT;
use crate::poller::CLOSED_PORT_INTERVAL;

/// The pause of a running member between two requests to one peer.
pub const CALL_INTERVAL: Duration = Duration::from_millis(500);
/// The wait if all callers are on this machine. They call a closed port after the short pause, and any other after the long one.
pub const LOCAL_CALL_WAIT: Duration = CALL_INTERVAL.saturating_add(CLOSED_PORT_INTERVAL);
/// TCP repeats an unanswered SYN after this time (RFC 6298). Before Linux 6.5, the next one would come after [`PEER_TIMEOUT`].
const SYN_RETRANSMISSION: Duration = Duration::from_secs(1);
/// The longest time without a SYN to a silent machine: the rest of an attempt, and the pause. A member
/// also sends one in each [`net::SYN_INTERVAL`], so that several may be lost.
const SYN_GAP_MAX: Duration = PEER_TIMEOUT.saturating_sub(SYN_RETRANSMISSION).saturating_add(CALL_INTERVAL);

// A filter can drop packets on loopback too.
const _: () = assert!(2 * net::SYN_INTERVAL.as_millis() < LOCAL_CALL_WAIT.as_millis());

/// How long an empty member with these peer URLs waits for a call, if it lists only itself.
pub fn sole_member_wait(peer_urls: &[MemberUrl], election: Duration) -> Duration {
    if peer_urls.iter().all(is_loopback) {
        return LOCAL_CALL_WAIT;
    }
    // For the lookup of its name, and the round trips of TCP, TLS and the request. An election timeout is ten round trips or more.
    SYN_GAP_MAX + (election / 2).clamp(CALL_INTERVAL, PEER_TIMEOUT)
}

/// The path and the query with which a running member of `cluster` asks for a status.
pub(crate) fn status_path_from_member_of(cluster: ClusterId) -> String {
    format!("{}?cluster={cluster}", transport::STATUS_PATH)
}

/// The cluster whose member has requested this path, if it is a call.
pub fn calling_cluster(path: &str) -> Option<ClusterId> {
    let id = path.strip_prefix(transport::STATUS_PATH)?.strip_prefix("?cluster=")?;
    u64::from_str_radix(id, 16).ok().map(ClusterId)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_is_long_only_if_other_hosts_can_call() {
        for (urls, election, expect) in [
            ("http://localhost:2380", 1000, 600),
            ("http://127.0.0.1:2380,unix://m1:2380", 5000, 600),
            ("http://localhost:2380,http://10.0.0.1:2380", 1000, 3000),
            ("https://node1:2380", 100, 3000),
            ("https://node1:2380", 50_000, 5500),
        ] {
            let parsed = types::parse_urls(urls.split(',')).expect("URLs");
            assert_eq!(
                sole_member_wait(&parsed, Duration::from_millis(election)).as_millis(),
                expect,
                "{urls}"
            );
        }
    }

    #[test]
    fn call_names_its_cluster() {
        let cluster = ClusterId(0x0abc_0000_0000_00ff);
        assert_eq!(calling_cluster(&status_path_from_member_of(cluster)), Some(cluster));
        assert_eq!(calling_cluster(transport::STATUS_PATH), None);
    }
}
