//! The status that this member tells its peers, and the state machine of its life cycle.

use std::sync::Arc;
use std::time::Instant;

use lifecycle::state_machine::{RunAction, RunEvent, Running, Verifier};
use lifecycle::{AdmitError, Handshake, MemberStatus, Phase};
use parking_lot::Mutex;
use raft_node::{BOOTSTRAP_INDEX, BOOTSTRAP_TERM};
use stdx::Clock;
use tokio::sync::{Notify, watch};
use transport::{PeerKey, Proof, PublicKey, Statement};
use types::{HistoryState, Index, MemberCondition, MemberId, Term};
use wal::WalReader;

use crate::state::replicated::{ReplicatedStateCell, history_state};
use crate::state::status::SharedStatus;

/// The sources of this member's status.
pub(crate) struct PeerRegistry {
    /// The part that never changes.
    pub(crate) identity: MemberStatus,
    pub(crate) key: PeerKey,
    /// The secret of that key, until the disk has room for it.
    pub(crate) unsaved_seed: Mutex<Option<[u8; 32]>>,
    pub(crate) state: Arc<ReplicatedStateCell>,
    pub(crate) shared: Arc<SharedStatus>,
    pub(crate) wal: WalReader,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) life_cycle: Mutex<Running>,
    pub(crate) condition: watch::Sender<MemberCondition>,
    /// Wakes the peer monitor.
    pub(crate) changed: Notify,
    /// Wakes the task that looks up keys.
    pub(crate) needs_lookup: Arc<Notify>,
    /// Wakes the requests that wait for that task.
    pub(crate) key_changes: watch::Sender<()>,
}

impl PeerRegistry {
    /// The current status of this member.
    pub(crate) fn status(&self) -> MemberStatus {
        let mut status = self.identity.clone();
        // Read first: a member that installs its first snapshot must not seem to have entries without their history.
        status.applied = self.shared.applied_index();
        let replicated = self.state.load();
        self.add_handshake(&mut status);
        let is_unused = status.handshake.last_entry.1 == Index(BOOTSTRAP_INDEX)
            && self.shared.term() <= Term(BOOTSTRAP_TERM);
        status.phase = if is_unused { Phase::Bootstrapped } else { Phase::Running };
        (status.members, status.sites) = (replicated.members.list(), replicated.members.sites());
        // A row that cannot be read claims nothing, and the next request reports the damage.
        let conversion = apply::EtcdConversionRecord::load(&replicated.store).ok().flatten();
        status.awaited = conversion.map_or_default(|record| record.awaited);
        describe_history(&replicated.store, &mut status);
        (status.restore_hash, status.is_corrupt) =
            (replicated.restored_data_hash(), self.shared.is_corrupt());
        status.leader_urls =
            replicated.members.get(self.shared.leader()).map_or_default(|leader| leader.peer_urls);
        status.has_had_leader = self.shared.leader_changes() > 0;
        status
    }

    pub(crate) fn handshake(&self) -> Handshake {
        let mut status = MemberStatus::default();
        self.add_handshake(&mut status);
        status.handshake
    }

    fn add_handshake(&self, status: &mut MemberStatus) {
        let last = self.wal.last_index();
        status.handshake.last_entry = (Term(self.wal.term(last).unwrap_or_default()), Index(last));
        self.life_cycle.lock().describe(Instant::now(), status);
    }

    /// See [`Running::admit`].
    pub(crate) fn admit(
        &self,
        member: MemberId,
        history: Option<HistoryState>,
        handshake: Handshake,
    ) -> Result<(), AdmitError> {
        let (own, mut peer) = (self.status(), MemberStatus::default());
        (peer.member, peer.history, peer.handshake) = (member, history, handshake);
        self.life_cycle.lock().admit(Instant::now(), own, &peer)?;
        self.changed.notify_one();
        Ok(())
    }

    pub(crate) fn step(&self, event: RunEvent) -> Vec<RunAction> {
        self.life_cycle.lock().step(Instant::now(), event)
    }

    /// Passes on an event of another thread, which the next tick acts on.
    pub(crate) fn report(&self, event: RunEvent) {
        let actions = self.step(event);
        debug_assert!(actions.is_empty(), "{actions:?}");
        self.changed.notify_one();
    }

    /// See [`Running::authenticate`].
    pub(crate) fn authenticate(&self, member: MemberId, proof: Option<&Proof>) -> bool {
        let verifier = proof.map(|proof| |key: &PublicKey| proof.is_signed_by(key));
        let verifier = verifier.as_ref().map(|verifier| verifier as Verifier<'_>);
        let result = self.life_cycle.lock().authenticate(Instant::now(), member, verifier);
        if result.needs_lookup {
            self.needs_lookup.notify_one();
        }
        result.is_accepted
    }

    /// See [`Running::receive_announcement`].
    pub(crate) fn receive_announcement(&self, json: &[u8], signature: &str) {
        let status = serde_json::from_slice::<MemberStatus>(json).ok();
        let Some(status) = status.filter(|status| status.cluster == self.identity.cluster) else { return };
        let process = self.identity.process.unwrap_or_default();
        let proof = Proof::new(Statement::Announcement { process, status: json }, signature);
        self.life_cycle.lock().receive_announcement(Instant::now(), status, &|key| proof.is_signed_by(key));
        self.needs_lookup.notify_one();
    }

    pub(crate) fn lag(&self) -> Option<std::time::Duration> {
        self.life_cycle.lock().lag(Instant::now())
    }

    pub(crate) fn has_split_brain(&self) -> bool {
        self.life_cycle.lock().has_split_brain(Instant::now())
    }
}

/// Adds to `status` the history of the data in `store`, and where that comes from.
pub(crate) fn describe_history(store: &backend::Store, status: &mut MemberStatus) {
    status.history = history_state(store);
    let Some(history) = apply::load_cluster_history(store).ok().flatten() else { return };
    status.parent = history.parent;
    // A forced start begins another history, which fences nobody by this record.
    status.recovery =
        apply::load_recovery_record(store).ok().flatten().filter(|record| record.history == history.id);
}

/// The wall clock, in milliseconds since 1970.
pub(crate) fn wall_ms(clock: &dyn Clock) -> u64 {
    (clock.wall_ns() / 1_000_000) as u64
}
