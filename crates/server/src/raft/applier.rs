//! Applies committed entries: everything that waits is applied as one batch, and then the tickets are answered.
//!
//! This has a thread of its own, so that WAL writes continue while a batch is applied. If the WAL has nothing to write,
//! its thread applies what it has just made durable, because waking another thread would cost more.
//!
//! INVARIANT: only the holder of the state machine's lock takes entries out, so they are applied in order.
//! INVARIANT: a read is released when its read index is applied, and not before, unless it only asks who the leader is.

use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use apply::{AppliedBatch, ApplyError, Entry, Position, StateMachine};
use command::{Effect, Outcome, V2BridgeWriteResult};
use mvcc::{Changes, ReadError};
use parking_lot::{Mutex, MutexGuard};
use raft_node::{
    CommittedEntry, ConfirmedReads, DriverError, Envelope, Mailbox, MemberChange, ProposeError, RaftState,
    ReplicaHandle, Sink, SnapshotMeta, SnapshotOffer,
};
use snap::SnapshotId;
use stdx::{error_chain, panic_text};
use transport::Peer;
use types::{Alarm, AlarmKind, AuthOutcome, MemberId};

use crate::memory::ApplyCanceled;
use crate::metrics::maintenance::MaintenanceMetrics;
use crate::metrics::operations::{OperationCounters, rejected_v2_actions};
use crate::raft::background_job::BackgroundJob;
use crate::raft::components::Components;
use crate::raft::messages::RaftSender;
use crate::raft::snapshot_recv::SnapshotFetcher;
use crate::state::replicated::ReplicatedState;
use crate::state::status::StopCause;
use crate::state::ticket::{ReadTicket, WriteTicket};
use crate::storage::databases::DatabaseGenerations;
use crate::watch::dispatcher::{DispatcherMessage, WatchDispatcher};

/// The maximum size of a batch, in bytes of entries: its database batch is held in memory, and its tickets wait for all
/// of it.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// The same in entries. If each of them changes much, those that remain are prepared again and again.
const BATCH_ENTRIES_MAX: usize = 4096;

/// What consensus delivers.
enum ApplierInput {
    Committed(Vec<CommittedEntry<WriteTicket>>),
    Readable(Vec<ConfirmedReads<ReadTicket>>),
}

/// Applies committed entries.
pub(crate) struct Applier {
    apply_state: Mutex<ApplyState>,
    // Bounded by admission: consensus only delivers what was proposed and is not applied yet.
    deliveries: Mailbox<ApplierInput>,
    context: ApplyContext,
}

/// The components of the member that need to know what was applied.
pub(crate) struct ApplyContext {
    pub(crate) member: MemberId,
    pub(crate) components: Components,
    pub(crate) watch_queue: Arc<WatchDispatcher>,
    pub(crate) replica_handle: ReplicaHandle<WriteTicket, ReadTicket>,
    pub(crate) raft_sender: RaftSender,
    pub(crate) operations: Arc<OperationCounters>,
    pub(crate) work: MaintenanceMetrics,
    pub(crate) fetcher: Arc<SnapshotFetcher>,
    pub(crate) background_jobs: Arc<Mailbox<BackgroundJob>>,
    // `None` if the database is in memory, as in tests.
    pub(crate) databases: Option<Arc<DatabaseGenerations>>,
}

impl Deref for ApplyContext {
    type Target = Components;

    fn deref(&self) -> &Components {
        &self.components
    }
}

impl ApplyContext {
    fn apply_budget(&self) -> apply::MemoryBudget {
        let replica = self.replica_handle.clone();
        self.memory.apply_budget(&self.shared, move || replica.report_apply_progress())
    }

    /// Gives a new state machine its budget, and counts its memory.
    fn fit_to_memory(&self, machine: StateMachine) -> StateMachine {
        let machine = machine.with_memory_budget(self.apply_budget());
        self.memory.set_resident_bytes(machine.resident_bytes());
        machine
    }
}

