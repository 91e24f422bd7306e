//! The components of a member that requests and background tasks share, and their access to Raft.

pub(crate) mod authorize;
pub(crate) mod bridge_guard;
pub(crate) mod lease;
pub(crate) mod required_auth;
mod token_history;

use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::ApiError;
use command::Command;
use mvcc::ReadError;
use raft_node::{Driver, ProposalKind, QueueError};
use stdx::error_chain;
use tokio::sync::oneshot;
use types::{Author, MemberHealth, MemberId, MembershipError, SiteSurvey};

use crate::config::{Config, Handles};
use crate::lease::forward::LeaseForwarder;
use crate::node::required_auth::RequiredAuthState;
use crate::raft::components::Components;
use crate::state::events::EventLog;
use crate::state::in_flight::InFlightRequests;
use crate::state::peer_registry::PeerRegistry;
use crate::state::read_batch::ReadBatcher;
use crate::state::ticket::{ConfirmedLeader, ReadTicket, WriteTicket};

/// The components of a member that requests and background tasks share: state, Raft, connections, and more.
pub(crate) struct Node {
    pub(crate) components: Components,
    pub(crate) config: Config,
    pub(crate) handles: Handles,
    pub(crate) driver: Driver<WriteTicket, ReadTicket>,
    pub(crate) peers: Arc<PeerRegistry>,
    pub(crate) lease_forwarder: Arc<LeaseForwarder>,
    pub(crate) in_flight: Arc<InFlightRequests>,
    pub(crate) read_batcher: Arc<ReadBatcher>,
    pub(crate) events: parking_lot::Mutex<EventLog>,
    pub(crate) required_auth: RequiredAuthState,
    pub(crate) guest_rights: bridge_guard::GuestRightsCache,
    /// The last survey of the sites, for the metrics.
    pub(crate) site_survey: parking_lot::Mutex<SiteSurvey>,
    /// The id that backups have until the cluster has given its history one.
    pub(crate) provisional_history: types::HistoryId,
    /// Whether this member has found its cluster new, and not all members have been heard since.
    pub(crate) is_cluster_new: std::sync::atomic::AtomicBool,
}

impl Deref for Node {
    type Target = Components;

    fn deref(&self) -> &Components {
        &self.components
    }
}

impl Node {
    /// [`types::LEVEL`], or a lower `--max-level`, but at least [`types::SERVING_LEVEL_MIN`].
    pub(crate) fn announced_level(&self) -> u32 {
        self.config.cluster.max_level.unwrap_or(types::LEVEL).clamp(types::SERVING_LEVEL_MIN, types::LEVEL)
    }

    /// Waits until this member has applied everything that was committed at the time of the call. Returns which
    /// leader was confirmed meanwhile, or `None` if none was confirmed in time.
    pub(crate) async fn read_index(&self) -> Result<Option<ConfirmedLeader>, QueueError> {
        self.queue_read(true).await
    }

    /// Like [`Self::read_index`], but does not wait until anything is applied.
    pub(crate) async fn confirm_leader(&self) -> Result<Option<ConfirmedLeader>, QueueError> {
        self.queue_read(false).await
    }

    async fn queue_read(&self, waits_for_apply: bool) -> Result<Option<ConfirmedLeader>, QueueError> {
        let (release, released) = oneshot::channel();
        if self.driver.queue_read(ReadTicket { release, waits_for_apply })? {
            self.schedule_raft_step();
        }
        Ok(released.await.ok())
    }

    /// The audit record of what this member does by itself. It gets a line if it deletes keys.
    pub(crate) fn own_audit_record(
        &self,
        operation: &'static str,
        api: &'static str,
    ) -> Option<Arc<audit::Record>> {
        let origin = audit::Origin { api, ..audit::Origin::default() };
        let record = audit::Record::new(Arc::clone(self.handles.audit.as_ref()?), origin);
        record.entry().set_operation(operation);
        record.entry().answer(audit::Verdict::Ok);
        Some(record)
    }

    /// Records a change of the members that `--auto-rejoin` or a switchover has made.
    pub(crate) fn audit_member_change(
        &self,
        api: &'static str,
        operation: &'static str,
        member: MemberId,
        name: &str,
    ) {
        if let Some(record) = self.own_audit_record(operation, api) {
            let mut entry = record.entry();
            entry.add_id("target_member", member.0);
            entry.add_text("target_name", name);
            entry.require_line();
        }
    }

    /// Stops acknowledging, voting and changing files, because `path` is gone. The others take the closed port as the end of
    /// its leadership.
    pub(crate) fn abandon_directory(&self, path: &std::path::Path) {
        self.shared.stop_for_lost_directory(path);
        self.transport.stop();
        let store = Arc::clone(&self.state.load().store);
        store.abandon_directory();
        // When RocksDB closes, it writes a new manifest into whatever directory is at its path by then.
        std::mem::forget(store);
    }

