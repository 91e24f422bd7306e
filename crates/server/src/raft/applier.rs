//! Applies committed entries: everything that waits is applied as one run, and then the tickets are answered.
//!
//! This has a thread of its own, so that the log continues while a run is applied. If the log has nothing to write,
//! its thread applies what it has just made durable, because waking another thread would cost more.
//!
//! INVARIANT: only the holder of the state machine's lock takes entries out, so they are applied in order.
//! INVARIANT: a read is released when its read index is applied, and not before.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use apply::{Applied, ApplyError, Entry, Machine, Position};
use command::{Bridged, Effect, Outcome};
use consensus::{
    Change, Committed, DriverError, Envelope, Mailbox, ProposeError, RaftState, Readable, ReplicaHandle,
    Sink, SnapshotMark, SnapshotOffer,
};
use mvcc::Changes;
use parking_lot::{Mutex, MutexGuard};
use snap::SnapshotId;
use stdx::{chain, panic_text};
use transport::{Peer, Transport};
use types::{Alarm, AlarmKind, AuthDone, MemberId};

use crate::auth::authenticator::Authenticator;
use crate::lease::lessor::LeaderLeases;
use crate::metrics::maintenance::WorkMetrics;
use crate::metrics::operations::OperationCounters;
use crate::raft::content_hash::ContentHashes;
use crate::raft::job::BackgroundJob;
use crate::raft::messages::RaftSender;
use crate::raft::snapshot_recv::Fetcher;
use crate::state::replicated::{CurrentState, ReplicatedState};
use crate::state::space::WriteSpace;
use crate::state::status::Shared;
use crate::state::ticket::{ReadTicket, WriteTicket};
use crate::storage::databases::Databases;
use crate::watch::dispatcher::WatchQueue;
use crate::watch::v2::Waits;
use crate::watch::v2_bridge::Bridging;

/// The maximum size of a run, in bytes of entries: its database batch is held in memory, and its tickets wait for all
/// of it.
const RUN_BYTES_MAX: usize = 4 << 20;

/// What consensus delivers.
enum Delivery {
    Committed(Vec<Committed<WriteTicket>>),
    Readable(Vec<Readable<ReadTicket>>),
}

/// Applies committed entries.
pub(crate) struct Applier {
    apply_state: Mutex<ApplyState>,
    // Bounded by admission: consensus only delivers what was proposed and is not applied yet.
    deliveries: Mailbox<Delivery>,
    parts: Parts,
}

/// The parts of the member that need to know what was applied.
pub(crate) struct Parts {
    pub(crate) member: MemberId,
    pub(crate) shared: Arc<Shared>,
    pub(crate) write_space: Arc<WriteSpace>,
    pub(crate) leader_leases: Arc<LeaderLeases>,
    pub(crate) state: Arc<CurrentState>,
    pub(crate) watch_queue: Arc<WatchQueue>,
    pub(crate) replica_handle: ReplicaHandle<WriteTicket, ReadTicket>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) raft_sender: RaftSender,
    pub(crate) operations: Arc<OperationCounters>,
    pub(crate) work: WorkMetrics,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) background_jobs: Arc<Mailbox<BackgroundJob>>,
    pub(crate) waits: Arc<Waits>,
    pub(crate) bridging: Arc<Bridging>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) content_hashes: Arc<ContentHashes>,
    // `None` if the database is in memory, as in tests.
    pub(crate) databases: Option<Arc<Databases>>,
}

/// The position and the members of a copied database.
pub(crate) struct Checkpoint {
    pub(crate) position: Position,
    pub(crate) voters: Vec<MemberId>,
    pub(crate) learners: Vec<MemberId>,
}

struct ApplyState {
    machine: Machine,
    // Reads whose index is committed but not yet applied.
    waiting: Vec<Readable<ReadTicket>>,
}

