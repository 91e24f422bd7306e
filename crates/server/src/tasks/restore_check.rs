//! Stops a starting member whose data has another origin than that of most of its cluster.
//!
//! Members with different [`apply::restored_data_hash`]es or histories refuse each other's streams, so such a member would
//! wait forever.

use std::time::Duration;

use types::{HistoryState, MemberId};

use crate::node::Node;
use crate::tasks::upgrade::query_peer_version;

/// How often the peers are asked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for asking one peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Never returns. Stops the member if the voters that may have its data are no majority.
pub(crate) async fn run(node: &Node, me: MemberId) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(own) = node.state.load().restored_data_hash() else { continue };
        let (history, voters) = (node.state.load().history(), node.state.load().members.voters());
        let (mut different, mut is_restore) = (Vec::new(), false);
        for peer in voters.iter().copied().filter(|voter| *voter != me) {
            let version = tokio::time::timeout(PEER_TIMEOUT, query_peer_version(node, peer)).await;
            let Ok(Some(version)) = version else { continue };
            let has_other_hash = version["restoreHash"].as_u64().is_some_and(|hash| hash != own);
            let theirs = version["history"].as_str().and_then(HistoryState::parse);
            is_restore |= has_other_hash;
            if has_other_hash || theirs.zip(history).is_some_and(|(theirs, own)| theirs.conflicts_with(own)) {
                different.extend(node.state.load().members.get(peer).map(|member| member.name));
            }
        }
        if !different.is_empty() && different.len() * 2 >= voters.len() {
            let names = different.join(", ");
            node.shared.stop_with_failure(if is_restore {
                format!(
                    "this member was not restored from the same data as {names}: restore the same snapshot, with the \
                     same flags, on all members"
                )
            } else {
                format!(
                    "this member has another history than {names}: the cluster was founded or restored again, with the \
                     same ids. To keep this member's data, stop and empty the others, and start this one once with \
                     --force-new-cluster. To keep theirs, replace this member"
                )
            });
            return std::future::pending().await;
        }
    }
}
