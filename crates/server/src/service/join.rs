//! With `--auto-rejoin`, the leader gives a member that has no data a new identity: it removes the old one, and adds a
//! learner. The learner promotes itself (`tasks::periodic`).
//!
//! INVARIANT: only a silent member is removed, and only if the others are a majority of the cluster that is to come.
//! INVARIANT: each request that succeeds gets a new id, so no process ever continues what another has acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use command::Command;
use consensus::{BOOTSTRAP_INDEX, BOOTSTRAP_TERM, MemberChange, ProposalKind};
use members::{Change, PeerConnectivity, check_strict_reconfig};
use stdx::error_chain;
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;
use transport::{JoinRequest, JoinResult, JoinStatus};
use types::{MemberId, MemberRecord, parse_urls};

use crate::config::StartOptions;
use crate::node::Node;
use crate::service::cluster::peer_connectivity;
use crate::service::error::map_command_error;
use crate::state::ticket::WriteTicket;

/// The time limit for each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// A member that runs and hears no leader asks for votes within two election timeouts.
const SILENT_ELECTIONS: u32 = 3;
/// A learner that is silent for this long no longer keeps others from joining.
const LEARNER_SILENCE: Duration = Duration::from_secs(30);

/// What this member tells one that has no data.
pub(crate) fn join_status(node: &Node, rejoins: bool) -> JoinStatus {
    let (raft, mut status) = (node.driver.status(), JoinStatus::default());
    status.is_empty = (raft.last.0, raft.term.0) == (BOOTSTRAP_INDEX, BOOTSTRAP_TERM);
    status.rejoins = rejoins;
    status.leader_urls =
        node.state.load().members.get(raft.leader).map(|leader| leader.peer_urls).unwrap_or_default();
    status
}

/// Answers requests to join, one at a time.
pub(crate) struct JoinHandler {
    me: MemberId,
    election: Duration,
    tls: Option<Arc<tls::Client>>,
    token: String,
    founders: Option<Vec<String>>,
    /// For each peer, the bytes received from it, and since when that has not changed without a connection.
    silence: Mutex<BTreeMap<MemberId, (u64, Instant)>>,
}

impl JoinHandler {
    pub(crate) fn new(
        me: MemberId,
        election: Duration,
        tls: Option<Arc<tls::Client>>,
        options: &StartOptions,
    ) -> Self {
        let (token, founders) = (options.cluster_token.clone(), options.founders.clone());
        Self { me, election, tls, token, founders, silence: Mutex::default() }
    }