impl Applier {
    pub(crate) fn new(machine: Machine, parts: Parts) -> Self {
        let apply_state = ApplyState { machine, waiting: Vec::new() };
        let applier = Self { apply_state: Mutex::new(apply_state), deliveries: Mailbox::new(), parts };
        applier.look_at_members();
        applier.look_at_alarms();
        applier
    }

    /// The parts of the member that the applier uses.
    pub(crate) fn parts(&self) -> &Parts {
        &self.parts
    }

    /// Applies entries until the queue is closed or an entry cannot be applied. Runs on the thread `apply`.
    pub(crate) fn run(&self) {
        while self.deliveries.wait(None) {
            let mut apply_state = self.apply_state.lock();
            while self.apply_queued(&mut apply_state) {
                // Somebody may be waiting to copy the database, even if the queue never gets empty.
                MutexGuard::bump(&mut apply_state);
            }
        }
    }

    /// Accepts no more entries. Those in the queue are still applied.
    pub(crate) fn close(&self) {
        self.deliveries.close();
    }

    /// Fetches the wanted snapshot.
    pub(crate) async fn fetch(&self) {
        self.parts.fetcher.fetch().await;
    }

    /// Deletes databases that have no readers any more, and snapshots that are no longer needed.
    pub(crate) fn clean(&self) {
        self.parts.fetcher.clean();
        if let Some(databases) = &self.parts.databases {
            databases.clean();
        }
    }

    /// Copies the files of the database to `path`, between two runs.
    pub(crate) fn checkpoint(&self, path: &Path) -> Result<Checkpoint, String> {
        let apply_state = self.apply_state.lock();
        let machine = &apply_state.machine;
        let copied = machine.store().checkpoint(path).map_err(|error| chain(&error));
        let (voters, learners) = (machine.members().voters(), machine.members().learners());
        let checkpoint = Checkpoint { position: machine.position(), voters, learners };
        drop(apply_state);
        // Others may have queued entries and left them to the holder of the lock.
        self.deliveries.rouse();
        copied.map(|()| checkpoint)
    }

    /// Makes this member's data differ from the others', which only a bug could do.
    #[cfg(test)]
    pub(crate) fn disturb(&self, put: &types::Put) {
        let apply_state = self.apply_state.lock();
        let store = apply_state.machine.store();
        let mut batch = store.batch();
        let mut writer = apply_state.machine.mvcc().begin();
        writer.put(put).expect("written");
        writer.stage(&mut batch);
        store.write(batch).expect("written");
        writer.publish();
    }

    /// Replaces the state machine with one that has the state of a snapshot.
    fn replace(&self, databases: &Databases, id: SnapshotId) -> Result<(), String> {
        let prepared = self.parts.fetcher.take(id).ok_or("it was not fetched")?;
        let mut apply_state = self.apply_state.lock();
        let machine = databases.activate(prepared, apply_state.machine.store())?;
        // Everything that was read from the old state is committed, so the new state contains it.
        let replicated = ReplicatedState::of(&machine);
        // Tokens that were issued or revoked meanwhile are unknown. Clients without a valid token request a new one.
        // This comes first, so that a revoked token never reads the new state.
        self.parts.authenticator.forget_all();
        let old = self.parts.state.replace(Arc::clone(&replicated));
        self.parts.waits.resume(&old, &replicated);
        apply_state.machine = machine;
        self.parts.watch_queue.replace(apply_state.machine.mvcc());
        self.parts.write_space.measure(apply_state.machine.store());
        self.parts.watch_queue.rouse();
        self.look_at_members();
        self.look_at_alarms();
        self.parts.shared.set_applied(id.index, 0);
        Self::release_reads(&mut apply_state);
        drop(apply_state);
        self.deliveries.rouse();
        Ok(())
    }

