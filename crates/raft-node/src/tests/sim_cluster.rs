//! A simulated cluster in one thread: replicas with real WALs on simulated disks, and a network that the test controls.
//! It also checks the invariants that must always hold.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use types::{Index, MemberId, Term};
use wal::sim::{PowerLossPolicy, SimDisk};
use wal::{Batch, Durability, HardState, Identity, Wal};

use crate::driver::wal_writer::reset_to_snapshot;
use crate::{
    BOOTSTRAP_INDEX, BOOTSTRAP_TERM, CommittedEntry, ConfirmedReads, EntryFetch, Envelope, MemberChange,
    Proposal, ProposalKind, Replica, ReplicaConfig, Role, SnapshotMeta, SnapshotOffer, SnapshotSource,
    WalAppend,
};

type SimReplica = Replica<String, String>;

/// The state machine of a member: all commands in order, and the members of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StateMachine {
    pub(crate) index: u64,
    term: u64,
    pub(crate) commands: Vec<String>,
    voters: Vec<MemberId>,
    learners: Vec<MemberId>,
}

/// The snapshots of a member. Others fetch them by index.
#[derive(Default)]
struct SnapshotStore {
    newest: Option<StateMachine>,
    wanted: bool,
}

struct SimSnapshots(Arc<Mutex<SnapshotStore>>);

impl SnapshotSource for SimSnapshots {
    fn latest(&self, at_least: Index, to: MemberId) -> Option<SnapshotMeta> {
        let mut snapshots = self.0.lock();
        let fits = |machine: &&StateMachine| machine.index >= at_least.0 && machine.has_member(to);
        let mark = snapshots.newest.as_ref().filter(fits).map(StateMachine::snapshot_meta);
        snapshots.wanted |= mark.is_none();
        mark
    }
}

impl StateMachine {
    fn has_member(&self, member: MemberId) -> bool {
        self.voters.contains(&member) || self.learners.contains(&member)
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            index: Index(self.index),
            term: Term(self.term),
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            id: Bytes::copy_from_slice(&self.index.to_be_bytes()),
        }
    }

    fn apply_change(&mut self, change: MemberChange) {
        let member = change.member();
        self.voters.retain(|voter| *voter != member);
        self.learners.retain(|learner| *learner != member);
        match change {
            MemberChange::AddVoter(_) | MemberChange::Promote(_) => self.voters.push(member),
            MemberChange::AddLearner(_) => self.learners.push(member),
            MemberChange::Remove(_) => {}
        }
    }
}

#[allow(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub(crate) struct SimNode {
    disk: SimDisk,
    wal: Option<Wal>,
    pub(crate) replica: Option<SimReplica>,
    pub(crate) machine: StateMachine,
    flushed: StateMachine,
    snapshots: Arc<Mutex<SnapshotStore>>,
    appends: VecDeque<WalAppend>,
    reads: Vec<ConfirmedReads<String>>,
    offers: Vec<SnapshotOffer>,
    fetches: Vec<EntryFetch>,
    starts: u64,
    /// Entries for lagging members are not read while this is set.
    pub(crate) slow_reading: bool,
    pub(crate) slow_disk: bool,
    /// Nothing counts as applied while this is set.
    pub(crate) slow_apply: bool,
    pub(crate) paused: bool,
}

/// The simulated cluster.
pub(crate) struct SimCluster {
    /// For members that start from now on.
    pub(crate) heartbeat_ticks: usize,
    pub(crate) nodes: BTreeMap<u64, SimNode>,
    pub(crate) in_flight: VecDeque<Envelope>,
    /// Connections that lose all messages, in one direction.
    pub(crate) cut: BTreeSet<(u64, u64)>,
    /// Whether offered snapshots are fetched immediately.
    pub(crate) fetches: bool,
    take_events: String,
    quiet: bool,
    leaders: BTreeMap<u64, u64>,
    log: BTreeMap<u64, (u64, String)>,
    refused: BTreeSet<String>,
    pub(crate) answered: BTreeMap<String, u64>,
    pub(crate) released: BTreeSet<String>,
    // The last index that had been answered when a read began.
    before_read: BTreeMap<String, u64>,
}