/// The position and the members of a copied database.
pub(crate) struct CheckpointMetadata {
    pub(crate) position: Position,
    pub(crate) voters: Vec<MemberId>,
    pub(crate) learners: Vec<MemberId>,
}

struct ApplyState {
    machine: StateMachine,
    // The limit that its budget was made for.
    memory_limit: Option<u64>,
    // Reads whose index is committed but not yet applied.
    waiting: Vec<ConfirmedReads<ReadTicket>>,
}

impl Applier {
    pub(crate) fn new(machine: StateMachine, context: ApplyContext) -> Self {
        let apply_state = ApplyState {
            machine: context.fit_to_memory(machine),
            memory_limit: context.memory.limit.bytes(),
            waiting: Vec::new(),
        };
        let applier = Self { apply_state: Mutex::new(apply_state), deliveries: Mailbox::new(), context };
        applier.context.authenticator.record_auth_revision(&applier.context.state.load().auth);
        applier.update_peers();
        applier.check_corrupt_alarm();
        applier
    }

    /// The components of the member that the applier uses.
    pub(crate) fn context(&self) -> &ApplyContext {
        &self.context
    }

    /// Applies entries until the queue is closed or an entry cannot be applied. Runs on the thread `apply`.
    pub(crate) fn run(&self) {
        while self.deliveries.wait(None) {
            let mut apply_state = self.apply_state.lock();
            while self.apply_queued_inputs(&mut apply_state) {
                // Somebody may be waiting to copy the database, even if the queue never gets empty.
                MutexGuard::bump(&mut apply_state);
            }
        }
        // The entries that these reads wait for will not arrive. Dropping the tickets notifies their owners.
        self.apply_state.lock().waiting.clear();
    }

    /// Accepts no more entries. Those in the queue are still applied.
    pub(crate) fn close(&self) {
        self.deliveries.close();
    }

    /// Fetches the wanted snapshot.
    pub(crate) async fn fetch_snapshot(&self) {
        self.context.fetcher.fetch(&self.context.memory).await;
    }

    /// Deletes databases that have no readers any more, and snapshots that are no longer needed.
    pub(crate) fn remove_unused_files(&self) {
        self.context.fetcher.remove_stale_snapshots();
        if let Some(databases) = &self.context.databases {
            databases.remove_unreferenced_databases();
        }
    }

    /// A checkpoint would flush without regard to the free space.
    pub(crate) fn flush_for_checkpoint(&self, store: &backend::Store) -> Result<(), String> {
        let has_flushed = self.context.disk.flush_if_fits(store).map_err(|error| error_chain(&error))?;
        if has_flushed { Ok(()) } else { Err("the disk is almost full: free some space first".to_owned()) }
    }

    /// Copies the files of the database to `path`, between two batches.
    pub(crate) fn checkpoint(&self, path: &Path) -> Result<CheckpointMetadata, String> {
        let apply_state = self.apply_state.lock();
        let machine = &apply_state.machine;
        let copied = self
            .flush_for_checkpoint(machine.store())
            .and_then(|()| machine.store().checkpoint(path).map_err(|error| error_chain(&error)));
        let (voters, learners) = (machine.members().voters(), machine.members().learners());
        let checkpoint = CheckpointMetadata { position: machine.position(), voters, learners };
        drop(apply_state);
        // Others may have queued entries and left them to the holder of the lock.
        self.deliveries.wake();
        copied.map(|()| checkpoint)
    }