    /// Applies what is in the queue now. Returns whether to continue.
    fn apply_queued(&self, apply_state: &mut ApplyState) -> bool {
        let mut taken = Vec::new();
        let goes_on = self.deliveries.take_now(&mut taken);
        if goes_on {
            let mut entries = Vec::new();
            for delivery in taken.drain(..) {
                match delivery {
                    Delivery::Committed(more) => entries.extend(more),
                    Delivery::Readable(reads) => apply_state.waiting.extend(reads),
                }
            }
            // A panic must stop the member, whichever thread it happens on: the entries are lost, and the state may be
            // half changed.
            let applied = catch_unwind(AssertUnwindSafe(|| self.apply_in_runs(apply_state, entries)));
            let failure = match applied {
                Ok(applied) => applied.err().map(|error| chain(&error)),
                Err(panic) => Some(format!("applying an entry has panicked: {}", panic_text(&*panic))),
            };
            if let Some(failure) = failure {
                self.parts.shared.fail(failure);
                self.deliveries.close();
                // Dropping the tickets notifies their owners.
                apply_state.waiting.clear();
                return false;
            }
        }
        goes_on
    }

    fn apply_in_runs(
        &self,
        apply_state: &mut ApplyState,
        entries: Vec<Committed<WriteTicket>>,
    ) -> Result<(), ApplyError> {
        let mut run = Vec::new();
        let mut bytes = 0;
        // Entries that a snapshot contains are not applied again.
        let before = apply_state.machine.position().index;
        for entry in entries.into_iter().filter(|entry| entry.index > before) {
            if bytes > 0 && bytes + entry.data.len() > RUN_BYTES_MAX {
                self.apply_run(&mut apply_state.machine, &mut run)?;
                bytes = 0;
            }
            bytes += entry.data.len();
            run.push(entry);
        }
        self.apply_run(&mut apply_state.machine, &mut run)?;
        Self::release_reads(apply_state);
        Ok(())
    }

    fn release_reads(apply_state: &mut ApplyState) {
        let applied = apply_state.machine.position().index;
        for read in apply_state.waiting.extract_if(.., |read| read.index <= applied) {
            let leader = read.leader;
            read.tickets.into_iter().for_each(|ticket| ticket.release(leader));
        }
        // Clients give up after some time. A member that cannot apply anything must not collect their reads for ever.
        apply_state.waiting.retain_mut(|read| {
            read.tickets.retain(ReadTicket::is_awaited);
            !read.tickets.is_empty()
        });
    }

    fn apply_run(
        &self,
        machine: &mut Machine,
        run: &mut Vec<Committed<WriteTicket>>,
    ) -> Result<(), ApplyError> {
        // Several rounds are only needed if the responses are large.
        while !run.is_empty() {
            self.apply_first(machine, run)?;
        }
        Ok(())
    }

    /// Applies the first entries, removes them, and answers their tickets.
    fn apply_first(
        &self,
        machine: &mut Machine,
        run: &mut Vec<Committed<WriteTicket>>,
    ) -> Result<(), ApplyError> {
        let began = Instant::now();
        let entries: Vec<Entry> = run.iter().map(entry_of).collect();
        fail::fail_point!("before-apply");
        let applied = machine.apply(&entries)?;
        fail::fail_point!("after-apply");
        let mut tickets = Vec::with_capacity(applied.outcomes.len());
        let mut bytes = 0;
        let mut changes = Vec::new();
        for entry in run.drain(..applied.outcomes.len()) {
            bytes += entry.data.len() as u64;
            changes.extend(entry.change.map(|change| (tickets.len(), change)));
            tickets.push(entry.tickets);
        }
        self.parts.write_space.wrote(machine.store().logical_put_bytes());
        self.parts.operations.applied(&applied);
        let Applied { outcomes, changes: changed } = applied;
        self.tell_changes(&changes, &outcomes);
        self.parts.leader_leases.applied(&outcomes);
        self.parts.shared.set_applied(machine.position().index, bytes);
        self.tell_waits(&changed);
        self.parts.watch_queue.tell(changed);
        let took = began.elapsed();
        self.parts.work.applied(began, took, entries.len());
        self.parts.work.durations.applied(machine.labels(), &outcomes, took);
        for ((tickets, outcomes), entry) in tickets.into_iter().zip(outcomes).zip(&entries) {
            let mut outcomes = outcomes.into_iter().enumerate();
            for (number, mut ticket) in tickets {
                let timings = ticket.take_timings();
                // Both are in ascending order. A ticket whose command has no outcome is dropped without an answer.
                if let Some((_, outcome)) = outcomes.find(|(at, _)| *at == number) {
                    ticket.answer(outcome);
                }
                if let Some(timings) = timings {
                    self.parts.work.stage_durations.tell(
                        *timings,
                        entry.index,
                        &self.parts.work.syncs,
                        began + took,
                    );
                }
            }
        }
        self.parts.watch_queue.go();
        if machine.is_hash_due() {
            self.parts.content_hashes.begin(
                machine.store(),
                machine.position().index,
                machine.mvcc().compacted(),
            );
        }
        Ok(())
    }

