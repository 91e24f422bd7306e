//! The member's part in a recovery from a lost quorum. It answers `kvorum recover`, writes the plan that its next start carries
//! out, and afterwards announces the new history to the former members.
//!
//! INVARIANT: a plan is written only for a survey that was made after the operator's confirmation, and is never withdrawn.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use apply::{ForkPlan, RecoveryOptions};
use bootstrap::decision::Verdict;
use bootstrap::recovery::{MemberFacts, RecoveryAction, RecoveryRequest, RecoveryRoster, Survey, join_names};
use bootstrap::{StatusPoller, announce_status};
use folder::RecoveryFile;
use tokio::task::JoinSet;
use tokio::time::sleep;
use types::HistoryId;

use crate::node::Node;
use crate::state::peer_registry::wall_ms;
use crate::storage::log_members::members_at_log_end;

/// How often the member looks for a request.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A request from before the start waits this long, because the members that seemed lost may be starting too.
const START_DELAY: Duration = Duration::from_secs(5);
/// The pause between two announcements.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(500);

type RequestError = Box<dyn Error + Send + Sync>;

/// Answers the requests in the data directory.
pub(crate) struct RequestHandler<'a> {
    pub(crate) node: &'a Node,
    pub(crate) tls: Option<Arc<tls::Client>>,
    /// See [`MemberFacts::grows_back`].
    pub(crate) grows_back: bool,
}

impl RequestHandler<'_> {
    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        let (shared, mut answered, mut logged) = (&self.node.shared, None, String::new());
        let left = read_request(self.node).filter(|request| request.action == RecoveryAction::Recover);
        let mut seen = None;
        loop {
            sleep(POLL_INTERVAL).await;
            // Until the log is replayed, the members and alarms are those of an earlier time.
            let Some(dir) = shared.member_dir().filter(|_| shared.applied_index() >= shared.commit_index())
            else {
                continue;
            };
            let Some(request) = read_request(self.node).filter(|request| answered != Some(request.id)) else {
                continue;
            };
            if left.as_ref().is_some_and(|left| left.id == request.id) && shared.uptime() < START_DELAY {
                continue;
            }
            if seen.replace(request.id) != Some(request.id) && request.action == RecoveryAction::Rejoin {
                // Only a later contact counts: the other side may have given up its history too.
                self.node.peers.known.lock().sibling = None;
            }
            match self.handle(dir, &request).await {
                Ok(()) => answered = (request.action != RecoveryAction::Rejoin).then_some(request.id),
                Err(error) if error.to_string() == logged => {}
                Err(error) => {
                    logged = error.to_string();
                    tracing::warn!(reason = logged, "the request of `kvorum recover` was not carried out");
                }
            }
        }
    }

    async fn handle(&self, dir: &Path, request: &RecoveryRequest) -> Result<(), RequestError> {
        let node = self.node;
        if has_expired(node, request) {
            RecoveryFile::Request.remove(dir)?;
            return Err("it has expired; repeat the command".into());
        }
        if request.action == RecoveryAction::Rejoin {
            let sibling = node.peers.known.lock().sibling.take();
            if let Some(sibling) = sibling {
                node.transport.stop();
                node.shared.supersede(Verdict::Rejoining, &sibling);
            }
            return Ok(());
        }
        let survey = self.survey(request.id).await?;
        // The member may have been fenced meanwhile. From here on, the peer monitor does not run in between.
        if node.shared.has_failed_or_was_removed() {
            return Ok(());
        }
        let reply = || Ok::<_, RequestError>(RecoveryFile::Reply.write(dir, &serde_json::to_vec(&survey)?)?);
        match (request.action, survey.check(&request.lost)) {
            (RecoveryAction::Recover, Ok(roster)) => {
                let written = self.write_plan(dir, request, &roster);
                let replied = written.and_then(|()| reply());
                // It may exist although its directory could not be synced.
                if RecoveryFile::Plan.exists(dir) {
                    fail::fail_point!("after-recovery-plan");
                    tracing::warn!(
                        lost = join_names(&roster.lost),
                        "restarting in order to recover the cluster"
                    );
                    node.shared.stop_for_recovery("the next start recovers the cluster".to_owned());
                }
                replied
            }
            (RecoveryAction::Recover, Err(refusal)) => {
                if !refusal.may_pass() {
                    RecoveryFile::Request.remove(dir)?;
                }
                reply().and(Err(refusal.into()))
            }
            _ => reply(),
        }
    }

    async fn survey(&self, request: u64) -> Result<Survey, RequestError> {
        let (node, replicated, mut survey) = (self.node, self.node.state.load_full(), Survey::default());
        let (members, sites) =
            members_at_log_end(&replicated.store, &node.peers.wal, node.shared.commit_index())?;
        (survey.request, survey.own) = (request, node.peers.status());
        survey.own.members.clone_from(&members);
        survey.answers = Some(StatusPoller::ask_once(self.tls.clone(), survey.other_urls()).await);
        // A leader may have appeared during the wait.
        survey.own = node.peers.status();
        (survey.own.members, survey.own.sites) = (members, sites);
        let mut facts = MemberFacts::default();
        facts.revision = replicated.mvcc.revision().0;
        facts.leased_keys =
            replicated.leases.ids().into_iter().map(|id| replicated.leases.key_count(id)).sum();
        (facts.grows_back, facts.is_disk_low) = (self.grows_back, node.write_space.is_disk_low());
        facts.lag = node.shared.lag();
        survey.facts = Some(facts);
        survey.has_sibling = node.peers.has_split_brain() && node.peers.known.lock().sibling.is_some();
        Ok(survey)
    }

    fn write_plan(
        &self,
        dir: &Path,
        request: &RecoveryRequest,
        roster: &RecoveryRoster,
    ) -> Result<(), RequestError> {
        let (node, mut options) = (self.node, RecoveryOptions::default());
        (options.revision_bump, options.keeps_leases) = (request.revision_bump, request.keeps_leases);
        let replicated = node.state.load();
        (options.committed_revision, options.committed_v2_index) =
            (replicated.mvcc.revision().0, replicated.v2.index());
        options.survivors = roster.survivors.iter().map(|member| member.id).collect();
        let own =
            node.state.load().members.get(node.peers.identity.member).ok_or("this member was removed")?;
        let plan = ForkPlan::new(HistoryId(rand::random()), own, node.shared.term(), Some(options));
        fail::fail_point!("before-recovery-plan");
        Ok(RecoveryFile::Plan.write(dir, &serde_json::to_vec(&plan)?)?)
    }
}

