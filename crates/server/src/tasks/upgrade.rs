//! Raises the cluster's level when every member supports a higher one: see [`types::LEVEL`].
//!
//! INVARIANT: a member that does not answer counts as one that supports nothing new.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use command::Command;
use tokio::task::JoinSet;
use types::{FIRST_LEVEL, HISTORY_LEVEL, HistoryState, MemberId};

use crate::config::{InitialRootPassword, VERSION};
use crate::node::Node;
use crate::raft::peer_version::{PeerVersion, query_peer_version};

/// The time limit for asking one peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The same if all are asked for an overview.
const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(1);

/// The body of `/version` on the peer port: etcd's fields, and this member's version, level, progress, origin of data, memory,
/// whether it must not be promoted, and whether it would turn authentication on.
pub(crate) fn version_json(
    node: Option<&Node>,
    restore_hash: Option<u64>,
    history: Option<HistoryState>,
) -> String {
    let (server, cluster, storage) = (api::version::SERVER, api::version::CLUSTER, api::version::STORAGE);
    let mut fields = serde_json::json!({
        "etcdserver": server, "etcdcluster": cluster, "storage": storage, "kvorum": VERSION,
        "kvorumLevel": node.map(Node::announced_level),
        "applied": node.map(|node| node.shared.applied_index().0), "restoreHash": restore_hash,
        "history": history.map(|history| history.to_string()), "unfitToVote": node.map(Node::is_unfit_to_vote),
        "health": node.map(Node::health), "memoryCapacity": node.and_then(|node| node.memory.capacity()),
        "residentBytes": node.map(|node| node.memory.resident_bytes()),
    });
    if let Some(password) = node.and_then(|node| node.config.auth.initial_root_password.as_ref()) {
        fields["enablesAuth"] = (!matches!(password, InitialRootPassword::Unusable(_))).into();
    }
    fields.to_string()
}

/// Asks all other members, and proposes the lowest level that they support if it is higher than the cluster's.
/// The history gets its id first.
pub(crate) async fn negotiate_level(node: &Node, me: MemberId) {
    // Backups of a history without an id could be taken for those of an earlier attempt, so this waits for no peer.
    if node.state.load().lacks_history_id() {
        node.name_history().await;
        return;
    }
    let members = node.state.load().members.list();
    let mut level = node.announced_level();
    for peer in members.iter().filter(|member| member.id != me) {
        let answer = query_peer_version(&node.transport, peer.id, PEER_TIMEOUT).await;
        level = level.min(answer.and_then(|version| version.kvorum_level).unwrap_or(FIRST_LEVEL));
    }
    let replicated = node.state.load_full();
    let is_asked = |id| members.iter().any(|member| member.id == id);
    if level > replicated.level() && replicated.members.list().iter().all(|member| is_asked(member.id)) {
        tracing::info!(
            { "cluster-level" } = level,
            "all members support a higher level; raising the cluster's"
        );
        // No later level may come before the entry that gives the id.
        let needs_id = replicated.level() < HISTORY_LEVEL && level >= HISTORY_LEVEL;
        if needs_id && (!node.name_history().await || level == HISTORY_LEVEL) {
            return;
        }
        node.propose_without_reply(&Command::RaiseLevel(level));
    }
}

/// Whether `learner` answers, and has no reason to stay a learner.
pub(crate) async fn is_fit_to_vote(node: &Node, learner: MemberId) -> bool {
    if learner == node.peers.identity.member {
        return !node.is_unfit_to_vote();
    }
    let answer = query_peer_version(&node.transport, learner, PEER_TIMEOUT).await;
    answer.is_some_and(|version| version.unfit_to_vote != Some(true))
}

/// The [`version_json`] of those `peers` that answer in time.
pub(crate) async fn query_peer_versions(
    node: &Node,
    peers: impl Iterator<Item = MemberId>,
) -> BTreeMap<MemberId, PeerVersion> {
    let mut queries = JoinSet::new();
    for peer in peers {
        let transport = Arc::clone(&node.transport);
        queries.spawn(
            async move { Some((peer, query_peer_version(&transport, peer, OVERVIEW_TIMEOUT).await?)) },
        );
    }
    queries.join_all().await.into_iter().flatten().collect()
}