    /// Reports what was applied. Consensus must learn of a membership change before its index counts as applied.
    fn tell_changes(&self, changes: &[(usize, Change)], outcomes: &[Vec<Outcome>]) {
        for (number, change) in changes {
            let accepted = outcomes.get(*number).and_then(|of_entry| of_entry.first());
            if accepted.is_some_and(|outcome| outcome.result.is_ok()) {
                tracing::info!(
                    %change, { "local-member-id" } = %self.parts.member,
                    "applied a configuration change through raft"
                );
                self.parts.replica_handle.change_applied(*change);
            }
        }
        let (mut members, mut alarms) = (false, false);
        for outcome in outcomes.iter().flatten() {
            match &outcome.result {
                // If v2 shows v3 keys, events of v2's own keyspace are not delivered.
                Ok(Effect::V2(Ok(events))) if self.parts.bridging.layout().is_none() => {
                    self.parts.waits.tell(events);
                }
                Ok(Effect::Bridged(Bridged { result: Ok(event), .. })) => {
                    self.parts.shared.counts.applied(std::slice::from_ref(event));
                }
                _ => {}
            }
            self.parts.bridging.compare(outcome);
            if let Ok(Effect::Auth(done)) = &outcome.result {
                self.parts.authenticator.learn(done);
                if !matches!(done, AuthDone::Token { .. }) {
                    self.parts.watch_queue.rouse();
                }
            }
            members |= matches!(outcome.result, Ok(Effect::Members(_)));
            alarms |= matches!(outcome.result, Ok(Effect::Alarms(_)));
            if let Ok(Effect::V2(Ok(events))) = &outcome.result {
                self.parts.shared.counts.applied(events);
            }
        }
        if members {
            self.look_at_members();
        }
        if members || alarms {
            self.look_at_alarms();
        }
    }

    /// Delivers changes of v3 keys to v2 waits, if v2 shows v3 keys.
    fn tell_waits(&self, changes: &Changes) {
        if changes.list.is_empty() || self.parts.bridging.layout().is_none() || self.parts.waits.count() == 0
        {
            return;
        }
        let waits = &self.parts.waits;
        let told = self.parts.bridging.events(
            &self.parts.state.load(),
            changes,
            &|event| waits.is_awaited(event),
            &mut |events| waits.tell(events),
        );
        if let Err(error) = told {
            self.parts.shared.fail(format!(
                "cannot read the history for a v2 wait: {}; check the disk, remove this member, empty its data \
                 directory and add it as a new member",
                chain(&error)
            ));
        }
    }

    fn look_at_members(&self) {
        let members = &self.parts.state.load().members;
        let peers = members.list().into_iter();
        self.parts
            .transport
            .set_peers(peers.map(|peer| Peer { id: peer.id, urls: peer.peer_urls }).collect());
        if members.is_removed(self.parts.member) {
            self.parts.shared.set_departed();
        }
    }

