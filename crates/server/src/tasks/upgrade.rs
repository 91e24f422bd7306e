//! Raises the cluster's level as far as it rises by itself: see [`types::LEVEL`].
//!
//! A new or converted cluster has no version to go back to, so it rises as far as all members allow. Any other one stops at
//! [`PREVIOUS_LEVEL`]. A member finds its cluster new if nobody is published, which happens only after the first rise. It
//! remembers that until all members have been heard, or until it restarts.
//!
//! INVARIANT: a member that does not answer allows only [`SERVING_LEVEL_MIN`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use command::Command;
use raft_node::ProposalKind;
use tokio::task::JoinSet;
use types::{
    Author, HistoryId, HistoryState, LEVEL, MemberId, MemberRecord, PREVIOUS_LEVEL, SERVING_LEVEL_MIN,
};

use crate::config::{InitialRootPassword, VERSION};
use crate::node::Node;
use crate::raft::peer_version::{PeerVersion, query_peer_version};

/// The time limit for asking one peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The same if all are asked for an overview.
const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for an entry that names the history or raises the level.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);
/// A start waits for the level, so it looks often.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A new cluster waits so long for members that are about to run, so that it serves at its final level from the first request.
const STARTING_TIMEOUT: Duration = Duration::from_secs(1);
const STARTING_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What a member has said about levels.
pub(crate) struct MemberLevel {
    pub(crate) record: MemberRecord,
    /// Whether its process has answered, but does not run as a member yet.
    pub(crate) is_starting: bool,
    /// The highest level that its version and its `--max-level` allow. `None` unless it runs and has answered.
    pub(crate) allowed: Option<u32>,
    /// That of its version alone. Version 0.10.0 does not tell it.
    pub(crate) supported: Option<u32>,
}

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
        "kvorumLevel": node.map(Node::announced_level), "supportedLevel": LEVEL,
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

/// Waits until the cluster has a level at which it may serve. The caller has waited for a read index.
pub(crate) async fn reach_serving_level(node: &Node) {
    let replicated = node.state.load_full();
    let has_served = replicated.members.list().iter().any(|member| replicated.is_published(member));
    let is_restored = !matches!(apply::restored_data_hash(&replicated.store), Ok(0));
    node.is_cluster_new.store(!has_served && !is_restored, Ordering::Relaxed);
    drop(replicated);
    // A leader of the previous release waits for all members, and for their caps. So a follower steps in after a while.
    let (mut due, mut has_tried) = (Instant::now() + node.config.raft.election_timeout, false);
    while !node.state.load().has_serving_level() {
        if Instant::now() >= due || !has_tried && node.shared.is_confirmed_leader() {
            negotiate_level(node).await;
            (due, has_tried) = (Instant::now() + node.config.raft.election_timeout, true);
        } else {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Once all members are published, the leader has heard them. So a follower that leads later must not go further than it did.
pub(crate) fn leave_first_rise_to_leader(node: &Node) {
    let replicated = node.state.load();
    if node.is_cluster_new.load(Ordering::Relaxed)
        && !node.shared.is_leader()
        && replicated.members.list().iter().all(|member| replicated.is_published(member))
    {
        node.is_cluster_new.store(false, Ordering::Relaxed);
    }
}

/// The highest level that this member proposes without an operator.
pub(crate) fn automatic_level(node: &Node) -> u32 {
    node.announced_level().min(if node.is_cluster_new.load(Ordering::Relaxed) {
        LEVEL
    } else {
        PREVIOUS_LEVEL
    })
}

/// Gives the history an id, and then raises the level to [`automatic_level`], as far as all members allow.
pub(crate) async fn negotiate_level(node: &Node) {
    // Backups of a history without an id could be taken for those of an earlier attempt, so this waits for no peer.
    if node.state.load().named_history().is_none()
        && !propose(node, Command::NameHistory(HistoryId(rand::random()))).await
    {
        return;
    }
    let is_new = node.is_cluster_new.load(Ordering::Relaxed);
    let (began, mut members) = (Instant::now(), query_levels(node).await);
    while is_new && members.iter().any(|member| member.is_starting) && began.elapsed() < STARTING_TIMEOUT {
        tokio::time::sleep(STARTING_POLL_INTERVAL).await;
        members = query_levels(node).await;
    }
    let allowed = members.iter().map(|member| member.allowed.unwrap_or_default());
    let level = allowed.fold(automatic_level(node), u32::min).max(SERVING_LEVEL_MIN);
    if level > node.state.load().level() {
        tracing::info!({ "cluster-level" } = level, "raising the cluster's level");
        if !propose(node, Command::RaiseLevel(level)).await {
            return;
        }
    }
    if members.iter().all(|member| member.allowed.is_some()) {
        node.is_cluster_new.store(false, Ordering::Relaxed);
    }
}

/// Returns whether the command was applied in time.
async fn propose(node: &Node, command: Command) -> bool {
    node.propose_within(PROPOSAL_TIMEOUT, command.encode(&Author::Member), ProposalKind::Normal)
        .await
        .is_some()
}

/// Asks all members, including learners. One that is added meanwhile is listed without an answer.
pub(crate) async fn query_levels(node: &Node) -> Vec<MemberLevel> {
    let (me, asked) = (node.peers.identity.member, node.state.load().members.list());
    let answers =
        query_peer_versions(node, asked.iter().map(|member| member.id).filter(|id| *id != me)).await;
    let describe = |record: MemberRecord| {
        let (allowed, supported) = match answers.get(&record.id) {
            _ if record.id == me => (Some(node.announced_level()), Some(LEVEL)),
            Some(answer) => (answer.kvorum_level, answer.supported_level),
            None => (None, None),
        };
        MemberLevel {
            is_starting: allowed.is_none() && answers.contains_key(&record.id),
            record,
            allowed,
            supported,
        }
    };
    node.state.load().members.list().into_iter().map(describe).collect()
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
