//! While a peer is not connected, asks the others for their status, and lets [`decide`] say whether this member may go on.
//! It also stores what handshakes have taught the member, so that no stream waits for the disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bootstrap::decision::{
    Answer, BackupState, Decision, DirectoryState, RefuseReason, Reply, StartFlags, Verdict, decide,
    forked_members, refused_forces,
};
use bootstrap::recovery::join_names;
use bootstrap::{PeerRecords, StatusPoller};
use stdx::error_chain;
use tokio::time::timeout;
use types::{MemberId, MemberRecord};

use crate::node::Node;
use crate::tasks::{learner_lag, recovery, sites};

/// The pause between two requests to one peer.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A process that was paused for longer cannot say that its cluster had a quorum meanwhile.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// A lost quorum is logged after this time,
const NO_QUORUM_DELAY: Duration = Duration::from_secs(10);
/// and then at this interval.
const NO_QUORUM_LOG_INTERVAL: Duration = Duration::from_mins(1);

struct PeerMonitor<'a> {
    node: &'a Node,
    poller: StatusPoller,
    /// The URLs that are being asked, and the peers that reported a removal when that began.
    asked: (Vec<String>, BTreeSet<MemberId>),
    observed_at: Instant,
    /// When a peer was last seen without a connection.
    incomplete_at: Option<Instant>,
    /// When the lost quorum is logged next.
    no_quorum_log_at: Option<Instant>,
    saved: PeerRecords,
    has_save_failed: bool,
}

/// Runs until the member stops.
pub(crate) fn run(node: &Node, tls: Option<Arc<tls::Client>>, saved: PeerRecords, grows_back: bool) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return node.shared.stop_with_failure(error_chain(&error)),
    };
    let poller = StatusPoller::new(tls.clone(), POLL_INTERVAL);
    let requests = recovery::RequestHandler { node, tls: tls.clone(), grows_back };
    let asked = (Vec::new(), BTreeSet::new());
    let mut monitor = PeerMonitor {
        node,
        poller,
        asked,
        observed_at: Instant::now(),
        incomplete_at: None,
        no_quorum_log_at: None,
        saved,
        has_save_failed: false,
    };
    runtime.block_on(async {
        tokio::select! {
            () = monitor.watch() => {}
            () = learner_lag::measure(node) => {}
            () = super::memory_capacity::run(node) => {}
            () = sites::run(node) => {}
            () = requests.run() => {}
            () = recovery::announce(node, tls) => {}
            () = node.shared.wait_stopping() => {}
        }
    });
    monitor.save_records();
    runtime.shutdown_background();
}