    pub(crate) async fn handle(&self, node: &Node, request: JoinRequest) -> JoinResult {
        let mut silence = self.silence.try_lock().map_err(|_| "another member is being added")?;
        if !node.shared.is_confirmed_leader() {
            return Err("this member is not the leader".to_owned());
        }
        if request.token != self.token {
            return Err("the leader has another --initial-cluster-token; check that, and the URLs in --initial-cluster".to_owned());
        }
        let urls =
            parse_urls(request.peer_urls.iter().map(String::as_str)).map_err(|error| error.to_string())?;
        let peer_urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
        let own = self
            .fetch_status(&peer_urls)
            .await
            .map_err(|why| format!("the leader cannot reach this member: {why}"))?;
        if !own.is_empty || request.name.is_empty() {
            return Err("a member with data answers at this member's peer URL".to_owned());
        }
        if !matches!(timeout(STEP_TIMEOUT, node.read_index()).await, Ok(Ok(Some(_)))) {
            return Err("the leader has no majority".to_owned());
        }
        let mut peers = node.transport.peers();
        peers.retain(|peer| peer.connected_since.is_none());
        silence.retain(|id, (bytes, _)| {
            peers.iter().any(|peer| (peer.id, peer.received_bytes) == (*id, *bytes))
        });
        for peer in peers {
            silence.entry(peer.id).or_insert_with(|| (peer.received_bytes, Instant::now()));
        }
        let is_silent = |id, span| silence.get(&id).is_some_and(|(_, since)| since.elapsed() >= span);

        let is_old = |member: &MemberRecord| {
            member.name == request.name || member.peer_urls.iter().any(|url| peer_urls.contains(url))
        };
        let (old, others): (Vec<_>, Vec<_>) = node.state.load().members.list().into_iter().partition(is_old);
        for learner in others.iter().filter(|other| other.learner && !is_silent(other.id, LEARNER_SILENCE)) {
            // One without the flag stays a learner.
            if !self.fetch_status(&learner.peer_urls).await.is_ok_and(|status| !status.rejoins) {
                return Err(format!("member {} is still joining", learner.id));
            }
        }
        let names = others.iter().map(|other| other.name.as_str()).chain([request.name.as_str()]);
        if old.is_empty()
            && self.founders.as_ref().is_some_and(|founders| !are_founders_a_majority(founders, names))
        {
            return Err("the leader's --initial-cluster would list no majority of the members; restart the running ones with all \
                        of them in it, or with --initial-cluster-state=existing".to_owned());
        }
        let id = MemberId(rand::random());
        let new = MemberRecord { id, name: String::new(), peer_urls, client_urls: Vec::new(), learner: true };
        check_majority(&others, &new, &peer_connectivity(node, self.me))?;
        match old.as_slice() {
            [] => {}
            [old] if is_silent(old.id, SILENT_ELECTIONS * self.election) => {
                tracing::warn!(name = request.name, old = %old.id, "removing a member, because it has started without its data");
                propose(node, &Command::RemoveMember(old.id), MemberChange::Remove(old.id)).await?;
                node.audit_rejoin("MemberRemove", old.id, &old.name);
            }
            [old] => {
                return Err(format!(
                    "member {}, with this name or peer URL, has not been silent for long enough",
                    old.id
                ));
            }
            [one, other, ..] => {
                return Err(format!(
                    "this name and these peer URLs belong to both {} and {}",
                    one.id, other.id
                ));
            }
        }
        propose(node, &Command::AddMember(new), MemberChange::AddLearner(id)).await?;
        node.audit_rejoin("MemberAdd", id, &request.name);
        tracing::info!(name = request.name, new = %id, "added a member that has no data as a learner");
        Ok((id, node.state.load().members.list()))
    }

    async fn fetch_status(&self, urls: &[String]) -> Result<JoinStatus, String> {
        let mut reason = String::new();
        for url in urls {
            match JoinStatus::fetch(url, self.tls.as_deref(), STEP_TIMEOUT).await {
                Ok((_, status)) => return Ok(status),
                Err(error) => reason = error_chain(&error),
            }
        }
        Err(reason)
    }
}

/// Whether those who would found a cluster together are a majority of the members. Only then is the old cluster gone when they do.
fn are_founders_a_majority<'a>(founders: &[String], names: impl Iterator<Item = &'a str>) -> bool {
    // A member that has not started has no name yet.
    let (listed, others): (Vec<_>, Vec<_>) = names
        .filter(|name| !name.is_empty())
        .partition(|name| founders.iter().any(|founder| founder == name));
    listed.len() > others.len()
}

/// Whether `others` keep a majority when `new` has become a voter, even if that fails then.
fn check_majority(
    others: &[MemberRecord],
    new: &MemberRecord,
    peers: &PeerConnectivity,
) -> Result<(), String> {
    check_strict_reconfig(others, &Change::Add(new.clone()), peers).map_err(|_| {
        "too few of the other members have been connected to the leader for five seconds".to_owned()
    })
}

async fn propose(node: &Node, command: &Command, change: MemberChange) -> Result<(), String> {
    let (reply, outcome) = oneshot::channel();
    node.propose_background(command, ProposalKind::Change(change), WriteTicket::with_reply(reply));
    match timeout(STEP_TIMEOUT, outcome).await {
        Ok(Ok(Ok(outcome))) => map_command_error(outcome.result).map(drop).map_err(|error| error.to_string()),
        _ => Err("the change of the members was not committed in time".to_owned()),
    }
}
