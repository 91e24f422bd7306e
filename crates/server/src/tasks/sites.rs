//! Publishes this member's site, and surveys the sites. On the leader, it also moves the votes to the active site, by the rules
//! of [`next_site_step`].

use std::time::{Duration, Instant};

use bytes::Bytes;
use command::{Command, SiteChange};
use consensus::{MemberChange, ProposalKind};
use members::{SiteStep, next_site_step};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use types::{Author, MemberId, MembershipError, SITES_LEVEL, SiteSurvey};

use crate::node::Node;
use crate::state::ticket::WriteTicket;
use crate::tasks::upgrade::query_peer_versions;

/// The pause between two looks at the local state.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between two surveys, unless the leader has votes to move.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for a step. Writes wait during a part of a transfer that fails, so none is repeated sooner.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks the connected members how they are. Without sites, it asks nobody.
pub(crate) async fn survey(node: &Node) -> SiteSurvey {
    let (mut survey, mut peers) = (SiteSurvey::default(), node.transport.peers());
    let has_sites = !node.state.load().members.sites().members.is_empty();
    peers.retain(|peer| has_sites && peer.connected_since.is_some());
    for (peer, mut version) in query_peer_versions(node, peers.iter().map(|peer| peer.id)).await {
        let health = version.get_mut("health").and_then(|json| serde_json::from_value(json.take()).ok());
        survey.health.extend(health.map(|health| (peer, health)));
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

/// Runs until it is dropped.
pub(crate) async fn run(node: &Node) {
    let (me, mut has_warned, mut surveyed_at) = (node.peers.identity.member, false, None::<Instant>);
    loop {
        let replicated = node.state.load_full();
        let (sites, is_leader) = (replicated.members.sites(), node.shared.is_confirmed_leader());
        if sites.members.get(&me) != node.site.as_ref() && replicated.level() >= SITES_LEVEL {
            publish_site(node, &mut has_warned).await;
        }
        let is_misplaced = |id: &MemberId| replicated.members.is_learner(*id) != sites.is_standby(*id);
        let has_work = is_leader && sites.members.keys().any(is_misplaced);
        // A database that a snapshot replaces is deleted only when nobody holds it.
        drop(replicated);
        if has_work || surveyed_at.is_none_or(|at| at.elapsed() >= SURVEY_INTERVAL) {
            let found = survey(node).await;
            surveyed_at = Some(Instant::now());
            node.site_survey.lock().clone_from(&found);
            let step = next_site_step(&found, me).filter(|_| node.shared.is_confirmed_leader());
            if let Some(step) = step
                && take_step(node, step).await
            {
                continue;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn publish_site(node: &Node, has_warned: &mut bool) {
    let me = node.peers.identity.member;
    let allowed = node.state.load().members.validate_site(me, node.site.as_ref());
    if allowed.is_ok() && node.shared.leader() != MemberId(0) {
        let site = node.site.as_ref().map(|site| site.name.to_string()).unwrap_or_default();
        tracing::info!(
            site,
            "publishing the site of this member, because its flags differ from what the cluster has recorded"
        );
        let change = SiteChange::Set(me, node.site.clone());
        propose(node, change.encode_with_author(&Author::Member), ProposalKind::Normal).await;
    } else if allowed == Err(MembershipError::LastVoter) && !std::mem::replace(has_warned, true) {
        tracing::warn!(
            "--site has no effect, because this voter would leave the active site with too few voters; correct the flag, or to \
             rename the site, first restart all voters without it"
        );
    }
}

/// Returns whether it has succeeded.
async fn take_step(node: &Node, step: SiteStep) -> bool {
    fail::fail_point!("before-site-step");
    let author = &Author::Member;
    let is_done = match step {
        SiteStep::Activate(site) => {
            tracing::info!(%site, "making the leader's site the active one");
            let change = SiteChange::Activate(site, None);
            propose(node, change.encode_with_author(author), ProposalKind::Chore(node.shared.term())).await
        }
        SiteStep::Promote(id) => {
            let kind = ProposalKind::Change(MemberChange::Promote(id));
            propose(node, Command::PromoteMember(id).encode_with_author(author), kind).await
        }
        // Raft demotes a voter that is added as a learner.
        SiteStep::Demote(id) => {
            let kind = ProposalKind::Change(MemberChange::AddLearner(id));
            propose(node, SiteChange::Demote(id).encode_with_author(author), kind).await
        }
        SiteStep::Transfer(id) => {
            tracing::info!({ "transferee-member-id" } = %id, "transferring the leadership to the active site");
            node.driver.transfer_leadership(id);
            timeout(STEP_TIMEOUT, node.shared.wait_for_leader_change(node.peers.identity.member))
                .await
                .is_ok()
        }
        other => unreachable!("{other:?} comes from a later version"),
    };
    if is_done {
        fail::fail_point!("after-site-step");
    }
    is_done
}

async fn propose(node: &Node, data: Bytes, kind: ProposalKind) -> bool {
    let (reply, outcome) = oneshot::channel();
    node.propose_and_step(data, kind, WriteTicket::with_reply(reply));
    matches!(timeout(STEP_TIMEOUT, outcome).await, Ok(Ok(Ok(outcome))) if outcome.result.is_ok())
}
