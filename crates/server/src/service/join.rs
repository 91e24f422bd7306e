//! With `--auto-rejoin` or `--auto-replace`, the leader gives a member that has no data a new identity: it removes the old one,
//! and adds a learner, by the rules of [`RejoinContext::plan`]. The learner promotes itself, unless
//! there is an active site.
//!
//! INVARIANT: each request that succeeds gets a new id, so no process ever continues what another has acknowledged.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use command::{Command, SiteChange};
use lifecycle::MemberStatus;
use lifecycle::state_machine::JoinTracker;
use membership::{RejoinContext, RejoinDenial, rejoined_member_id};
use raft_node::{MemberChange, ProposalKind};
use stdx::error_chain;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;
use transport::{FetchError, JoinRequest};
use types::{Author, MemberId, MemberRecord, MemberSite, parse_urls};

use crate::node::Node;
use crate::service::cluster::peer_connectivity;
use crate::service::error::map_command_error;

/// The time limit for each step, without its round trips.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a request to join has failed. Its sender logs that, and asks again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("another member is being added")]
    Busy,
    #[error("it is not the leader of a majority")]
    NotLeader,
    #[error("the leader has another --initial-cluster-token; check that, and the URLs in --initial-cluster")]
    OtherToken,
    #[error(
        "the leader's peer port may accept clients, so it adds no new member by itself; restart the members with --peer-cert-allowed-cn"
    )]
    OpenPeerPort,
    #[error(
        "the members use TLS, so none joins by itself at a URL without it; correct --initial-advertise-peer-urls"
    )]
    NoTls,
    #[error(transparent)]
    Urls(#[from] types::UrlError),
    #[error("the leader cannot reach this member: {}", error_chain(.0))]
    Unreachable(FetchError),
    #[error("another process answers at this member's peer URL")]
    OtherProcess,
    #[error(transparent)]
    Denied(#[from] RejoinDenial),
    #[error(transparent)]
    Rejected(#[from] api::ApiError),
    #[error("the change of the members was not committed in time")]
    Timeout,
}

/// Answers requests to join, one at a time.
pub(crate) struct JoinHandler {
    election: Duration,
    tls: Option<Arc<tls::Client>>,
    progress: Mutex<JoinTracker>,
}

impl JoinHandler {
    pub(crate) fn new(election: Duration, tls: Option<Arc<tls::Client>>) -> Self {
        Self { election, tls, progress: Mutex::default() }
    }

    /// Returns the new id, and all members.
    pub(crate) async fn handle(
        &self,
        node: &Node,
        request: JoinRequest,
    ) -> Result<(MemberId, Vec<MemberRecord>), JoinError> {
        let mut progress = self.progress.try_lock().map_err(|_| JoinError::Busy)?;
        if request.token != node.config.cluster.initial_cluster_token {
            return Err(JoinError::OtherToken);
        }
        if !node.shared.is_confirmed_leader()
            || !matches!(
                timeout(node.transport.with_round_trips(STEP_TIMEOUT), node.read_index()).await,
                Ok(Ok(Some(_)))
            )
        {
            return Err(JoinError::NotLeader);
        }
        let urls = parse_urls(request.peer_urls.iter().map(String::as_str))?;
        let (id, peer_urls) =
            (rejoined_member_id(rand::random()), urls.iter().map(ToString::to_string).collect());
        let new = MemberRecord { id, name: String::new(), peer_urls, client_urls: Vec::new(), learner: true };
        // The rules come first, so that with --auto-replace no request makes the leader call an address of its choice.
        let mut context = self.context(node, &mut progress).await;
        context.site = request.site;
        let has_tls = |member: &MemberRecord| {
            parse_urls(member.peer_urls.iter().map(String::as_str))
                .is_ok_and(|urls| urls.iter().all(|url| url.scheme().is_tls()))
        };
        if !has_tls(&new) && context.members.iter().any(has_tls) {
            return Err(JoinError::NoTls);
        }
        let old = match context.plan(&request.name, &new) {
            Err(RejoinDenial::NoSuchVoter) if node.config.cluster.auto_rejoin => {
                return Err(JoinError::OpenPeerPort);
            }
            old => old?,
        };
        let sender = self.fetch_status(&new.peer_urls).await.map_err(JoinError::Unreachable)?;
        let has_the_name = !request.name.is_empty() && sender.name.as_ref() == Some(&request.name);
        if sender.has_data() || !sender.rejoins || !has_the_name {
            return Err(JoinError::OtherProcess);
        }
        if let Some(old) = old {
            tracing::warn!(name = request.name, old = %old.id, "removing a member, because it has started without its data");
            progress.vacated_urls = old.peer_urls;
            propose(
                node,
                Command::RemoveMember(old.id).encode(&Author::Member),
                MemberChange::Remove(old.id),
            )
            .await?;
            node.audit_member_change("rejoin", "MemberRemove", old.id, &old.name);
        }
        let mut entry = Command::AddMember(new).encode(&Author::Member).to_vec();
        // In the same entry, so that it counts as a member of its site while it fetches the data.
        if let Some(site) = context.site.filter(|_| context.sites.active.is_some()) {
            entry.extend(
                Command::Site(SiteChange::Set(id, Some(MemberSite::new(site, false))))
                    .encode(&Author::Member),
            );
        }
        propose(node, entry.into(), MemberChange::AddLearner(id)).await?;
        progress.vacated_urls.clear();
        node.audit_member_change("rejoin", "MemberAdd", id, &request.name);
        tracing::info!(name = request.name, new = %id, "added a member that has no data as a learner");
        Ok((id, node.state.load().members.list()))
    }

    async fn context(&self, node: &Node, progress: &mut JoinTracker) -> RejoinContext {
        let disconnected = node.transport.peers().into_iter().filter(|peer| peer.connected_since.is_none());
        let disconnected = disconnected.map(|peer| (peer.id, peer.received_bytes)).collect();
        let mut context = progress.context(Instant::now(), self.election, node.peers.status(), &disconnected);
        for learner in &context.members {
            if context.joining.contains(&learner.id)
                && self.fetch_status(&learner.peer_urls).await.is_ok_and(|status| !status.rejoins)
            {
                context.joining.remove(&learner.id);
            }
        }
        context.peers = peer_connectivity(node, node.peers.identity.member);
        context.admits_new_names = node.config.cluster.auto_rejoin
            && !node.handles.is_peer_port_open.load(std::sync::atomic::Ordering::Relaxed);
        context.bootstrap_names.clone_from(&node.config.initial_cluster.bootstrap_names);
        context
    }

    /// Asks all URLs at once, so that a dead one uses up none of the sender's time.
    async fn fetch_status(&self, urls: &[String]) -> Result<MemberStatus, FetchError> {
        // No stream has measured the distance of that process, but the election timeout allows for it.
        let time_max = STEP_TIMEOUT.max(self.election);
        let ask = |url: &String| {
            let (url, tls) = (url.clone(), self.tls.clone());
            async move { timeout(time_max, lifecycle::fetch_status(&url, tls.as_deref())).await }
        };
        let mut requests: JoinSet<_> = urls.iter().map(ask).collect();
        let mut result = Err(FetchError::Silence(time_max));
        while result.is_err()
            && let Some(ended) = requests.join_next().await
        {
            if let Ok(Ok(answer)) = ended {
                result = answer;
            }
        }
        result
    }
}

async fn propose(node: &Node, entry: Bytes, change: MemberChange) -> Result<(), JoinError> {
    let outcome = node.propose_within(STEP_TIMEOUT, entry, ProposalKind::Change(change)).await;
    Ok(map_command_error(outcome.ok_or(JoinError::Timeout)?.result).map(drop)?)
}
