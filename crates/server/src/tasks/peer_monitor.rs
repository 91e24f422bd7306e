//! Gives the state machine of the life cycle its ticks, and carries out its actions. No stream waits for the disk that way.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use datadir::RecoveryFile;
use lifecycle::state_machine::{Observation, RunAction, RunEvent};
use lifecycle::{CALL_INTERVAL, StatusPoller, announce_status};
use stdx::error_chain;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::state::peer_registry::wall_ms;
use crate::tasks::{recovery, sites};

/// The longest time between two ticks,
const TICK_INTERVAL: Duration = Duration::from_millis(200);
/// unless the member has been the ready leader of a cluster of one, with nothing to do, for so many ticks. It then has only the
/// requests of `kvorum recover` and its own condition to look after.
const QUIET_TICKS: u32 = 10;
const QUIET_TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for confirming the quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

struct PeerMonitor<'a> {
    node: &'a Arc<Node>,
    tls: Option<Arc<tls::Client>>,
    election: Duration,
    poller: StatusPoller,
    /// The number of peers with a stream at the last tick.
    connected_count: usize,
    /// Each announces to one URL, so one that hangs delays no other.
    announcers: JoinSet<()>,
    /// The actions that are under way: at most one of each kind.
    outcomes: JoinSet<RunEvent>,
    has_save_failed: bool,
    /// Whether it has proposed its own promotion, which may take effect without an outcome.
    is_promoting: bool,
}

/// Runs until the member stops.
pub(crate) fn run(node: &Arc<Node>, tls: Option<Arc<tls::Client>>, election: Duration) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return node.shared.stop_with_failure(error_chain(&error)),
    };
    let (poller, announcers, outcomes) =
        (StatusPoller::new(tls.clone(), CALL_INTERVAL), JoinSet::new(), JoinSet::new());
    let mut monitor = PeerMonitor {
        node,
        tls,
        election,
        poller,
        connected_count: 0,
        announcers,
        outcomes,
        has_save_failed: false,
        is_promoting: false,
    };
    runtime.block_on(async {
        tokio::select! {
            () = monitor.watch() => {}
            () = super::memory_capacity::run(node) => {}
            () = super::initial_auth::run(node) => {}
            () = node.shared.wait_stopping() => {}
        }
    });
    monitor.save_records();
    runtime.shutdown_background();
}

