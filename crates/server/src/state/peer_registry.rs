//! What this member knows about its peers outside of the log, and the status that it tells them.
//!
//! INVARIANT: the recorded directory of a member is never replaced.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bootstrap::{DirectoryMismatch, Handshake, MemberStatus, PeerRecords, Phase, Successor};
use consensus::{BOOTSTRAP_INDEX, BOOTSTRAP_TERM};
use parking_lot::Mutex;
use stdx::Clock;
use tokio::sync::Notify;
use types::{HistoryState, Index, MemberId, Term};
use wal::WalReader;

use crate::state::replicated::{ReplicatedStateCell, history_state};
use crate::state::status::SharedStatus;

/// With more directories than this, those of former members are forgotten. They all travel in one header.
const DIRECTORIES_MAX: usize = 64;
/// The maximum number of statuses that wait for the peer monitor. Their senders repeat them.
const ANNOUNCEMENTS_MAX: usize = 16;
/// A split brain counts as ended if the other side is not seen for this long.
const SPLIT_BRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The sources of this member's status.
pub(crate) struct PeerRegistry {
    /// The part that never changes.
    pub(crate) identity: MemberStatus,
    pub(crate) state: Arc<ReplicatedStateCell>,
    pub(crate) shared: Arc<SharedStatus>,
    pub(crate) wal: WalReader,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) known: Mutex<PeerKnowledge>,
    /// Wakes the peer monitor.
    pub(crate) changed: Notify,
}

/// What handshakes and the peer monitor have found out.
#[derive(Default)]
pub(crate) struct PeerKnowledge {
    pub(crate) records: PeerRecords,
    /// Since when the cluster has had a quorum, if it has one now.
    pub(crate) quorum_since: Option<Instant>,
    /// The same as a peer has reported it, and when.
    pub(crate) peer_quorum: Option<(Instant, Instant)>,
    /// The peers whose last answer to a stream was that this member is removed.
    pub(crate) removed_by: BTreeSet<MemberId>,
    pub(crate) split_brain_seen_at: Option<Instant>,
    /// The other side of that split brain, if one of the two was recovered.
    pub(crate) sibling: Option<Successor>,
    /// The statuses that recovered members have sent, and the answers to this member's announcements.
    pub(crate) announcements: Vec<MemberStatus>,
}

impl PeerRegistry {
    /// The current status of this member.
    pub(crate) fn status(&self) -> MemberStatus {
        let mut status = self.identity.clone();
        // Read first: a member that installs its first snapshot must not seem to have entries without their history.
        status.applied = self.shared.applied_index();
        let replicated = self.state.load();
        status.handshake = self.handshake();
        let is_unused = status.handshake.last_entry.1 == Index(BOOTSTRAP_INDEX)
            && self.shared.term() <= Term(BOOTSTRAP_TERM);
        status.phase = if is_unused { Phase::Bootstrapped } else { Phase::Running };
        (status.members, status.sites) = (replicated.members.list(), replicated.members.sites());
        // A row that cannot be read claims nothing, and the next request reports the damage.
        let conversion = apply::EtcdConversionRecord::load(&replicated.store).ok().flatten();
        status.awaited = conversion.map(|record| record.awaited).unwrap_or_default();
        describe_history(&replicated.store, &mut status);
        (status.restore_hash, status.is_corrupt) =
            (replicated.restored_data_hash(), self.shared.is_corrupt());
        status.leader_urls =
            replicated.members.get(self.shared.leader()).map(|leader| leader.peer_urls).unwrap_or_default();
        status.has_had_leader = self.shared.leader_changes() > 0;
        let age = |forced_at| wall_ms(&*self.clock).checked_sub(forced_at).map(Duration::from_millis);
        status.fork_age = status.handshake.records.forced_at_ms.and_then(age);
        status
    }

    pub(crate) fn handshake(&self) -> Handshake {
        let (last, mut handshake) = (self.wal.last_index(), Handshake::default());
        handshake.last_entry = (Term(self.wal.term(last).unwrap_or_default()), Index(last));
        let known = self.known.lock();
        handshake.records = known.records.clone();
        handshake.quorum_age = known.quorum_since.map(|since| since.elapsed());
        handshake
    }

    /// Decides whether Raft messages may be exchanged with `member`, and if so, learns what it knows.
    pub(crate) fn admit(
        &self,
        member: MemberId,
        history: Option<HistoryState>,
        handshake: Handshake,
    ) -> Result<(), DirectoryMismatch> {
        let (mut own, mut peer) = (self.status(), MemberStatus::default());
        (peer.member, peer.history, peer.handshake) = (member, history, handshake);
        let mut known = self.known.lock();
        own.handshake.records.clone_from(&known.records);
        own.check_directories(&peer)?;
        let is_listed =
            |id: &MemberId| *id == own.member || own.members.iter().any(|listed| listed.id == *id);
        let records = &mut known.records;
        records.merge(&peer.handshake.records);
        if records.directories.len() > DIRECTORIES_MAX {
            records.directories.retain(|id, _| *id == member || is_listed(id));
        }
        // The quorum is the cluster's, so it outlasts the restart of one member after the other.
        let theirs = peer.handshake.quorum_age.and_then(|age| Instant::now().checked_sub(age));
        known.peer_quorum = theirs.map(|since| (since, Instant::now())).or(known.peer_quorum);
        known.removed_by.remove(&member);
        self.changed.notify_one();
        Ok(())
    }

    /// `peer` has refused a stream because this member is removed. The peer monitor finds out whether that counts.
    pub(crate) fn report_removal(&self, peer: MemberId) {
        if self.known.lock().removed_by.insert(peer) {
            self.changed.notify_one();
        }
    }

    /// Passes a status from outside of the member list to the peer monitor.
    pub(crate) fn report_announcement(&self, status: MemberStatus) {
        let mut known = self.known.lock();
        if known.announcements.len() < ANNOUNCEMENTS_MAX && status.cluster == self.identity.cluster {
            known.announcements.push(status);
            self.changed.notify_one();
        }
    }

    /// Both this member's cluster and that of `peer` serve, after a recovery in one of them.
    pub(crate) fn report_sibling(&self, own: &MemberStatus, peer: &MemberStatus) {
        if !self.has_split_brain() {
            tracing::error!(
                { "remote-peer-id" } = %peer.member,
                "split brain: two histories of this cluster accept writes after a recovery. Choose one to keep, and run \
                 `kvorum recover --rejoin` only beside the members of the other"
            );
        }
        let mut known = self.known.lock();
        (known.split_brain_seen_at, known.sibling) = (Some(Instant::now()), Some(Successor::new(own, peer)));
    }

    /// Both this member's cluster and that of `peer` serve, after a forced start in one of them.
    pub(crate) fn report_split_brain(&self, peer: MemberId) {
        if !self.has_split_brain() {
            tracing::error!(
                { "remote-peer-id" } = %peer,
                "split brain: a member was started with --force-new-cluster while its cluster had a quorum, and both accept \
                 writes. Stop the forced member, move its data directory aside, and replace it"
            );
        }
        self.known.lock().split_brain_seen_at = Some(Instant::now());
    }

    pub(crate) fn has_split_brain(&self) -> bool {
        self.known.lock().split_brain_seen_at.is_some_and(|at| at.elapsed() < SPLIT_BRAIN_TIMEOUT)
    }
}

/// Adds to `status` the history of the data in `store`, and where that comes from.
pub(crate) fn describe_history(store: &store::Store, status: &mut MemberStatus) {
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
