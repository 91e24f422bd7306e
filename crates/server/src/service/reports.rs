//! Asks all members for their versions and their progress, for a client that can reach only this one.

use std::sync::Arc;
use std::time::Duration;

use api::MemberReport;
use tokio::task::JoinSet;
use types::{Index, MemberId};

use crate::config::VERSION;
use crate::node::Node;
use crate::tasks::upgrade::query_version;

const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The reports of this member, and of those that answer in time.
pub(crate) async fn gather(core: &Arc<Node>, me: MemberId) -> Vec<MemberReport> {
    let own = MemberReport::new(me, Some(VERSION.to_owned()), Some(core.shared.applied()));
    let mut asked = JoinSet::new();
    for peer in core.state.load().members.list().iter().map(|member| member.id).filter(|id| *id != me) {
        let core = Arc::clone(core);
        asked.spawn(async move {
            let told = tokio::time::timeout(PEER_TIMEOUT, query_version(&core, peer)).await.ok()??;
            Some(MemberReport::new(
                peer,
                told["kvorum"].as_str().map(str::to_owned),
                told["applied"].as_u64().map(Index),
            ))
        });
    }
    asked.join_all().await.into_iter().flatten().chain([own]).collect()
}