    /// Whether the quota or the disk is so full that writes which need space must be rejected.
    pub(crate) fn is_full(&self) -> bool {
        self.quota.is_exceeded() || self.disk.is_low()
    }

    /// Whether this member would refuse its clients, or stop those of the others, if it were a voter.
    pub(crate) fn is_unfit_to_vote(&self) -> bool {
        self.is_full() || self.shared.is_corrupt() || self.memory.is_too_small_to_vote()
    }

    /// What this member answers in a survey of the sites.
    pub(crate) fn health(&self) -> MemberHealth {
        let mut health = MemberHealth {
            applied: self.shared.applied_index(),
            lag: self.peers.lag(),
            is_full: self.is_full() || self.memory.is_too_small_to_vote(),
            is_corrupt: self.shared.is_corrupt(),
            ..MemberHealth::default()
        };
        let allowed = self
            .state
            .load()
            .members
            .validate_site(self.peers.identity.member, self.config.cluster.site.as_ref());
        let sites = self.state.load().members.sites();
        health.unreached =
            sites.site_peers(self.peers.identity.member).find(|peer| self.connected_since(*peer).is_none());
        health.ignores_site = allowed == Err(MembershipError::LastVoter);
        health
    }

    /// Since when there is a connection to this member.
    pub(crate) fn connected_since(&self, member: MemberId) -> Option<Instant> {
        self.transport.peers().into_iter().find(|peer| peer.id == member)?.connected_since
    }

    /// Starts a leadership transfer, unless one to a connected member is in progress. Returns `false` if no other member
    /// can become leader.
    pub(crate) fn transfer_leadership(&self, from: MemberId) -> bool {
        let (status, is_connected) = (self.driver.status(), |member| self.connected_since(member).is_some());
        if is_connected(status.transferee) {
            return true;
        }
        let Some(target) = status.connected_transfer_target(is_connected) else { return false };
        tracing::info!(
            { "local-member-id" } = %from, { "transferee-member-id" } = %target,
            "leadership transfer starting"
        );
        self.driver.transfer_leadership(target);
        true
    }

    /// Proposes a command of the member's own, for which no client waits.
    pub(crate) fn propose_background(&self, command: &Command, kind: ProposalKind, ticket: WriteTicket) {
        self.propose_and_step(command.encode(&Author::Member), kind, ticket);
    }

    /// Proposes a command of the member's own. The caller proposes it again if it has no effect.
    pub(crate) fn propose_without_reply(&self, command: &Command) {
        self.propose_background(command, ProposalKind::Normal, WriteTicket::without_reply());
    }

    /// Proposes an entry of the member's own. `None` if it is refused, or has no outcome within `time_max` and the round trips.
    pub(crate) async fn propose_within(
        &self,
        time_max: Duration,
        data: bytes::Bytes,
        kind: ProposalKind,
    ) -> Option<command::Outcome> {
        let (reply, outcome) = oneshot::channel();
        self.propose_and_step(data, kind, WriteTicket::with_reply(reply));
        tokio::time::timeout(self.transport.with_round_trips(time_max), outcome).await.ok()?.ok()?.ok()
    }

    pub(crate) fn propose_and_step(&self, data: bytes::Bytes, kind: ProposalKind, ticket: WriteTicket) {
        match self.driver.queue_proposal(data, kind, ticket) {
            Ok(true) => self.driver.step(),
            Ok(false) => {}
            Err(_) => {
                tracing::debug!("a background command was not proposed: the member is busy or stopping");
            }
        }
    }

    /// Steps Raft after this thread's other tasks have run: they may queue requests too, and one step serves them all.
    /// It is a task of its own, because the caller is dropped when its client leaves.
    pub(crate) fn schedule_raft_step(&self) {
        let replica = self.driver.replica_handle();
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            replica.step();
        });
    }
}

impl Node {
    /// Converts the error of a failed read. Damage stops the member: there may be more, and others have the data.
    pub(crate) fn handle_read_error(&self, error: ReadError) -> ApiError {
        match error {
            ReadError::Compacted => ApiError::Compacted,
            ReadError::FutureRevision => ApiError::FutureRevision,
            ReadError::TooLarge => ApiError::Unsent,
            damage => {
                self.shared.stop_with_failure(format!(
                    "the database or the disk of this member is damaged: {}; check the disk, remove this member, \
                     move its data directory aside and add it as a new member; if it is the only member, restore a \
                     snapshot",
                    error_chain(&damage)
                ));
                ApiError::Stopped
            }
        }
    }
}
