//! The separate checks of earlier releases. A member uses [`crate::decision`] instead.

use std::time::Duration;

use members::InitialCluster;
use tokio::task::JoinSet;
use transport::{MemberList, get_members};
use types::{ClusterId, MemberRecord};

use crate::decision::{
    BackupState, Decision, DirectoryState, RefuseReason, Reply, StartFlags, WaitReason, decide,
};
use crate::{
    BootstrapConfig, BootstrapError, BootstrapParams, InitialClusterSource, PEER_TIMEOUT, StatusPoller,
    config_from_flags, find_initial_members, other_peer_urls, own_urls, request_identity,
};

/// Not all members know a new member immediately.
const JOIN_ATTEMPTS: u32 = 4;
const JOIN_PAUSE: Duration = Duration::from_secs(1);

/// Asks each other member once, and decides for an empty directory.
async fn decide_once(params: &BootstrapParams, planned: &BootstrapConfig, rejoins: bool) -> Decision {
    let mut flags = StartFlags { rejoins, ..StartFlags::new(params, planned.clone()) };
    let mut poller = StatusPoller::new(params.tls.clone(), PEER_TIMEOUT);
    poller.ask(flags.other_urls());
    while poller.answers().iter().any(|answer| matches!(answer.reply, Reply::Pending)) {
        poller.changed().await;
    }
    let answers = poller.answers();
    flags.resolve_aliases(&answers).await;
    decide(&flags, &DirectoryState::Empty, &answers, &BackupState::None)
}

/// Bootstraps or joins a cluster. Unlike a member, it bootstraps without waiting for a majority.
pub async fn create_or_join(params: &BootstrapParams) -> Result<BootstrapConfig, BootstrapError> {
    create_or_join_with_proxy(params, None).await
}

/// Like [`create_or_join`], with an HTTP proxy for the requests to a discovery URL.
pub async fn create_or_join_with_proxy(
    params: &BootstrapParams,
    proxy: Option<&str>,
) -> Result<BootstrapConfig, BootstrapError> {
    let planned = find_initial_members(params, proxy).await?;
    if matches!(params.source, InitialClusterSource::Discovery(_)) {
        return Ok(planned);
    }
    if !params.joins {
        return check_not_bootstrapped(params, planned).await;
    }
    for _ in 1..JOIN_ATTEMPTS {
        if let Ok(initial) = try_join(params, &planned).await {
            return Ok(initial);
        }
        tokio::time::sleep(JOIN_PAUSE).await;
    }
    try_join(params, &planned).await
}

pub(crate) async fn try_join(
    params: &BootstrapParams,
    planned: &BootstrapConfig,
) -> Result<BootstrapConfig, BootstrapError> {
    match decide_once(params, planned, false).await {
        Decision::Join(initial) => Ok(initial),
        Decision::Refuse(RefuseReason::Bootstrap(error)) => Err(error),
        other => Err(BootstrapError::NobodyAnswers { reasons: describe(&other) }),
    }
}

async fn check_not_bootstrapped(
    params: &BootstrapParams,
    planned: BootstrapConfig,
) -> Result<BootstrapConfig, BootstrapError> {
    for (url, answer) in query_member_lists(params, &planned.members).await {
        let serves = |member: &MemberRecord| !member.client_urls.is_empty();
        match answer.members.iter().find(|member| member.id == planned.member) {
            Some(own) if serves(own) => return Err(BootstrapError::AlreadyBootstrapped(planned.member)),
            None if answer.members.iter().any(serves) => {
                return Err(BootstrapError::ClusterRuns { url, name: params.name.clone() });
            }
            _ => {}
        }
    }
    Ok(planned)
}

/// One attempt, for a member with a list of initial members. The error says what it waits for.
pub async fn try_found_or_rejoin(params: &BootstrapParams) -> Result<BootstrapConfig, String> {
    match decide_once(params, &config_from_flags(params), true).await {
        Decision::Bootstrap(initial) | Decision::Join(initial) => Ok(initial),
        Decision::Rejoin(leader) => {
            request_identity(params, None, &leader).await.map_err(|error| error.to_string())
        }
        other => Err(describe(&other)),
    }
}

fn describe(decision: &Decision) -> String {
    match decision {
        Decision::Wait(reason) => reason.to_string(),
        Decision::Refuse(reason) => reason.to_string(),
        _ => WaitReason::NoCluster.to_string(),
    }
}

/// Another member in the list that has answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReachablePeer {
    /// Its peer URL.
    pub url: String,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Whether its cluster has a member with a peer URL of this one.
    pub knows_this_member: bool,
}

/// Asks the other members in the list for their clusters. For a member with data.
pub async fn reachable_peers(params: &BootstrapParams) -> Vec<ReachablePeer> {
    let InitialClusterSource::List(list) = &params.source else { return Vec::new() };
    let members =
        InitialCluster::parse(list).and_then(|cluster| cluster.members(&params.token)).unwrap_or_default();
    let own_urls = own_urls(params);
    let is_own = |member: &MemberRecord| member.peer_urls.iter().any(|url| own_urls.contains(url));
    let to_peer = |(url, answer): (String, MemberList)| {
        let knows_this_member = answer.members.iter().any(is_own);
        Some(ReachablePeer { url, cluster: answer.cluster?, knows_this_member })
    };
    query_member_lists(params, &members).await.into_iter().filter_map(to_peer).collect()
}

/// Whether one of the other initial members answers with a member list.
pub async fn is_any_member_running(params: &BootstrapParams) -> bool {
    !query_urls(params, other_peer_urls(params).await).await.is_empty()
}

/// Fails if at least one member in the list answers, and none of those that do belongs to this cluster.
pub fn check_cluster_id(peers: &[ReachablePeer], own: ClusterId) -> Result<(), BootstrapError> {
    match peers.first() {
        Some(ReachablePeer { url, cluster, .. }) if peers.iter().all(|other| other.cluster != own) => {
            Err(BootstrapError::OtherCluster { own, theirs: *cluster, url: url.clone() })
        }
        _ => Ok(()),
    }
}

/// Asks all other members for their member lists. Those that do not answer in time are left out.
async fn query_member_lists(params: &BootstrapParams, members: &[MemberRecord]) -> Vec<(String, MemberList)> {
    let others = members.iter().filter(|member| member.name != params.name);
    query_urls(params, others.flat_map(|member| member.peer_urls.clone()).collect()).await
}

async fn query_urls(params: &BootstrapParams, urls: Vec<String>) -> Vec<(String, MemberList)> {
    let mut questions = JoinSet::new();
    for url in urls {
        let tls = params.tls.clone();
        questions.spawn(async move { (get_members(&url, tls.as_deref(), PEER_TIMEOUT).await, url) });
    }
    let mut answers = Vec::new();
    while let Some(question) = questions.join_next().await {
        if let Ok((Ok(answer), url)) = question {
            answers.push((url, answer));
        }
    }
    answers
}