    /// Applies nothing until the result is dropped, as on a disk that stalls.
    #[cfg(test)]
    pub(crate) fn stall(&self) -> impl Drop + '_ {
        self.apply_state.lock()
    }

    /// Makes this member's data differ from the others', which only a bug could do.
    #[cfg(test)]
    pub(crate) fn inject_corruption(&self, put: &types::Put) {
        let apply_state = self.apply_state.lock();
        let store = apply_state.machine.store();
        let mut batch = store.batch();
        let mut writer = apply_state.machine.mvcc().begin_write();
        writer.put(put).expect("written");
        writer.stage(&mut batch);
        store.write(batch).expect("written");
        writer.publish();
    }

    /// Replaces the state machine with one that has the state of a snapshot.
    fn install_snapshot(&self, databases: &DatabaseGenerations, id: SnapshotId) -> Result<(), String> {
        let prepared = self.context.fetcher.take_prepared_database(id).ok_or("it was not fetched")?;
        let mut apply_state = self.apply_state.lock();
        let Some(machine) = databases.activate_prepared_database(prepared, apply_state.machine.store())?
        else {
            tracing::warn!(
                "restarting in order to load a snapshot, because its keys do not fit into memory beside the old ones"
            );
            self.context.shared.stop(StopCause::Snapshot);
            return Err(StopCause::Snapshot.reason().to_string());
        };
        // Everything that was read from the old state is committed, so the new state contains it.
        let replicated = ReplicatedState::new(&machine);
        // This comes first, so that a revoked token never reads the new state.
        let token_sync = &self.context.authenticator.token_sync;
        token_sync.prepare_snapshot_install(&self.context.transport, replicated.auth.revision_if_enabled());
        let old = self.context.state.replace(Arc::clone(&replicated));
        self.context.v2_watches.resume_after_snapshot_install(&old, &replicated);
        apply_state.machine = self.context.fit_to_memory(machine);
        self.context.watch_queue.replace_mvcc(apply_state.machine.mvcc());
        self.context.quota.measure_v3_size(apply_state.machine.store());
        self.request_permission_recheck();
        self.update_peers();
        self.check_corrupt_alarm();
        self.context.shared.set_applied_index(id.index, 0);
        Self::release_applied_reads(&mut apply_state);
        drop(apply_state);
        self.deliveries.wake();
        Ok(())
    }

    /// Applies what is in the queue now. Returns whether to continue.
    fn apply_queued_inputs(&self, apply_state: &mut ApplyState) -> bool {
        let mut taken = Vec::new();
        let is_open = self.deliveries.try_take(&mut taken);
        if is_open {
            let mut entries = Vec::new();
            for delivery in taken.drain(..) {
                match delivery {
                    ApplierInput::Committed(more) => entries.extend(more),
                    ApplierInput::Readable(reads) => apply_state.waiting.extend(reads),
                }
            }
            // A panic must stop the member, whichever thread it happens on: the entries are lost, and the state may be
            // half changed.
            let applied = catch_unwind(AssertUnwindSafe(|| self.apply_in_batches(apply_state, entries)));
            let fail = |reason| self.context.shared.stop_with_failure(reason);
            match applied {
                Ok(Ok(())) => return true,
                Ok(Err(error)) => fail(error_chain(&error)),
                Err(panic) if panic.is::<ApplyCanceled>() => {}
                Err(panic) => fail(format!("applying an entry has panicked: {}", panic_text(&*panic))),
            }
            self.deliveries.close();
            // What has arrived meanwhile must not use this state. Dropping the tickets notifies their owners.
            self.deliveries.try_take(&mut taken);
        }
        false
    }

    /// Gives the state machine the budget for the current memory limit, if that has changed.
    fn follow_memory_limit(&self, apply_state: &mut ApplyState) {
        let limit = self.context.memory.limit.bytes();
        if std::mem::replace(&mut apply_state.memory_limit, limit) != limit {
            apply_state.machine.set_memory_budget(self.context.apply_budget());
        }
    }

    fn apply_in_batches(
        &self,
        apply_state: &mut ApplyState,
        entries: Vec<CommittedEntry<WriteTicket>>,
    ) -> Result<(), ApplyError> {
        self.follow_memory_limit(apply_state);
        let mut batch = Vec::new();
        let mut bytes = 0;
        // Entries that a snapshot contains are not applied again.
        let before = apply_state.machine.position().index;
        for entry in entries.into_iter().filter(|entry| entry.index > before) {
            if bytes > 0 && bytes + entry.data.len() > BATCH_BYTES_MAX || batch.len() == BATCH_ENTRIES_MAX {
                self.apply_batch(&mut apply_state.machine, &mut batch)?;
                bytes = 0;
            }
            bytes += entry.data.len();
            // Watches may keep its values.
            self.context.memory.scheduler.client_pool().record_allocation(entry.data.len());
            batch.push(entry);
        }
        self.apply_batch(&mut apply_state.machine, &mut batch)?;
        Self::release_applied_reads(apply_state);
        Ok(())
    }

    fn release_applied_reads(apply_state: &mut ApplyState) {
        let applied = apply_state.machine.position().index;
        for read in apply_state.waiting.extract_if(.., |read| read.index <= applied) {
            let leader = read.leader;
            read.tickets.into_iter().for_each(|ticket| ticket.complete_read(leader));
        }
        // Clients give up after some time. A member that cannot apply anything must not collect their reads forever.
        apply_state.waiting.retain_mut(|read| {
            read.tickets.retain(ReadTicket::has_waiter);
            !read.tickets.is_empty()
        });
    }

    fn apply_batch(
        &self,
        machine: &mut StateMachine,
        batch: &mut Vec<CommittedEntry<WriteTicket>>,
    ) -> Result<(), ApplyError> {
        // Several rounds are only needed if the changes or the responses are large.
        while !batch.is_empty() {
            self.context.memory.wait_until_rows_fit(machine.store(), &self.context.shared);
            self.context.memory.wait_until_keys_fit(&self.context.shared);
            self.apply_leading_entries(machine, batch)?;
        }
        Ok(())
    }

    /// Applies the first entries, removes them, and answers their tickets.
    fn apply_leading_entries(
        &self,
        machine: &mut StateMachine,
        batch: &mut Vec<CommittedEntry<WriteTicket>>,
    ) -> Result<(), ApplyError> {
        static FIRST_APPLY: std::sync::Once = std::sync::Once::new();
        test_delays_replay(&FIRST_APPLY);
        let began = Instant::now();
        let entries: Vec<Entry> = batch.iter().map(to_apply_entry).collect();
        let counts_before = (machine.mvcc().key_count(), machine.mvcc().published_changes());
        let compacted_before = machine.mvcc().compacted_revision();
        fail::fail_point!("before-apply");
        let begins_history = machine.pending_history().is_some();
        let applied = machine.apply(&entries)?;
        if begins_history {
            self.context.authenticator.record_auth_revision(machine.auth());
        }
        machine.store().set_extra_memtable_bytes(0);
        fail::fail_point!("after-apply");
        let mut tickets = Vec::with_capacity(applied.outcomes.len());
        let mut bytes = 0;
        let mut changes = Vec::new();
        for entry in batch.drain(..applied.outcomes.len()) {
            bytes += entry.data.len() as u64;
            changes.extend(entry.change.map(|change| (tickets.len(), change)));
            tickets.push(entry.tickets);
        }
        if changes
            .iter()
            .any(|(_, change)| matches!(change, MemberChange::AddVoter(_) | MemberChange::AddLearner(_)))
        {
            // A forced start asks only the members that the files of the database list.
            machine.store().start_background_flush()?;
        }
        self.context.quota.record_written_bytes(machine.store().keyspace_logical_bytes_written());
        self.context.memory.set_resident_bytes(machine.resident_bytes());
        let unreadable =
            |error: ReadError| ApplyError::Mvcc { index: machine.position().index, source: error.into() };
        self.context
            .operations
            .count_applied_batch(&applied, machine.mvcc(), counts_before)
            .map_err(unreadable)?;
        let AppliedBatch { outcomes, changes: changed } = applied;
        for action in entries.iter().zip(&outcomes).flat_map(|(entry, done)| rejected_v2_actions(entry, done))
        {
            self.context.operations.count_v2_rejected(action);
            self.context.shared.v2_stats.count_rejected_write(action);
        }
        super::audit::record_outcomes(&tickets, &outcomes, &changed, machine.mvcc()).map_err(unreadable)?;
        self.notify_outcomes(&changes, &outcomes);
        self.context.leader_leases.on_applied(&outcomes);
        self.context.shared.set_applied_index(machine.position().index, bytes);
        self.notify_v2_watches(&changed);
        self.context.v2_watches.record_delivery(&self.context.state);
        self.context.watch_queue.queue_changes(changed);
        let compacted = machine.mvcc().compacted_revision();
        if compacted > compacted_before {
            self.context.watch_queue.enqueue_message(DispatcherMessage::Compacted(compacted));
        }
        let took = began.elapsed();
        self.context.work.record_apply(began, took, entries.len());
        self.context.work.durations.record_apply_durations(machine.command_labels(), &outcomes, took);
        for ((tickets, outcomes), entry) in tickets.into_iter().zip(outcomes).zip(&entries) {
            let mut outcomes = outcomes.into_iter().enumerate();
            for (number, mut ticket) in tickets {
                let timings = ticket.take_timings();
                // Both are in ascending order. A ticket whose command has no outcome is dropped without an answer.
                if let Some((_, outcome)) = outcomes.find(|(at, _)| *at == number) {
                    ticket.send_outcome(outcome);
                }
                if let Some(timings) = timings {
                    self.context.work.stage_durations.record(
                        *timings,
                        entry.index,
                        &self.context.work.syncs,
                        began + took,
                    );
                }
            }
        }
        self.context.watch_queue.dispatch_changes();
        if machine.is_hash_due() {
            self.context.content_hashes.start_hashing(
                machine.store(),
                machine.position().index,
                machine.mvcc().compacted_revision(),
            );
        }
        Ok(())
    }

    /// Reports what was applied. Consensus must learn of a membership change before its index counts as applied.
    fn notify_outcomes(&self, changes: &[(usize, MemberChange)], outcomes: &[Vec<Outcome>]) {
        for (number, change) in changes {
            let accepted = outcomes.get(*number).and_then(|of_entry| of_entry.first());
            if accepted.is_some_and(|outcome| outcome.result.is_ok()) {
                tracing::info!(
                    %change, { "local-member-id" } = %self.context.member,
                    "applied a configuration change through raft"
                );
                self.context.replica_handle.apply_conf_change(*change);
            }
        }
        let (mut members, mut alarms, mut users) = (false, false, false);
        let mut auth_outcomes = Vec::new();
        for outcome in outcomes.iter().flatten() {
            match &outcome.result {
                // If v2 shows v3 keys, events of v2's own keyspace are not delivered.
                Ok(Effect::V2(Ok(events))) if self.context.v2_bridge.key_layout().is_none() => {
                    self.context.v2_watches.notify(events);
                }
                Ok(Effect::Bridged(V2BridgeWriteResult { result: Ok(event), .. })) => {
                    self.context.shared.v2_stats.count_applied_writes(std::slice::from_ref(event));
                }
                _ => {}
            }
            self.context.v2_bridge.warn_on_prefix_mismatch(outcome);
            if let Ok(Effect::Auth(done)) = &outcome.result {
                auth_outcomes.push(done);
                users |= !matches!(done, AuthOutcome::Token { .. });
            }
            users |= matches!(outcome.result, Ok(Effect::V2Auth(Ok(_))));
            members |= matches!(outcome.result, Ok(Effect::Members(_)));
            alarms |= matches!(outcome.result, Ok(Effect::Alarms(_)));
            if let Ok(Effect::V2(Ok(events))) = &outcome.result {
                self.context.shared.v2_stats.count_applied_writes(events);
            }
        }
        if !auth_outcomes.is_empty() {
            let is_starting = !self.context.shared.is_ready.load(std::sync::atomic::Ordering::Acquire);
            self.context.authenticator.apply_auth_outcomes(&auth_outcomes, is_starting);
        }
        if users {
            self.context.authenticator.record_auth_revision(&self.context.state.load().auth);
            self.request_permission_recheck();
        }
        if members {
            self.update_peers();
        }
        if members || alarms {
            self.check_corrupt_alarm();
        }
    }

    /// Delivers changes of v3 keys to v2 watches, if v2 shows v3 keys.
    fn notify_v2_watches(&self, changes: &Changes) {
        if changes.after == changes.until
            || self.context.v2_bridge.key_layout().is_none()
            || self.context.v2_watches.count() == 0
        {
            return;
        }
        let watches = &self.context.v2_watches;
        let notified = self.context.v2_bridge.emit_events(
            &self.context.state.load(),
            changes,
            &|event| watches.is_watched(event),
            &mut |events| watches.notify(events),
        );
        if let Err(error) = notified {
            self.context.shared.stop_with_failure(format!(
                "cannot read the history for a v2 wait: {}; check the disk, remove this member, move its data \
                 directory aside and add it as a new member",
                error_chain(&error)
            ));
        }
    }

    /// Makes the watches of v3 and the waits of v2 check their permissions again.
    fn request_permission_recheck(&self) {
        self.context.watch_queue.request_permission_recheck();
        self.context.authenticator.user_changes.send_modify(|count| *count += 1);
    }

    fn update_peers(&self) {
        let members = &self.context.state.load().members;
        let peers = members.list().into_iter();
        self.context
            .transport
            .set_peers(peers.map(|peer| Peer { id: peer.id, urls: peer.peer_urls }).collect());
        if members.is_removed(self.context.member) {
            self.context.shared.set_removed();
        }
    }

    fn check_corrupt_alarm(&self) {
        let member = self.context.member;
        let corrupt = self.context.state.load().alarms.contains(Alarm { member, kind: AlarmKind::Corrupt });
        if corrupt && !self.context.shared.is_corrupt() {
            tracing::error!(
                "this member's data differs from the others', so it does not serve clients: remove it, move its \
                 data directory aside and add it as a new member; if the others are wrong, disarm the alarm"
            );
        }
        self.context.shared.set_corrupt(corrupt);
        if corrupt {
            self.context.v2_watches.cancel_all();
        }
    }
}

