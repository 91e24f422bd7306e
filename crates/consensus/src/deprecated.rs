//! Names of earlier releases.

#![allow(deprecated, reason = "they refer to each other")]

use std::time::Duration;

use bytes::Bytes;
use types::{Index, MemberId};
use wal::{Batch, Wal};

use crate::driver::{Driver, DriverError, QueueError, ReplicaHandle};
use crate::mailbox::{Closed, Mailbox};
use crate::message::{Envelope, PeerChannel};
use crate::proposal::ProposalKind;
use crate::replica::{Replica, WalAppend};
use crate::snapshot::SnapshotMeta;
use crate::status::RaftState;
use crate::storage::LogError;
use crate::{EntryFetch, FetchedEntries, MemberChange, Output};

#[deprecated(note = "use `DriverError` and `QueueError`")]
pub use crate::driver::{DriverError as Failure, QueueError as Refused};
#[deprecated(note = "use `PeerChannel`")]
pub use crate::message::PeerChannel as Lane;
#[deprecated(note = "use `MemberChange`, `ProposalKind` and `ProposeError`")]
pub use crate::proposal::{MemberChange as Change, ProposalKind as Kind, ProposeError as NotTaken};

#[deprecated(note = "use `persist_appends`")]
pub fn write_down(
    wal: &mut Wal,
    batch: &mut Batch,
    appends: impl Iterator<Item = WalAppend>,
    install: impl FnMut(&SnapshotMeta) -> Result<(), String>,
) -> Result<Option<u64>, DriverError> {
    crate::driver::wal_writer::persist_appends(wal, batch, appends, install)
}

#[deprecated(note = "use `RaftState`")]
pub type Standing = RaftState;
#[deprecated(note = "use `CommittedEntry`")]
pub type Committed<W> = crate::proposal::CommittedEntry<W>;
#[deprecated(note = "use `ConfirmedReads`")]
pub type Readable<R> = crate::proposal::ConfirmedReads<R>;
#[deprecated(note = "use `SnapshotMeta`")]
pub type SnapshotMark = SnapshotMeta;
#[deprecated(note = "use `EntryFetch`")]
pub type Fetch = crate::storage::fetch::EntryFetch;
#[deprecated(note = "use `FetchedEntries`")]
pub type Fetched = crate::storage::fetch::FetchedEntries;

/// Steps the replica when it is dropped.
#[deprecated(note = "use `Driver::step`")]
#[must_use = "the replica is stepped when the nudge is dropped"]
pub struct Nudge(Box<dyn Fn() + Send + Sync>);

impl Nudge {
    fn new<W: Send + 'static, R: Send + 'static>(replica: ReplicaHandle<W, R>) -> Self {
        Self(Box::new(move || replica.step()))
    }
}

impl Drop for Nudge {
    fn drop(&mut self) {
        (self.0)();
    }
}

#[doc(hidden)]
impl Envelope {
    #[deprecated(note = "use `channel`")]
    pub fn lane(&self) -> PeerChannel {
        self.channel()
    }
}

#[doc(hidden)]
impl<T> Mailbox<T> {
    #[deprecated(note = "use `push_no_wake`")]
    pub fn leave(&self, item: T) -> Result<(), Closed> {
        self.push_no_wake(item)
    }

    #[deprecated(note = "use `wake`")]
    pub fn rouse(&self) {
        self.wake();
    }

    #[deprecated(note = "use `spin_wait`")]
    pub fn look_out(&self, span: Duration) -> bool {
        self.spin_wait(span)
    }

    #[deprecated(note = "use `try_take`")]
    pub fn take_now(&self, items: &mut Vec<T>) -> bool {
        self.try_take(items)
    }
}

#[doc(hidden)]
impl<W, R> Replica<W, R> {
    #[deprecated(note = "use `fatal_error`")]
    pub fn broken(&mut self) -> Option<LogError> {
        self.fatal_error()
    }

    #[deprecated(note = "use `report_peer_down`")]
    pub fn gone(&mut self, member: MemberId) {
        self.report_peer_down(member);
    }

    #[deprecated(note = "use `broadcast_heartbeat`")]
    pub fn reach_out(&mut self) {
        self.broadcast_heartbeat();
    }

    #[deprecated(note = "use `transfer_leadership`")]
    pub fn transfer(&mut self, member: MemberId) {
        self.transfer_leadership(member);
    }

    #[deprecated(note = "use `skip_commit_broadcast`")]
    pub fn tell_commits_later(&mut self, later: bool) {
        self.skip_commit_broadcast(later);
    }

    #[deprecated(note = "use `drop_pending_requests`")]
    pub fn forget_tickets(&mut self) {
        self.drop_pending_requests();
    }

