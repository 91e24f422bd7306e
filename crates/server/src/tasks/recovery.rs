//! The member's files and surveys for `kvorum recover`. The state machine of the life cycle decides when they are due.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use apply::{ForkPlan, RecoveryOptions};
use datadir::RecoveryFile;
use lifecycle::StatusPoller;
use lifecycle::recovery::{MemberFacts, RecoveryRequest, RecoveryRoster, Survey, join_names};
use types::{HistoryId, REVISION_BUMP_DEFAULT, RevisionClock};

use crate::node::Node;
use crate::state::status::StopCause;
use crate::storage::log_members::members_at_log_end;

pub(super) type RequestError = Box<dyn Error + Send + Sync>;

pub(super) fn read_request(dir: &Path) -> Option<RecoveryRequest> {
    serde_json::from_slice(&RecoveryFile::Request.read(dir).ok()??).ok()
}

pub(super) fn reply(dir: &Path, survey: &Survey) -> Result<(), RequestError> {
    Ok(RecoveryFile::Reply.write(dir, &serde_json::to_vec(survey)?)?)
}

/// Writes the plan that the next start carries out, and stops the member.
pub(super) fn recover(
    node: &Node,
    dir: &Path,
    request: &RecoveryRequest,
    roster: &RecoveryRoster,
    survey: &Survey,
) -> Result<(), RequestError> {
    let replied = write_plan(node, dir, request, roster, survey).and_then(|()| reply(dir, survey));
    // It may exist although its directory could not be synced.
    if RecoveryFile::Plan.exists(dir) {
        fail::fail_point!("after-recovery-plan");
        tracing::warn!(lost = join_names(&roster.lost), "restarting in order to recover the cluster");
        node.shared.stop(StopCause::Recovery);
    }
    replied
}

pub(super) async fn survey(
    node: &Node,
    tls: Option<Arc<tls::Client>>,
    request: u64,
) -> Result<Survey, RequestError> {
    let config = &node.config;
    let (replicated, mut survey) = (node.state.load_full(), Survey::default());
    let (members, sites) =
        members_at_log_end(&replicated.store, &node.peers.wal, node.shared.commit_index())?;
    (survey.request, survey.own) = (request, node.peers.status());
    let own = members
        .iter()
        .chain(&config.initial_cluster.listed_members)
        .filter(|member| Some(&member.name) == survey.own.name.as_ref());
    let own_urls: BTreeSet<_> = own.flat_map(|member| member.peer_urls.clone()).collect();
    survey.own.members = members;
    if own_urls.len() > 1 {
        survey.follow_move(
            &config.initial_cluster.listed_members,
            &StatusPoller::ask_once(tls.clone(), Vec::from_iter(own_urls)).await,
        );
    }
    survey.answers = Some(StatusPoller::ask_once(tls, survey.other_urls()).await);
    // A leader may have appeared during the wait.
    let members = std::mem::replace(&mut survey.own, node.peers.status()).members;
    (survey.own.members, survey.own.sites) = (members, sites);
    let facts = MemberFacts {
        revision: replicated.mvcc.revision().0,
        v2_index: Some(replicated.v2.index()),
        leased_keys: replicated.leases.ids().into_iter().map(|id| replicated.leases.key_count(id)).sum(),
        grows_back: config.cluster.rejoins(),
        is_disk_low: node.disk.is_low(),
        lag: node.peers.lag(),
    };
    survey.facts = Some(facts);
    Ok(survey)
}

fn write_plan(
    node: &Node,
    dir: &Path,
    request: &RecoveryRequest,
    roster: &RecoveryRoster,
    survey: &Survey,
) -> Result<(), RequestError> {
    let clock = match RevisionClock::for_fork(node.handles.clock.wall_ns(), node.shared.term()) {
        _ if request.no_clock => None,
        Err(error) if !request.is_bump_chosen => return Err(error.into()),
        clock => clock.ok(),
    };
    let mut options = RecoveryOptions {
        revision_bump: if request.is_bump_chosen { request.revision_bump } else { 0 },
        keeps_leases: request.keeps_leases,
        ..RecoveryOptions::default()
    };
    let replicated = node.state.load();
    (options.committed_revision, options.committed_v2_index) =
        (replicated.mvcc.revision().0, replicated.v2.index());
    options.survivors = roster.survivors.iter().map(|member| member.id).collect();
    let own = node.state.load().members.get(node.peers.identity.member).ok_or("this member was removed")?;
    options.moved =
        survey.own.members.iter().filter(|member| survey.moved.contains(&member.id)).cloned().collect();
    let known = options.committed_revision.min(options.committed_v2_index);
    let (extra, term) = survey.own.recovery_base(known, node.shared.term());
    // A recovery that was given up counts only if it began ahead of the clock. An exact jump was checked against it.
    if extra > 0 && !request.no_clock && clock.is_none_or(|clock| known.saturating_add(extra) >= clock.0) {
        options.revision_bump = options.revision_bump.max(REVISION_BUMP_DEFAULT).saturating_add(extra);
    }
    let plan = ForkPlan::new(HistoryId(rand::random()), own, term, Some(options), clock);
    fail::fail_point!("before-recovery-plan");
    Ok(RecoveryFile::Plan.write(dir, &serde_json::to_vec(&plan)?)?)
}

/// Records the recovery that this start has finished.
pub(crate) fn audit(node: &Node) {
    if let Some(record) = node.own_audit_record("Recover", "recover") {
        let mut entry = record.entry();
        entry.add_text("removed_members", join_names(node.peers.status().former_members()));
        entry.set_revision(node.state.load().mvcc.revision().0);
        entry.require_line();
    }
}
