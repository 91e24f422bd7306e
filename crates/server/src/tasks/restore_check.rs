//! Stops a starting member that was not restored from the same data as most of its cluster.
//!
//! Members with different [`apply::restored_data_hash`]es refuse each other's streams, so such a member would wait forever.

use std::time::Duration;

use types::MemberId;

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
        let voters = node.state.load().members.voters();
        let mut different = Vec::new();
        for peer in voters.iter().copied().filter(|voter| *voter != me) {
            let version =
                tokio::time::timeout(PEER_TIMEOUT, query_peer_version(node, peer)).await.ok().flatten();
            if version.and_then(|version| version["restoreHash"].as_u64()).is_some_and(|hash| hash != own) {
                different.extend(node.state.load().members.get(peer).map(|member| member.name));
            }
        }
        if !different.is_empty() && different.len() * 2 >= voters.len() {
            node.shared.stop_with_failure(format!(
                "this member was not restored from the same data as {}: restore the same snapshot, with the same \
                 flags, on all members",
                different.join(", ")
            ));
            return std::future::pending().await;
        }
    }
}