fn read_request(node: &Node) -> Option<RecoveryRequest> {
    serde_json::from_slice(&RecoveryFile::Request.read(node.shared.member_dir()?).ok()??).ok()
}

fn has_expired(node: &Node, request: &RecoveryRequest) -> bool {
    wall_ms(&*node.peers.clock) > request.expires_at_ms
}

/// Whether the operator has allowed this member to move its data aside, before it had met the recovered cluster.
pub(crate) fn may_rejoin(node: &Node) -> bool {
    read_request(node)
        .is_some_and(|request| request.action == RecoveryAction::Rejoin && !has_expired(node, &request))
}

/// Tells the former members about the new history, because they may no longer ask this member. Runs until it is dropped.
pub(crate) async fn announce(node: &Node, tls: Option<Arc<tls::Client>>) {
    // Each task announces to one URL, so one that hangs delays no other.
    let (mut tasks, mut urls) = (JoinSet::new(), Vec::<String>::new());
    loop {
        let record = apply::load_recovery_record(&node.state.load().store).ok().flatten();
        let former = record.map(|_| node.peers.status().former_members().to_vec()).unwrap_or_default();
        let wanted: Vec<_> = former.into_iter().flat_map(|member| member.peer_urls).collect();
        if wanted != urls {
            tasks.shutdown().await;
            urls = wanted;
            for url in urls.clone() {
                let (peers, tls) = (Arc::clone(&node.peers), tls.clone());
                tasks.spawn(async move {
                    loop {
                        if let Some(answer) = announce_status(&url, &peers.status(), tls.as_deref()).await {
                            peers.report_announcement(answer);
                        }
                        sleep(ANNOUNCE_INTERVAL).await;
                    }
                });
            }
        }
        sleep(ANNOUNCE_INTERVAL).await;
    }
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