impl Sink<WriteTicket, ReadTicket> for Applier {
    fn appended(&self, append: &raft_node::WalAppend) {
        self.context.leader_leases.on_appended(append);
    }

    fn committed(&self, mut entries: Vec<CommittedEntry<WriteTicket>>) {
        let tickets = entries.iter_mut().flat_map(|entry| &mut entry.tickets);
        let mut now = None;
        for timings in tickets.filter_map(|(_, ticket)| ticket.timings()) {
            timings.record_commit(*now.get_or_insert_with(Instant::now));
        }
        // The queue is closed only when the member stops. Dropping the tickets then notifies their owners.
        let _ = self.deliveries.push_no_wake(ApplierInput::Committed(entries));
    }

    fn wake_applier(&self) {
        self.deliveries.wake();
    }

    fn apply_here(&self) {
        // The holder of the lock checks the queue again after releasing it.
        if let Some(mut apply_state) = self.apply_state.try_lock() {
            // This thread also writes the WAL. Under load, new entries might arrive without end: the rest is for the
            // thread `apply`.
            self.apply_queued_inputs(&mut apply_state);
            drop(apply_state);
            self.deliveries.wake();
        }
    }

    fn readable(&self, mut later: Vec<ConfirmedReads<ReadTicket>>) {
        let applied = self.context.shared.applied_index();
        later.retain_mut(|ConfirmedReads { index, leader, tickets }| {
            for ticket in tickets.extract_if(.., |ticket| *index <= applied || !ticket.waits_for_apply) {
                ticket.complete_read(*leader);
            }
            !tickets.is_empty()
        });
        if !later.is_empty() {
            // Queued after the entries that it waits for, which were delivered earlier.
            let _ = self.deliveries.push_no_wake(ApplierInput::Readable(later));
        }
    }

