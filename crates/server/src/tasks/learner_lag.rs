//! Measures on a learner how long ago it last had everything that the cluster had committed.
//!
//! Its own commit index cannot tell, because the leader reports none beyond the learner's log. A read index can.

use crate::node::Node;
use crate::state::status::LAG_SAMPLE_INTERVAL;

/// Runs until it is dropped.
pub(crate) async fn measure(node: &Node) {
    loop {
        let asked_at = node.shared.uptime();
        let is_learner = node.state.load().members.is_learner(node.peers.identity.member);
        if !is_learner || matches!(node.read_index().await, Ok(Some(_))) {
            node.shared.set_current_at(asked_at);
        }
        tokio::time::sleep(LAG_SAMPLE_INTERVAL).await;
    }
}