impl SimCluster {
    /// Creates a cluster of the members 1 to `voters`.
    pub(crate) fn new(voters: u64) -> Self {
        let mut sim = Self {
            heartbeat_ticks: 1,
            nodes: BTreeMap::new(),
            in_flight: VecDeque::new(),
            cut: BTreeSet::new(),
            fetches: true,
            take_events: String::new(),
            quiet: false,
            leaders: BTreeMap::new(),
            log: BTreeMap::new(),
            refused: BTreeSet::new(),
            answered: BTreeMap::new(),
            released: BTreeSet::new(),
            before_read: BTreeMap::new(),
        };
        let all: Vec<_> = (1..=voters).map(MemberId).collect();
        for id in 1..=voters {
            let machine = StateMachine {
                index: BOOTSTRAP_INDEX,
                term: BOOTSTRAP_TERM,
                voters: all.clone(),
                ..StateMachine::default()
            };
            sim.add_node(id, machine);
        }
        sim
    }

    /// Adds a member that knows the other members and has no data.
    pub(crate) fn join(&mut self, id: u64, others: &[u64]) {
        let voters = others.iter().copied().map(MemberId).collect();
        self.add_node(id, StateMachine { voters, ..StateMachine::default() });
    }

    fn add_node(&mut self, id: u64, machine: StateMachine) {
        let node = SimNode {
            disk: SimDisk::default(),
            wal: None,
            replica: None,
            flushed: machine.clone(),
            machine,
            snapshots: Arc::default(),
            appends: VecDeque::new(),
            reads: Vec::new(),
            offers: Vec::new(),
            fetches: Vec::new(),
            starts: 0,
            slow_reading: false,
            slow_disk: false,
            slow_apply: false,
            paused: false,
        };
        self.nodes.insert(id, node);
        self.start(id);
    }

    /// Starts a member from the data on its disk.
    pub(crate) fn start(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a member");
        node.starts += 1;
        node.machine = node.flushed.clone();
        let identity = Identity { cluster: 1, member: id, salt: 3 };
        let config = wal::Config { background: false, ..wal::Config::new(identity) };
        let (mut wal, recovered) = Wal::open(Arc::new(node.disk.clone()), &config).expect("the log opens");
        let mut hard_state = recovered.hard_state;
        let StateMachine { index, term, .. } = node.machine;
        if index > 0 && wal.reader().term(index) != Some(term) {
            hard_state = HardState {
                term: hard_state.term.max(term),
                vote: hard_state.vote,
                commit: hard_state.commit.max(index),
            };
            wal.reset_to_snapshot(index, term, Some(hard_state)).expect("the disk works");
        }
        let config = ReplicaConfig {
            member: MemberId(id),
            voters: node.machine.voters.clone(),
            learners: node.machine.learners.clone(),
            election_ticks: 10 * self.heartbeat_ticks,
            heartbeat_ticks: self.heartbeat_ticks,
            applied: Index(index),
            boot_nonce: node.starts * 1000 + id,
            seed: id,
            weigh: <[u8]>::len,
        };
        *node.snapshots.lock() = SnapshotStore::default();
        let source = Arc::new(SimSnapshots(Arc::clone(&node.snapshots)));
        let mut replica = Replica::new(&config, wal.reader(), hard_state, source).expect("starts");
        if id.is_multiple_of(2) {
            replica.enable_async_fetch();
        }
        node.replica = Some(replica);
        node.wal = Some(wal);
    }

    /// Simulates a power loss: unsynced data and the unflushed state are lost.
    pub(crate) fn crash(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a member");
        (node.replica, node.wal) = (None, None);
        node.disk = node.disk.power_loss(PowerLossPolicy::All);
        node.appends.clear();
        node.reads.clear();
        node.offers.clear();
        node.fetches.clear();
    }