    fn look_at_alarms(&self) {
        let member = self.parts.member;
        let corrupt = self.parts.state.load().alarms.contains(Alarm { member, kind: AlarmKind::Corrupt });
        if corrupt && !self.parts.shared.is_corrupt() {
            tracing::error!(
                "this member's data differs from the others', so it does not serve clients: remove it, empty its \
                 data directory and add it as a new member; if the others are wrong, disarm the alarm"
            );
        }
        self.parts.shared.set_corrupt(corrupt);
        if corrupt {
            self.parts.waits.end_all();
        }
    }
}

impl Sink<WriteTicket, ReadTicket> for Applier {
    fn committed(&self, mut entries: Vec<Committed<WriteTicket>>) {
        let tickets = entries.iter_mut().flat_map(|entry| &mut entry.tickets);
        let mut now = None;
        for timings in tickets.filter_map(|(_, ticket)| ticket.timings()) {
            timings.committed(*now.get_or_insert_with(Instant::now));
        }
        // The queue is closed only when the member stops. Dropping the tickets then notifies their owners.
        let _ = self.deliveries.leave(Delivery::Committed(entries));
    }

    fn rouse(&self) {
        self.deliveries.rouse();
    }

    fn apply_here(&self) {
        // The holder of the lock checks the queue again after releasing it.
        if let Some(mut apply_state) = self.apply_state.try_lock() {
            // This thread also serves clients. Under load, new entries might arrive without end: the rest is for the
            // thread `apply`.
            self.apply_queued(&mut apply_state);
            drop(apply_state);
            self.deliveries.rouse();
        }
    }

    fn readable(&self, reads: Vec<Readable<ReadTicket>>) {
        let applied = self.parts.shared.applied();
        let (now, later): (Vec<_>, Vec<_>) = reads.into_iter().partition(|read| read.index <= applied);
        for Readable { leader, tickets, .. } in now {
            for ticket in tickets {
                ticket.release(leader);
            }
        }
        if !later.is_empty() {
            // Queued after the entries that it waits for, which were delivered earlier.
            let _ = self.deliveries.leave(Delivery::Readable(later));
        }
    }

    fn refused(&self, tickets: Vec<(WriteTicket, ProposeError)>) {
        for (ticket, why) in tickets {
            ticket.refuse(why);
        }
    }

    fn messages(&self, messages: Vec<Envelope>) {
        self.parts.raft_sender.send(messages);
    }

    fn offer(&self, offer: SnapshotOffer) {
        self.parts.fetcher.want(offer);
        // The queue is closed only when the member stops.
        let _ = self.parts.background_jobs.put(BackgroundJob::Fetch);
    }

    fn install(&self, mark: &SnapshotMark) -> Result<(), String> {
        let databases = self.parts.databases.as_ref().ok_or("the database is in memory")?;
        let began = Instant::now();
        self.parts.work.installing.set(1.0);
        let replaced = self.replace(databases, SnapshotId { index: mark.index, term: mark.term });
        self.parts.work.installing.set(0.0);
        replaced?;
        tracing::info!(
            { "snapshot-index" } = mark.index.0, { "snapshot-term" } = mark.term.0, took = ?began.elapsed(),
            "installed a snapshot"
        );
        Ok(())
    }

    fn standing(&self, standing: RaftState) {
        let before = self.parts.shared.set_standing(standing);
        if before != standing.leader {
            tell_of_leader(self.parts.member, before, standing);
        }
    }

    fn failed(&self, failure: DriverError) {
        self.parts.shared.fail(chain(&failure));
    }
}

fn entry_of(committed: &Committed<WriteTicket>) -> Entry {
    let awaited = committed.tickets.iter().filter(|(_, ticket)| ticket.is_awaited());
    Entry {
        index: committed.index,
        term: committed.term,
        data: committed.data.clone(),
        awaited: awaited.map(|(number, _)| *number).collect(),
    }
}

/// Uses etcd's words, which people and programs search for.
fn tell_of_leader(member: MemberId, before: MemberId, now: RaftState) {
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