impl PeerMonitor<'_> {
    async fn watch(&mut self) {
        let (node, mut outcome, mut quiet_ticks) = (self.node, None, 0_u32);
        let mut ticks = tokio::time::interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !node.shared.has_failed_or_was_removed() {
            let event = outcome.unwrap_or_else(|| RunEvent::Tick(Box::new(self.observe())));
            if matches!(event, RunEvent::StepTaken(true)) {
                ticks.reset_immediately();
            }
            let is_alone = matches!(&event, RunEvent::Tick(seen)
                if seen.is_ready && seen.is_leader && seen.own.members.len() == 1 && seen.request.is_none());
            let actions = node.peers.step(event);
            let is_quiet = is_alone
                && actions.iter().all(|action| {
                    matches!(
                        action,
                        RunAction::Report(_)
                            | RunAction::SetCutOff(_)
                            | RunAction::SetOutdated(_)
                            | RunAction::SetVerdictPending(_)
                    )
                });
            quiet_ticks = if is_quiet { quiet_ticks.saturating_add(1) } else { 0 };
            if quiet_ticks > QUIET_TICKS {
                ticks.reset_after(QUIET_TICK_INTERVAL);
            }
            for action in actions {
                self.execute(action);
            }
            self.save_records();
            self.audit_promotion();
            outcome = tokio::select! {
                Some(outcome) = self.outcomes.join_next() => Some(outcome.expect("an action does not panic")),
                () = self.poller.changed() => None,
                () = node.peers.changed.notified() => None,
                _ = ticks.tick() => None,
            };
        }
    }

    fn observe(&mut self) -> Observation {
        let (node, dir, mut seen) = (self.node, self.node.shared.member_dir(), Observation::default());
        seen.request = dir.and_then(recovery::read_request);
        seen.has_request_expired =
            seen.request.as_ref().is_some_and(|request| wall_ms(&*node.peers.clock) > request.expires_at_ms);
        seen.is_overruled = dir.is_some_and(|dir| RecoveryFile::Overruled.exists(dir));
        seen.has_force_flag = node.config.cluster.has_force_flag;
        seen.is_replayed = node.shared.applied_index() >= node.shared.commit_index();
        seen.answers = self.poller.answers();
        seen.own = node.peers.status();
        let connected = node.transport.peers().into_iter().filter(|peer| peer.connected_since.is_some());
        seen.connected = connected.map(|peer| peer.id).collect();
        if seen.connected.len() < std::mem::replace(&mut self.connected_count, seen.connected.len()) {
            // A peer that starts again without data waits only briefly for a call.
            self.poller.ask_again_soon();
        }
        seen.removed = node.state.load().members.removed_ids().into_iter().collect();
        seen.is_ahead = !seen.own.has_leader() && node.driver.is_ahead_of_leader();
        seen.election = self.election;
        seen.is_ready = node.shared.is_ready.load(Ordering::Acquire);
        seen.is_leader = node.shared.is_confirmed_leader();
        seen.health = node.health();
        seen.site.clone_from(&node.config.cluster.site);
        let replicated = node.state.load();
        let protects_keys_from_peer_port = replicated.auth.is_enabled()
            || replicated.v2_auth.is_enabled()
            || node.config.auth.is_peer_port_more_open;
        seen.trusts_unknown_peers =
            !protects_keys_from_peer_port || !node.handles.is_peer_port_open.load(Ordering::Relaxed);
        seen
    }

    fn execute(&mut self, action: RunAction) {
        let (node, tls) = (Arc::clone(self.node), self.tls.clone());
        if matches!(action, RunAction::Supersede(..) | RunAction::Fence(_) | RunAction::Exit(_)) {
            // Open requests may take some seconds, in which it must not vote.
            node.transport.stop();
        }
        match action {
            RunAction::Ask(urls) => {
                self.poller.clear();
                self.poller.ask_as_member_of(node.peers.identity.cluster);
                self.poller.ask(urls);
            }
            RunAction::Announce(urls) => {
                self.announcers =
                    urls.into_iter().map(|url| announce(Arc::clone(&node), url, tls.clone())).collect();
            }
            RunAction::CheckAnnouncements(urls) => {
                self.spawn(
                    async move { RunEvent::AnnouncementsChecked(StatusPoller::ask_once(tls, urls).await) },
                );
            }
            RunAction::ConfirmQuorum => self.spawn(async move {
                let time_max = node.transport.with_round_trips(CONFIRM_TIMEOUT);
                RunEvent::QuorumChecked(timeout(time_max, is_current(&node)).await == Ok(true))
            }),
            RunAction::MeasureLag => {
                self.spawn(async move { RunEvent::LagMeasured(is_current(&node).await) });
            }
            RunAction::SurveySites => self.spawn(async move {
                let survey = sites::survey(&node).await;
                node.site_survey.lock().clone_from(&survey);
                RunEvent::SitesSurveyed(survey)
            }),
            RunAction::PublishSite => {
                self.spawn(async move { RunEvent::StepTaken(sites::publish_site(&node).await) });
            }
            RunAction::MoveVote(step) => {
                self.is_promoting |= step == membership::SiteStep::Promote(node.peers.identity.member);
                self.spawn(async move { RunEvent::StepTaken(sites::take_step(&node, step).await) });
            }
            RunAction::SetCutOff(is_cut_off) => {
                node.shared.cut_off.send_replace(is_cut_off);
            }
            RunAction::SetOutdated(is_outdated) => {
                node.shared.outdated.store(is_outdated, Ordering::Relaxed);
            }
            RunAction::SetVerdictPending(is_pending) => {
                node.shared.is_verdict_pending.store(is_pending, Ordering::Relaxed);
            }
            RunAction::StopReplication => node.driver.stop_replication(),
            RunAction::Report(condition) => {
                let condition = node.with_auth_condition(condition);
                node.peers.condition.send_if_modified(|shown| std::mem::replace(shown, condition) != *shown);
            }
            RunAction::Survey(request) => self.spawn(async move {
                match recovery::survey(&node, tls, request).await {
                    Ok(survey) => RunEvent::Surveyed(Box::new(survey)),
                    Err(error) => RunEvent::RequestFailed(error.to_string()),
                }
            }),
            RunAction::Reply(survey) => self.answer_request(|dir| recovery::reply(dir, &survey)),
            RunAction::RemoveRequest => self.answer_request(|dir| Ok(RecoveryFile::Request.remove(dir)?)),
            RunAction::Recover(request, roster, survey) => {
                self.answer_request(|dir| recovery::recover(&node, dir, &request, &roster, &survey));
            }
            RunAction::Supersede(verdict, successor) => node.shared.supersede(verdict, &successor),
            RunAction::Fence(verdict) => node.shared.fence(verdict),
            RunAction::Exit(reason) => node.shared.stop_with_failure(reason.to_string()),
        }
    }

    fn spawn(&mut self, action: impl Future<Output = RunEvent> + Send + 'static) {
        self.outcomes.spawn(action);
    }

    fn audit_promotion(&mut self) {
        let me = &self.node.peers.identity;
        if self.is_promoting && !self.node.state.load().members.is_learner(me.member) {
            self.is_promoting = false;
            self.node.audit_member_change(
                "rejoin",
                "MemberPromote",
                me.member,
                me.name.as_deref().unwrap_or_default(),
            );
        }
    }

    fn answer_request(&self, write: impl FnOnce(&Path) -> Result<(), recovery::RequestError>) {
        if let Some(Err(error)) = self.node.shared.member_dir().map(write) {
            self.node.peers.step(RunEvent::RequestFailed(error.to_string()));
        }
    }

    /// On a full disk the member goes on, and tries again.
    fn save_records(&mut self) {
        let (peers, shared) = (&self.node.peers, &self.node.shared);
        let Some(dir) = shared.member_dir().filter(|_| shared.lost_directory().is_none()) else { return };
        peers.unsaved_seed.lock().take_if(|seed| datadir::write_peer_key(dir, seed).is_ok());
        let Some(records) = peers.life_cycle.lock().unsaved_records() else { return };
        let saved = datadir::write_peers(dir, &records.encode());
        match &saved {
            Ok(()) => drop(peers.step(RunEvent::RecordsSaved(records))),
            Err(_) if self.has_save_failed => {}
            Err(error) => {
                tracing::warn!(%error, "cannot record the data directories of the other members; trying again");
            }
        }
        self.has_save_failed = saved.is_err();
    }
}

async fn is_current(node: &Node) -> bool {
    matches!(node.read_index().await, Ok(Some(_)))
}

async fn announce(node: Arc<Node>, url: String, tls: Option<Arc<tls::Client>>) {
    // The signature is for the process that has answered last.
    let (peers, mut process) = (&node.peers, 0);
    loop {
        let answer = announce_status((&url, process), &peers.status(), &peers.key, tls.as_deref()).await;
        if let Some(answer) = answer.filter(|answer| answer.cluster == peers.identity.cluster) {
            process = answer.process.unwrap_or_default();
            peers.report(RunEvent::AnnouncementAnswered(Box::new(answer)));
        }
        sleep(CALL_INTERVAL).await;
    }
}
