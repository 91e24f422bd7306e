//! Asks all members for their versions and their progress, for a client that can reach only this one.

use std::sync::Arc;
use std::time::Duration;

use api::MemberVersionReport;
use tokio::task::JoinSet;
use types::{Index, MemberId};

use crate::config::VERSION;
use crate::node::Node;
use crate::tasks::upgrade::query_peer_version;

const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The reports of this member, and of those that answer in time.
pub(crate) async fn collect_member_reports(node: &Arc<Node>, me: MemberId) -> Vec<MemberVersionReport> {
    let own = MemberVersionReport::new(me, Some(VERSION.to_owned()), Some(node.shared.applied_index()));
    let mut queries = JoinSet::new();
    for peer in node.state.load().members.list().iter().map(|member| member.id).filter(|id| *id != me) {
        let node = Arc::clone(node);
        queries.spawn(async move {
            let version =
                tokio::time::timeout(PEER_TIMEOUT, query_peer_version(&node, peer)).await.ok()??;
            Some(MemberVersionReport::new(
                peer,
                version["kvorum"].as_str().map(str::to_owned),
                version["applied"].as_u64().map(Index),
            ))
        });
    }
    queries.join_all().await.into_iter().flatten().chain([own]).collect()
}