    #[deprecated(note = "use `batch_threshold_bytes`")]
    pub fn patience_bytes(&mut self) -> usize {
        self.batch_threshold_bytes()
    }

    #[deprecated(note = "use `enable_async_fetch`")]
    pub fn read_aside(&mut self) {
        self.enable_async_fetch();
    }

    #[deprecated(note = "use `raft_state`")]
    pub fn standing(&self) -> RaftState {
        self.raft_state()
    }

    #[deprecated(note = "use `report_applied`")]
    pub fn applied(&mut self, index: Index) {
        self.report_applied(index);
    }

    #[deprecated(note = "use `report_persisted`")]
    pub fn persisted(&mut self, number: u64) {
        self.report_persisted(number);
    }

    #[deprecated(note = "use `report_unreachable`")]
    pub fn unreachable(&mut self, member: MemberId) {
        self.report_unreachable(member);
    }

    #[deprecated(note = "use `apply_conf_change`")]
    pub fn change_applied(&mut self, change: MemberChange) {
        self.apply_conf_change(change);
    }

    #[deprecated(note = "use `next_output`")]
    pub fn output(&mut self) -> Option<Output<W, R>> {
        self.next_output()
    }

    #[deprecated(note = "use `set_cancellation_predicate`")]
    pub fn withdraw_if(&mut self, is_abandoned: fn(&W) -> bool) {
        self.set_cancellation_predicate(is_abandoned);
    }

    #[deprecated(note = "use `on_entries_fetched`")]
    pub fn fetched(&mut self, fetched: FetchedEntries) {
        self.on_entries_fetched(fetched);
    }

    #[deprecated(note = "use `take_entry_fetches`")]
    pub fn fetches(&mut self) -> Vec<EntryFetch> {
        self.take_entry_fetches()
    }
}

#[doc(hidden)]
impl<W: Send + 'static, R: Send + 'static> Driver<W, R> {
    #[deprecated(note = "use `Driver::queue_proposal` and `Driver::step`")]
    pub fn propose(&self, data: Bytes, kind: ProposalKind, ticket: W) -> Result<Option<Nudge>, QueueError> {
        Ok(self.queue_proposal(data, kind, ticket)?.then(|| Nudge::new(self.replica_handle())))
    }

    #[deprecated(note = "use `Driver::queue_read` and `Driver::step`")]
    pub fn read(&self, ticket: R) -> Result<Option<Nudge>, QueueError> {
        Ok(self.queue_read(ticket)?.then(|| Nudge::new(self.replica_handle())))
    }

    #[deprecated(note = "use `transfer_leadership`")]
    pub fn transfer(&self, member: MemberId) {
        self.transfer_leadership(member);
    }

    #[deprecated(note = "use `release_wal_entries`")]
    pub fn release(&self, index: Index) {
        self.release_wal_entries(index);
    }
}

#[doc(hidden)]
impl<W: Send + 'static, R: Send + 'static> ReplicaHandle<W, R> {
    #[deprecated(note = "use `report_peer_down`")]
    pub fn gone(&self, member: MemberId) {
        self.report_peer_down(member);
    }

    #[deprecated(note = "use `broadcast_heartbeat`")]
    pub fn reach_out(&self) {
        self.broadcast_heartbeat();
    }

    #[deprecated(note = "use `report_unreachable`")]
    pub fn unreachable(&self, member: MemberId) {
        self.report_unreachable(member);
    }

    #[deprecated(note = "use `apply_conf_change`")]
    pub fn change_applied(&self, change: MemberChange) {
        self.apply_conf_change(change);
    }
}

#[deprecated(note = "use `WalAppend`")]
pub type Append = crate::WalAppend;
#[deprecated(note = "use `entry_commands`")]
pub fn commands_in(entry: wal::Entry) -> bytes::Bytes {
    crate::entry_commands(entry)
}

#[doc(hidden)]
impl SnapshotMeta {
    #[deprecated(note = "use `has_member`")]
    pub fn has(&self, member: MemberId) -> bool {
        self.has_member(member)
    }
}

#[doc(hidden)]
impl WalAppend {
    #[deprecated(note = "use `add_to_batch`")]
    pub fn write_into(&self, batch: &mut wal::Batch) {
        self.add_to_batch(batch);
    }
}

impl crate::ReplicaStatus {
    #[deprecated(note = "use `connected_transfer_target`")]
    pub fn transfer_target(&self) -> Option<MemberId> {
        let candidates = self.peers.iter().filter(|peer| peer.active && !peer.learner);
        candidates.max_by_key(|peer| peer.matched).map(|peer| peer.id)
    }
}
