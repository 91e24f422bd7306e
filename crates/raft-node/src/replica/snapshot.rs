//! Snapshots between members: the leader offers one, the follower's owner fetches it, and then raft installs it.
//!
//! raft's snapshot message contains only a reference. It is withheld from raft until the files have been fetched, and
//! treated as a heartbeat until then.

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, SnapshotStatus, StateRole};
use types::MemberId;

use crate::message::{Envelope, MessageBody};
use crate::replica::Replica;
use crate::snapshot::{SnapshotMeta, SnapshotOffer};
use crate::storage::fetch::{EntryFetch, FetchedEntries};

impl<W, R> Replica<W, R> {
    /// A snapshot has been fetched and can be installed.
    pub fn snapshot_fetched(&mut self, offer: SnapshotOffer) {
        let snapshots = &mut self.snapshots;
        if snapshots.fetching.as_ref() == Some(&offer.mark) {
            snapshots.fetching = None;
        }
        if snapshots.fetched.as_ref().is_none_or(|fetched| fetched.mark.index < offer.mark.index) {
            snapshots.fetched = Some(offer);
        }
    }

    /// A snapshot cannot be fetched. Tells the leader to offer another one.
    #[allow(clippy::needless_pass_by_value, reason = "the caller returns the offer that it was given")]
    pub fn snapshot_failed(&mut self, offer: SnapshotOffer) {
        if self.snapshots.fetching.as_ref() == Some(&offer.mark) {
            self.snapshots.fetching = None;
        }
        let index = offer.mark.index.0;
        self.queue_message(offer.from, MessageBody::SnapshotFailed { index });
    }

    pub(crate) fn receive_snapshot(&mut self, message: Message) {
        if message.term < self.node.raft.term {
            return;
        }
        let mark = SnapshotMeta::from_raft(message.get_snapshot());
        let mut heartbeat =
            Message { from: message.from, to: message.to, term: message.term, ..Message::default() };
        heartbeat.set_msg_type(MessageType::MsgHeartbeat);
        self.step_raft(heartbeat);
        let log = &self.node.raft.raft_log;
        if mark.index.0 <= log.committed || log.match_term(mark.index.0, mark.term.0) {
            // The log already contains the snapshot, so raft only acknowledges it.
            return self.step_raft(message);
        }
        if !mark.is_valid_for_member(self.id) {
            tracing::warn!(from = %MemberId(message.from), "ignored a snapshot that excludes this member");
            return;
        }
        let is_known = |known: &SnapshotMeta| *known == mark;
        let snapshots = &mut self.snapshots;
        if snapshots.fetching.as_ref().is_some_and(is_known)
            || snapshots.fetched.as_ref().is_some_and(|fetched| is_known(&fetched.mark))
        {
            return;
        }
        snapshots.fetching = Some(mark.clone());
        snapshots.offers.push(SnapshotOffer { from: MemberId(message.from), mark });
    }

    /// Sets whether the disk is full. If it is, this member ignores entries and snapshots as if they had been lost on
    /// the network, until there is free space again. It still follows, votes and answers reads, but it should not be
    /// the leader: see [`Driver::transfer_leadership`](crate::Driver::transfer).
    pub fn set_disk_full(&mut self, full: bool) {
        self.backpressure.set_disk_full(full);
    }

    /// Accepts this many more bytes of entries although the disk is full, because the WAL has space for them. A cluster
    /// in which most disks are full can then still commit the deletes and compactions that free them.
    pub fn set_full_disk_allowance(&mut self, bytes: usize) {
        let log = &self.node.raft.raft_log;
        self.backpressure.set_full_disk_allowance(bytes, log.persisted >= log.last_index());
    }

    /// Passes a fetched snapshot to raft, as if the current leader had sent it: a snapshot contains only committed
    /// entries, so any leader could have. Waits until all committed entries that were delivered have been applied.
    /// Otherwise, a later membership change from one of them would be applied to the members of the snapshot, which
    /// already include it.
    pub(crate) fn step_fetched_snapshot(&mut self) {
        let raft = &self.node.raft;
        if self.snapshots.fetched.is_none()
            || raft.state != StateRole::Follower
            || self.leader() == MemberId(0)
            || !self.backpressure.is_all_applied()
            || raft.snap().is_some()
        {
            return;
        }
        let Some(offer) = self.snapshots.fetched.take() else { return };
        let mut message =
            Message { from: raft.leader_id, to: self.id.0, term: raft.term, ..Message::default() };
        message.set_msg_type(MessageType::MsgSnapshot);
        message.set_snapshot(offer.mark.to_raft());
        self.step_raft(message);
        self.refresh_members();
    }

    /// A follower could not fetch a snapshot from this leader.
    pub(crate) fn receive_snapshot_failed(&mut self, from: MemberId, index: u64) {
        let offered = self.node.raft.prs().get(from.0).is_some_and(|progress| {
            progress.state == ProgressState::Snapshot && progress.pending_snapshot == index
        });
        if self.is_leader() && offered {
            self.snapshots.offered.remove(&from.0);
            self.node.report_snapshot(from.0, SnapshotStatus::Failure);
        }
    }

    /// raft sends an offer only once and waits forever. But it can get lost, or the receiver may have restarted.
    pub(crate) fn resend_snapshot_offers(&mut self, every_ticks: u64) {
        if self.snapshots.offered.is_empty() {
            return;
        }
        let (raft, is_leader) = (&self.node.raft, self.is_leader());
        let (mut again, mut redundant) = (Vec::new(), Vec::new());
        self.snapshots.offered.retain(|to, (message, ticks)| {
            let index = message.get_snapshot().get_metadata().index;
            let progress = raft.prs().get(*to).filter(|progress| {
                progress.state == ProgressState::Snapshot && progress.pending_snapshot == index
            });
            let open = is_leader && message.term == raft.term && progress.is_some();
            if open && progress.is_some_and(|progress| progress.matched >= index) {
                // A late rejection made raft offer a snapshot that the member had already acknowledged. The member
                // acknowledges it again, but raft ignores that, and would send neither entries nor another offer.
                redundant.push(*to);
                return false;
            }
            *ticks += 1;
            if open && ticks.is_multiple_of(every_ticks) {
                again.push(message.clone());
            }
            open
        });
        for to in redundant {
            self.node.report_snapshot(to, SnapshotStatus::Finish);
        }
        let from = self.id;
        let envelopes = again.into_iter().map(|message| Envelope {
            from,
            to: MemberId(message.to),
            body: MessageBody::Raft(message),
        });
        self.outbox.extend(envelopes);
    }
}

impl<W, R> Replica<W, R> {
    /// From now on, entries for other members are read through [`Replica::take_entry_fetches`].
    pub fn enable_async_fetch(&mut self) {
        self.node.mut_store().async_reads.enable();
    }

    /// Returns the reads to be done. Each result must be passed to [`Replica::on_entries_fetched`].
    pub fn take_entry_fetches(&mut self) -> Vec<EntryFetch> {
        let view = self.node.mut_store();
        let reader = view.wal_reader().clone();
        view.async_reads.take_pending_fetches(&reader)
    }

    /// Accepts the result of a read.
    pub fn on_entries_fetched(&mut self, fetched: FetchedEntries) {
        let (error, waiting) = self
            .node
            .mut_store()
            .async_reads
            .store_fetched_entries(fetched, self.backpressure.plan.cached_log_reads);
        if let Some(error) = error {
            self.set_fatal_error(error);
        }
        for context in waiting {
            self.node.on_entries_fetched(context);
        }
    }
}