    fn refused(&self, tickets: Vec<(WriteTicket, ProposeError)>) {
        for (ticket, why) in tickets {
            ticket.reject_proposal(why);
        }
    }

    fn messages(&self, messages: Vec<Envelope>) {
        self.context.raft_sender.send(messages);
    }

    fn offer(&self, offer: SnapshotOffer) {
        self.context.fetcher.set_wanted_snapshot(offer);
        // The queue is closed only when the member stops.
        let _ = self.context.background_jobs.put(BackgroundJob::FetchSnapshot);
    }

    fn install(&self, mark: &SnapshotMeta) -> Result<(), String> {
        let databases = self.context.databases.as_ref().ok_or("the database is in memory")?;
        let began = Instant::now();
        self.context.work.installing.set(1.0);
        let replaced = self.install_snapshot(databases, SnapshotId { index: mark.index, term: mark.term });
        self.context.work.installing.set(0.0);
        replaced?;
        tracing::info!(
            { "snapshot-index" } = mark.index.0, { "snapshot-term" } = mark.term.0, took = ?began.elapsed(),
            "installed a snapshot"
        );
        Ok(())
    }

    fn raft_state_changed(&self, raft_state: RaftState) {
        static FIRST_STEP: std::sync::Once = std::sync::Once::new();
        test_delays_replay(&FIRST_STEP);
        let before = self.context.shared.set_raft_state(raft_state);
        if before != raft_state.leader {
            log_leader_change(self.context.member, before, raft_state);
        }
    }