    /// Flushes the state machine, and releases the WAL up to that point.
    pub(crate) fn flush_and_release_wal(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a member");
        node.flushed = node.machine.clone();
        if let Some(wal) = &mut node.wal {
            wal.release(node.flushed.index).expect("the disk works");
        }
    }

    pub(crate) fn replica(&mut self, id: u64) -> &mut SimReplica {
        self.nodes.get_mut(&id).and_then(|node| node.replica.as_mut()).expect("a running member")
    }

    pub(crate) fn take_replica(&mut self, id: u64) -> SimReplica {
        self.nodes.get_mut(&id).and_then(|node| node.replica.take()).expect("a running member")
    }

    pub(crate) fn replica_if_running(&mut self, id: u64, act: impl FnOnce(&mut SimReplica)) {
        if let Some(replica) = self.nodes.get_mut(&id).and_then(|node| node.replica.as_mut()) {
            act(replica);
        }
    }

    pub(crate) fn write_wal_if_running(&mut self, id: u64) {
        if self.nodes[&id].replica.is_some() {
            self.write_wal(id);
        }
    }

    pub(crate) fn propose(&mut self, id: u64, command: &str) {
        self.propose_with_kind(id, command, ProposalKind::Normal);
    }

    pub(crate) fn propose_with_kind(&mut self, id: u64, command: &str, kind: ProposalKind) {
        let data = Bytes::from(format!("{command} "));
        let proposal = Proposal { data, ticket: command.to_owned(), kind };
        self.replica(id).propose(&mut vec![proposal]);
    }

    pub(crate) fn read(&mut self, id: u64, name: &str) {
        let newest = self.answered.values().copied().max().unwrap_or_default();
        self.before_read.insert(name.to_owned(), newest);
        self.replica(id).read(&mut vec![name.to_owned()]);
    }

    /// Lets all members work and delivers all messages, until nothing is left to do.
    pub(crate) fn run(&mut self) {
        loop {
            self.drain_all_outputs();
            let Some(envelope) = self.in_flight.pop_front() else { return };
            self.deliver(&envelope);
        }
    }

    /// Runs a number of ticks, each with all the work that it causes.
    pub(crate) fn tick(&mut self, times: usize) {
        for _ in 0..times {
            self.tick_once();
            self.run();
        }
    }

    pub(crate) fn tick_once(&mut self) {
        for node in self.nodes.values_mut().filter(|node| !node.paused) {
            if let Some(replica) = &mut node.replica {
                replica.tick();
            }
        }
    }

    /// Makes a member win an election: the election timeouts of the other members have expired, so they vote for it.
    pub(crate) fn elect(&mut self, id: u64) {
        for node in self.nodes.values_mut() {
            if let Some(replica) = node.replica.as_mut().filter(|replica| !replica.is_leader()) {
                replica.node.raft.election_elapsed = 10;
            }
        }
        for _ in 0..100 {
            self.replica(id).tick();
            self.run();
            if self.replica(id).raft_state().confirmed {
                self.run();
                return;
            }
        }
        panic!("{id} was not elected: {:?}", self.replica(id).raft_state());
    }

    pub(crate) fn deliver(&mut self, envelope: &Envelope) {
        let (from, to) = (envelope.from.0, envelope.to.0);
        let Some(node) = self.nodes.get_mut(&to).filter(|node| node.replica.is_some()) else { return };
        if node.paused || self.cut.contains(&(from, to)) {
            return;
        }
        let bytes = envelope.encode();
        let envelope = Envelope::decode(envelope.from, envelope.to, bytes).expect("valid bytes");
        node.replica.as_mut().expect("running").receive(envelope);
    }

    pub(crate) fn drain_all_outputs(&mut self) {
        let ids: Vec<_> = self.nodes.keys().copied().collect();
        for id in ids {
            self.drain_outputs(id);
        }
    }

