//! Measures on a learner, and on all members during a switchover, how long ago it last had everything that the cluster had committed.
//!
//! Its own commit index cannot tell, because the leader reports none beyond the learner's log. A read index can.

use crate::node::Node;
use crate::state::status::LAG_SAMPLE_INTERVAL;

/// Runs until it is dropped.
pub(crate) async fn measure(node: &Node) {
    loop {
        let asked_at = node.shared.uptime();
        if !is_measured(node) {
            node.shared.set_current_at(None);
        } else if matches!(node.read_index().await, Ok(Some(_))) {
            node.shared.set_current_at(Some(asked_at));
        }
        tokio::time::sleep(LAG_SAMPLE_INTERVAL).await;
    }
}

/// Whether writes can be committed without this member's site.
fn is_measured(node: &Node) -> bool {
    let members = &node.state.load().members;
    let sites = members.sites();
    members.is_learner(node.peers.identity.member)
        || members.voters().into_iter().any(|voter| sites.is_standby(voter))
}