    fn failed(&self, failure: DriverError) {
        if let DriverError::Log(raft_node::LogError::Forgotten { commit, last }) = failure {
            tracing::error!(commit, last, "the leader has counted on entries that this member no longer has");
            return self.context.shared.fence(lifecycle::decision::Verdict::RolledBack);
        }
        self.context.shared.stop_with_failure(error_chain(&failure));
    }
}

fn to_apply_entry(committed: &CommittedEntry<WriteTicket>) -> Entry {
    let awaited = committed.tickets.iter().filter(|(_, ticket)| ticket.has_waiter());
    Entry {
        index: committed.index,
        term: committed.term,
        data: committed.data.clone(),
        awaited: awaited.map(|(number, _)| *number).collect(),
    }
}

/// For tests: lets the other threads run for a while before Raft's first step ends, or before the first entry is applied.
#[allow(unused_variables, reason = "only programs that are built with the tests have failpoints")]
fn test_delays_replay(first_call: &std::sync::Once) {
    fail::fail_point!("slow-replay", |_| {
        // Reason to sleep: on a busy machine, this thread can wait for a core or for the disk.
        first_call.call_once(|| std::thread::sleep(std::time::Duration::from_secs(1)));
    });
}

/// Uses etcd's words, which people and programs search for.
fn log_leader_change(member: MemberId, before: MemberId, now: RaftState) {
    const NOBODY: MemberId = MemberId(0);
    let RaftState { leader, term, .. } = now;
    match (before, leader) {
        (NOBODY, _) => tracing::info!("raft.node: {member} elected leader {leader} at term {term}"),
        (_, NOBODY) => tracing::info!("raft.node: {member} lost leader {before} at term {term}"),
        _ => {
            tracing::info!("raft.node: {member} changed leader from {before} to {leader} at term {term}");
        }
    }
}
