//! Surveys the sites, and takes the steps that change who votes. The state machine of the life cycle decides when they are due.

use std::time::Duration;

use bytes::Bytes;
use command::{Command, SiteChange};
use membership::SiteStep;
use raft_node::{MemberChange, ProposalKind};
use tokio::time::timeout;
use types::{Author, SiteSurvey};

use crate::node::Node;
use crate::tasks::upgrade::query_peer_versions;

/// The time limit for a step. Writes wait during a part of a transfer that fails, so none is repeated sooner.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks the connected members how they are. Without sites, it asks nobody.
pub(crate) async fn survey(node: &Node) -> SiteSurvey {
    let (mut survey, mut peers) = (SiteSurvey::default(), node.transport.peers());
    let has_sites = !node.state.load().members.sites().members.is_empty();
    peers.retain(|peer| has_sites && peer.connected_since.is_some());
    for (peer, version) in query_peer_versions(node, peers.iter().map(|peer| peer.id)).await {
        survey.health.extend(version.health.map(|health| (peer, health)));
    }
    survey.health.insert(node.peers.identity.member, node.health());
    let replicated = node.state.load();
    (survey.members, survey.sites) = (replicated.members.list(), replicated.members.sites());
    // It is not for the member to say so, because it may have missed its demotion.
    let is_settled = !survey.is_switching();
    for voter in survey.members.iter().filter(|member| is_settled && !member.learner) {
        survey.health.entry(voter.id).and_modify(|health| health.lag = Some(Duration::ZERO));
    }
    survey
}

/// Returns whether it has succeeded.
pub(super) async fn publish_site(node: &Node) -> bool {
    let site = node.config.cluster.site.as_ref().map_or_default(|site| site.name.to_string());
    tracing::info!(
        site,
        "publishing the site of this member, because its flags differ from what the cluster has recorded"
    );
    let change = SiteChange::Set(node.peers.identity.member, node.config.cluster.site.clone());
    propose(node, Command::Site(change).encode(&Author::Member), ProposalKind::Normal).await
}

/// Returns whether it has succeeded.
pub(super) async fn take_step(node: &Node, step: SiteStep) -> bool {
    let me = node.peers.identity.member;
    if step != SiteStep::Promote(me) && !node.shared.is_confirmed_leader() {
        return false;
    }
    fail::fail_point!("before-site-step");
    let author = &Author::Member;
    let vote = match step {
        SiteStep::Promote(id) if id != me => Some(("MemberPromote", id)),
        SiteStep::Demote(id) => Some(("MemberDemote", id)),
        _ => None,
    };
    let is_done = match step {
        SiteStep::Activate(site) => {
            tracing::info!(%site, "making the leader's site the active one");
            let change = SiteChange::Activate(site, None);
            propose(node, Command::Site(change).encode(author), ProposalKind::Chore(node.shared.term())).await
        }
        SiteStep::Promote(id) => {
            let kind = ProposalKind::Change(MemberChange::Promote(id));
            propose(node, Command::PromoteMember(id).encode(author), kind).await
        }
        // Raft demotes a voter that is added as a learner.
        SiteStep::Demote(id) => {
            let kind = ProposalKind::Change(MemberChange::AddLearner(id));
            propose(node, Command::Site(SiteChange::Demote(id)).encode(author), kind).await
        }
        SiteStep::Transfer(id) => {
            tracing::info!({ "transferee-member-id" } = %id, "transferring the leadership to the active site");
            node.driver.transfer_leadership(id);
            timeout(STEP_TIMEOUT, node.shared.wait_for_leader_change(me)).await.is_ok()
        }
    };
    if is_done {
        if let Some((operation, id)) = vote {
            let name = node.state.load().members.get(id).map(|member| member.name);
            node.audit_member_change("site", operation, id, &name.unwrap_or_default());
        }
        fail::fail_point!("after-site-step");
    }
    is_done
}

async fn propose(node: &Node, data: Bytes, kind: ProposalKind) -> bool {
    node.propose_within(STEP_TIMEOUT, data, kind).await.is_some_and(|outcome| outcome.result.is_ok())
}