    fn drain_outputs(&mut self, id: u64) {
        while self.nodes[&id].replica.is_some() && !self.nodes[&id].paused {
            self.check_leader_and_create_snapshot(id);
            self.fetch_entries(id);
            let Some(output) = self.replica(id).next_output() else {
                if self.write_wal_unless_slow(id) {
                    continue;
                }
                return;
            };
            self.in_flight.extend(output.messages);
            for (ticket, why) in output.refused {
                self.record_event(&format!("{id} refused {ticket}: {why:?}"));
                assert!(!self.answered.contains_key(&ticket), "{ticket} was refused but executed");
                self.refused.insert(ticket);
            }
            let node = self.nodes.get_mut(&id).expect("a member");
            node.offers.extend(output.offers);
            node.reads.extend(output.readable);
            node.appends.extend(output.append);
            output.committed.into_iter().for_each(|entry| self.apply(id, entry));
            self.answer_ready_reads(id);
            if self.fetches {
                self.fetch_snapshot(id);
            }
        }
    }

    /// Checks the leader, and creates a snapshot if one was requested.
    fn check_leader_and_create_snapshot(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a member");
        let replica = node.replica.as_mut().expect("running");
        assert!(replica.fatal_error().is_none(), "{id} reports that it lost acknowledged entries");
        let state = replica.raft_state();
        let mut snapshots = node.snapshots.lock();
        if std::mem::take(&mut snapshots.wanted) {
            snapshots.newest = Some(node.machine.clone());
        }
        drop(snapshots);
        if state.role == Role::Leader {
            match self.leaders.insert(state.term.0, id) {
                None => self.record_event(&format!("{id} leads in term {}", state.term)),
                Some(other) => assert_eq!(other, id, "two leaders in term {}", state.term),
            }
        }
    }

    fn fetch_entries(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a member");
        let replica = node.replica.as_mut().expect("running");
        node.fetches.extend(replica.take_entry_fetches());
        if !node.slow_reading {
            node.fetches.drain(..).for_each(|fetch| replica.on_entries_fetched(fetch.run()));
        }
    }

    fn apply(&mut self, id: u64, entry: CommittedEntry<String>) {
        let CommittedEntry { index, term, data, change, tickets } = entry;
        let text = String::from_utf8(data.to_vec()).expect("text");
        let known = self.log.entry(index.0).or_insert_with(|| (term.0, text.clone())).clone();
        assert_eq!(known, (term.0, text.clone()), "two entries at {index}");
        let node = self.nodes.get_mut(&id).expect("a member");
        assert_eq!(node.machine.index + 1, index.0, "{id} has a gap");
        let commands: Vec<_> = text.split_whitespace().map(str::to_owned).collect();
        (node.machine.index, node.machine.term) = (index.0, term.0);
        node.machine.commands.extend(commands.iter().cloned());
        let replica = node.replica.as_mut().expect("running");
        if let Some(change) = change {
            node.machine.apply_change(change);
            replica.apply_conf_change(change);
        }
        if !node.slow_apply {
            replica.report_applied(index);
        }
        let mut unique = BTreeSet::new();
        let twice = node.machine.commands.iter().find(|command| !unique.insert((*command).clone()));
        assert_eq!(twice, None, "a command was executed twice");
        for (number, ticket) in tickets {
            assert_eq!(commands.get(number), Some(&ticket), "the ticket belongs to another command");
            self.record_event(&format!("{id} got {ticket} at {index}"));
            self.answered.insert(ticket, index.0);
        }
        for command in commands {
            assert!(!self.refused.contains(&command), "{command} was executed but refused");
        }
    }