impl PeerMonitor<'_> {
    async fn watch(&mut self) {
        while !self.node.shared.has_failed_or_was_removed() {
            self.observe_connections();
            self.check_answers().await;
            self.save_records();
            self.observed_at = Instant::now();
            tokio::select! {
                () = self.poller.changed() => {}
                () = self.node.peers.changed.notified() => {}
            }
        }
    }

    /// Tracks the quorum, and chooses whom to ask.
    fn observe_connections(&mut self) {
        let (node, me) = (self.node, self.node.peers.identity.member);
        let (members, peers) = (node.state.load().members.list(), node.transport.peers());
        let is_connected =
            |id| id == me || peers.iter().any(|peer| peer.id == id && peer.connected_since.is_some());
        let (present, absent): (Vec<_>, Vec<_>) =
            members.iter().filter(|member| !member.learner).partition(|voter| is_connected(voter.id));
        // An election is no loss of the quorum.
        let has_quorum = node.shared.leader() != MemberId(0) || present.len() > absent.len();
        self.log_lost_quorum(has_quorum, &absent);
        let mut known = node.peers.known.lock();
        known.records.retain_absent(|id| !is_connected(*id) && !node.state.load().members.is_removed(*id));
        let own = known.quorum_since.filter(|_| self.observed_at.elapsed() < PAUSE_MAX);
        let inherited =
            known.peer_quorum.filter(|(_, heard)| heard.elapsed() < PAUSE_MAX).map(|(since, _)| since);
        known.quorum_since =
            has_quorum.then(|| own.into_iter().chain(inherited).min().unwrap_or_else(Instant::now));

        if !members.iter().all(|member| is_connected(member.id)) {
            self.incomplete_at = Some(Instant::now());
        }
        // Streams that keep breaking must not cancel each request. Its own URL tells a copy that the original runs.
        let is_asking = self.incomplete_at.is_some_and(|at| at.elapsed() < POLL_INTERVAL);
        let asked = members.iter().filter(|_| is_asking);
        let wanted = (asked.flat_map(|member| member.peer_urls.clone()).collect(), known.removed_by.clone());
        if self.asked != wanted {
            self.asked = wanted;
            self.poller.clear();
            self.poller.ask_as_member_of(node.peers.identity.cluster);
            self.poller.ask(self.asked.0.clone());
        }
    }

    fn log_lost_quorum(&mut self, has_quorum: bool, absent: &[&MemberRecord]) {
        let now = Instant::now();
        if has_quorum {
            self.no_quorum_log_at = None;
        } else if now >= *self.no_quorum_log_at.get_or_insert(now + NO_QUORUM_DELAY) {
            self.no_quorum_log_at = Some(now + NO_QUORUM_LOG_INTERVAL);
            tracing::warn!(
                unreachable = join_names(absent.iter().copied()),
                "this member has no quorum: start the unreachable members, or repair the network. Only if their data is lost \
                 for good, run `kvorum recover --lost=NAMES` beside this member"
            );
        }
    }

    async fn check_answers(&mut self) {
        let (node, mut answers) = (self.node, self.poller.answers());
        // Without a recorded URL, these count only for the rules about recoveries.
        let announced = std::mem::take(&mut node.peers.known.lock().announcements);
        answers.extend(announced.into_iter().map(|status| Answer::new("", Reply::Status(Box::new(status)))));
        if answers.is_empty() {
            return;
        }
        let own = node.peers.status();
        for answer in &mut answers {
            let mut removers = own.members.iter().filter(|member| self.asked.1.contains(&member.id));
            answer.reports_removal = removers.any(|member| member.peer_urls.contains(&answer.url));
        }
        node.peers.known.lock().records.refused_forces.extend(refused_forces(&own, &answers));
        let forked = forked_members(&own, &answers);
        if let Some(sibling) = answers.iter().filter_map(Answer::status).find(|peer| own.is_sibling_of(peer))
        {
            node.peers.report_sibling(&own, sibling);
        }
        let mut flags = StartFlags::default();
        flags.process = own.process.unwrap_or_default();
        match decide(&flags, &DirectoryState::Intact(Box::new(own)), &answers, &BackupState::None) {
            Decision::Refuse(reason) => {
                // Open requests may take some seconds, in which it must not vote.
                node.transport.stop();
                match reason {
                    RefuseReason::Fenced(verdict) => node.shared.fence(verdict),
                    reason => node.shared.stop_with_failure(reason.to_string()),
                }
            }
            Decision::Supersede(verdict, successor) => {
                node.transport.stop();
                let verdict = if recovery::may_rejoin(node) { Verdict::Rejoining } else { verdict };
                node.shared.supersede(verdict, &successor);
            }
            Decision::Restart if !forked.is_empty() => {
                // Connections and a leader can outlast the quorum by a moment, and the record stays.
                if matches!(timeout(PAUSE_MAX, node.read_index()).await, Ok(Ok(Some(_)))) {
                    node.peers.known.lock().records.split_off.extend(&forked);
                    self.save_records();
                    node.peers.report_split_brain(forked[0]);
                }
            }
            _ => {}
        }
    }

    /// On a full disk the member goes on, and tries again.
    fn save_records(&mut self) {
        let records = self.node.peers.known.lock().records.clone();
        let Some(dir) = self.node.shared.member_dir().filter(|_| records != self.saved) else { return };
        match folder::write_peers(dir, &records.encode()) {
            Ok(()) => (self.saved, self.has_save_failed) = (records, false),
            Err(_) if self.has_save_failed => {}
            Err(error) => {
                self.has_save_failed = true;
                tracing::warn!(%error, "cannot record the data directories of the other members; trying again");
            }
        }
    }
}