    fn answer_ready_reads(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a member");
        let applied = node.machine.index;
        let released: Vec<_> = node.reads.extract_if(.., |read| read.index.0 <= applied).collect();
        for read in released {
            for name in read.tickets {
                let newest = self.before_read.get(&name).copied().unwrap_or_default();
                assert!(read.index.0 >= newest, "{name} is stale: {} and {newest} was answered", read.index);
                self.record_event(&format!("{id} reads {name} at {}", read.index));
                self.released.insert(name);
            }
        }
    }

    /// Fetches the snapshot that was offered to a member.
    pub(crate) fn fetch_snapshot(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a member");
        let Some(offer) = node.offers.pop() else { return };
        node.offers.clear();
        let at = offer.mark.index.0;
        let source = self.nodes.get(&offer.from.0).filter(|node| node.replica.is_some());
        let found = source.and_then(|node| node.snapshots.lock().newest.clone());
        let here = self.nodes.get_mut(&id).expect("a member");
        let replica = here.replica.as_mut().expect("running");
        if let Some(machine) = found.filter(|machine| machine.index == at) {
            // Only the files. They replace the state machine's data when the WAL is written.
            here.snapshots.lock().newest = Some(machine);
            replica.snapshot_fetched(offer.clone());
            self.record_event(&format!("{id} fetched {at} from {}", offer.from));
        } else {
            replica.snapshot_failed(offer);
            self.record_event(&format!("{id} could not fetch {at}"));
        }
    }

    /// Executes the next queued WAL write. Returns `false` if there is none, or if the disk is slow.
    fn write_wal_unless_slow(&mut self, id: u64) -> bool {
        let node = self.nodes.get_mut(&id).expect("a member");
        if node.slow_disk {
            return false;
        }
        self.write_wal(id)
    }

    /// Executes the next queued WAL write, even if the disk is slow.
    pub(crate) fn write_wal(&mut self, id: u64) -> bool {
        let node = self.nodes.get_mut(&id).expect("a member");
        let (Some(append), Some(wal)) = (node.appends.pop_front(), &mut node.wal) else { return false };
        let mut installed = None;
        if let Some(mark) = &append.snapshot {
            let machine = node.snapshots.lock().newest.clone().expect("it was fetched");
            assert_eq!(machine.snapshot_meta(), *mark, "another snapshot was fetched");
            (node.machine, node.flushed) = (machine.clone(), machine);
            reset_to_snapshot(wal, mark, append.hard_state()).expect("the disk works");
            installed = Some(mark.index);
        }
        let mut batch = Batch::new();
        append.add_to_batch(&mut batch);
        wal.append(&mut batch, Durability::Synced).expect("the disk works");
        let applied = if node.slow_apply { 0 } else { node.machine.index };
        let replica = node.replica.as_mut().expect("running");
        // Like the driver, which may report the applied index first.
        replica.report_applied(Index(applied));
        replica.report_persisted(append.number);
        replica.report_applied(Index(applied));
        if let Some(index) = installed {
            self.record_event(&format!("{id} installed {index}"));
        }
        true
    }

    fn record_event(&mut self, line: &str) {
        if !self.quiet {
            writeln!(self.take_events, "{line}").expect("memory");
        }
    }

    /// Stops recording events, for long tests that only check the invariants.
    pub(crate) fn stop_recording(&mut self) {
        self.quiet = true;
    }

    /// Returns the events since the last call, one per line.
    pub(crate) fn take_events(&mut self) -> String {
        std::mem::take(&mut self.take_events)
    }

    /// Checks that these members have the same state.
    pub(crate) fn check_same_state(&self, ids: &[u64]) {
        for id in ids {
            assert_eq!(self.nodes[id].machine, self.nodes[&ids[0]].machine, "{id} and {} differ", ids[0]);
        }
    }
}

/// Compares the events since the last call with a text, ignoring indentation.
pub(crate) fn check_events(sim: &mut SimCluster, expected: &str) {
    let expected: Vec<_> = expected.trim().lines().map(str::trim).collect();
    let events = sim.take_events();
    assert!(events.lines().eq(expected), "unexpected events:\n{events}");
}
