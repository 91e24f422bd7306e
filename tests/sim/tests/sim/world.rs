//! The whole cluster in one thread: members, network, clients and faults, executed event by event.
//!
//! After a phase with faults comes one without, in which the cluster must recover and serve requests. Time and random
//! numbers depend only on the seed, so that a seed always produces the same run.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use bytes::Bytes;
use raft_node::{BOOTSTRAP_INDEX, Envelope, SnapshotOffer};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use wal::sim::PowerLossPolicy;

use crate::clients::Client;
use crate::disk::DatabaseRows;
use crate::history::History;
use crate::invariants::{CheckResult, InvariantCheckers, Violation, durability};
use crate::leases::LeaseClients;
use crate::member::{FlushedState, Member, MemberState, StartError, member_id, node_index};
use crate::network::{Micros, Network, Packet};
use crate::plan::{RunPlan, TICK};
use crate::planted_bugs::{PlantedBug, replace_read_sequence};
use crate::random::pick_one;
use crate::trace::Trace;
use crate::watchers::WatchClients;
use types::MemberId;

/// A scheduled event.
#[derive(Clone, Debug)]
pub(crate) enum SimEvent {
    /// A tick of a member's clock.
    Tick { node: usize, process: u64 },
    /// A message arrives.
    Arrive(Packet),
    /// A member's disk has completed its current writes.
    Written { node: usize, process: u64 },
    /// A member applies the waiting entries.
    Apply { node: usize, process: u64 },
    /// A member's periodic tasks are due: flush, release, snapshots, expiry.
    Maintenance { node: usize, process: u64 },
    /// A read of log entries for another member has finished.
    LogRead { node: usize, process: u64 },
    /// A snapshot was fetched, or the transfer failed.
    Fetched { node: usize, process: u64, offer: SnapshotOffer },
    /// A client sends its next request.
    ClientStep(usize),
    /// A client stops waiting for a response.
    Timeout { client: usize, operation: u64 },
    /// A fault occurs.
    Fault,
    /// A member's process is started.
    Start(usize),
    /// A member's disk has free space again.
    FreeDisk(usize),
    /// Watchers read.
    Watch,
    /// A client grants, renews or revokes a lease.
    Lease,
    /// A lease renewal arrives at a leader.
    Renew { node: usize, ticket: u64 },
}

impl SimEvent {
    /// The member and process that an event belongs to. The event is dropped if that process has stopped.
    fn target_process(&self) -> Option<(usize, u64)> {
        match self {
            Self::Tick { node, process }
            | Self::Written { node, process }
            | Self::Apply { node, process }
            | Self::Maintenance { node, process }
            | Self::LogRead { node, process }
            | Self::Fetched { node, process, .. } => Some((*node, *process)),
            _ => None,
        }
    }
}

struct ScheduledEvent {
    at: Micros,
    sequence: u64,
    event: SimEvent,
}

impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.sequence) == (other.at, other.sequence)
    }
}

impl Eq for ScheduledEvent {}

impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ScheduledEvent {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RunStats {
    /// Events.
    pub(crate) events: u64,
    /// Stopped processes.
    pub(crate) crashes: u64,
    /// Operations with a response.
    pub(crate) answered: u64,
    /// Operations without a response.
    pub(crate) unknown: u64,
    /// Flushes in the middle of an entry.
    pub(crate) flushed_spills: u64,
    /// Installed snapshots.
    pub(crate) installs: u64,
    /// Changes of the membership.
    pub(crate) changes: u64,
    /// Terms with a leader.
    pub(crate) terms: u64,
    /// Leases that ended.
    pub(crate) leases_ended: u64,
    /// Checkpoints of leases that members have applied.
    pub(crate) lease_checkpoints: u64,
    /// Renewals that were acknowledged.
    pub(crate) renewed: u64,
    /// v2 nodes that expired.
    pub(crate) expired: u64,
    /// Steps in which the due v2 nodes needed several entries.
    pub(crate) split_expiries: u64,
    /// Responses to watchers.
    pub(crate) watch_replies: u64,
    /// Reads checked.
    pub(crate) reads: u64,
    /// The longest wait for a condition in the phase without faults, in ticks.
    pub(crate) wait_ticks_max: u64,
}

/// The simulated cluster; see the module documentation.
pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) planted: Option<PlantedBug>,
    pub(crate) plan: RunPlan,
    pub(crate) now: Micros,
    pub(crate) rng: StdRng,
    pub(crate) members: Vec<Member>,
    pub(crate) network: Network,
    pub(crate) clients: Vec<Client>,
    pub(crate) history: History,
    pub(crate) checks: InvariantCheckers,
    pub(crate) trace: Trace,
    pub(crate) stats: RunStats,
    /// Disables the checks inside members, so that planted faults must be found by their visible effects.
    pub(crate) skip_internal_checks: bool,
    /// Whether the phase without faults has started.
    pub(crate) healing: bool,
    /// The latest requested compaction.
    pub(crate) compacted: u64,
    /// Whether clients have stopped sending requests.
    pub(crate) clients_stopped: bool,
    /// Snapshots that can be fetched, by the name under which they are offered.
    pub(crate) snapshots: BTreeMap<Bytes, DatabaseRows>,
    pub(crate) watchers: WatchClients,
    pub(crate) leasing: LeaseClients,
    events: BinaryHeap<Reverse<ScheduledEvent>>,
    sequence: u64,
}

impl World {
    /// Prepares the run of a seed.
    pub(crate) fn new(seed: u64, planted: Option<PlantedBug>, traced: bool) -> Result<Self, Violation> {
        let mut rng = StdRng::seed_from_u64(seed);
        let plan = RunPlan::random(&mut rng);
        let files = FlushedState::bootstrap(plan.initial_nodes)?;
        let members: Vec<Member> = (0..plan.nodes_max)
            .map(|node| {
                if node < plan.initial_nodes {
                    Member::new(node, files.clone(), MemberState::Active { peers: Vec::new() })
                } else {
                    Member::new(node, FlushedState::empty(), MemberState::Unused)
                }
            })
            .collect();
        let mut checks = InvariantCheckers::default();
        checks.membership.record_initial_voters(BOOTSTRAP_INDEX, (0..plan.initial_nodes).map(member_id));
        let mut world = Self {
            seed,
            planted,
            now: 0,
            network: Network::new(plan.nodes_max, StdRng::from_rng(&mut rng)),
            clients: (0..plan.clients).map(|_| Client::default()).collect(),
            rng,
            members,
            history: History::default(),
            checks,
            trace: Trace::new(traced),
            stats: RunStats::default(),
            skip_internal_checks: planted.is_some(),
            healing: false,
            clients_stopped: false,
            compacted: 0,
            snapshots: BTreeMap::new(),
            watchers: WatchClients::new(seed),
            leasing: LeaseClients::new(seed),
            events: BinaryHeap::new(),
            sequence: 0,
            plan,
        };
        if planted == Some(PlantedBug::SharedLog) {
            world.members[1].wal_disk = world.members[0].wal_disk.clone();
        }
        if planted == Some(PlantedBug::IgnoreFolderSync) || planted == Some(PlantedBug::IgnoreFileSync) {
            world.make_disks_ignore_syncs(planted == Some(PlantedBug::IgnoreFolderSync));
        }
        Ok(world)
    }

    fn make_disks_ignore_syncs(&mut self, dirs: bool) {
        for member in &self.members {
            let faults = &member.disk_faults;
            let ignores = if dirs { &faults.ignores_dir_sync } else { &faults.ignores_file_sync };
            ignores.store(true, std::sync::atomic::Ordering::Relaxed);
        }
    }

    /// Executes the whole run.
    pub(crate) fn run(&mut self) -> CheckResult {
        for node in 0..self.plan.initial_nodes {
            let at = self.rng.random_range(0..3 * TICK);
            self.schedule_at(at, SimEvent::Start(node));
        }
        for client in 0..self.clients.len() {
            let at = self.rng.random_range(10..=30) * TICK;
            self.schedule_at(at, SimEvent::ClientStep(client));
        }
        self.schedule_at(15 * TICK, SimEvent::Fault);
        self.schedule_at(5 * TICK, SimEvent::Watch);
        self.schedule_at(20 * TICK, SimEvent::Lease);
        self.run_until(self.plan.fault_time)?;
        self.heal()
    }

    /// Processes all events up to a moment.
    pub(crate) fn run_until(&mut self, end: Micros) -> CheckResult {
        while let Some(Reverse(due)) = self.events.peek()
            && due.at <= end
        {
            let Some(Reverse(ScheduledEvent { at, event, .. })) = self.events.pop() else { break };
            self.now = at;
            self.stats.events += 1;
            self.dispatch_event(event)?;
        }
        self.now = end;
        Ok(())
    }

    /// Schedules an event after `delay`.
    pub(crate) fn schedule(&mut self, delay: Micros, event: SimEvent) {
        self.schedule_at(self.now + delay, event);
    }

    fn schedule_at(&mut self, at: Micros, event: SimEvent) {
        self.sequence += 1;
        self.events.push(Reverse(ScheduledEvent { at, sequence: self.sequence, event }));
    }

    fn dispatch_event(&mut self, event: SimEvent) -> CheckResult {
        if let Some((node, process)) = event.target_process() {
            let member = &self.members[node];
            if member.process.as_ref().is_none_or(|processes| processes.number != process) {
                return Ok(());
            }
            if member.paused_until > self.now {
                // The member is paused: the event is postponed until it continues.
                self.schedule_at(member.paused_until, event);
                return Ok(());
            }
        }
        match event {
            SimEvent::Tick { node, process } => self.tick_member(node, process),
            SimEvent::Arrive(packet) => self.deliver_packet(packet),
            SimEvent::Written { node, .. } => self.on_wal_write_done(node),
            SimEvent::Apply { node, .. } => self.apply_committed_entries(node),
            SimEvent::Maintenance { node, process } => self.run_maintenance(node, process),
            SimEvent::LogRead { node, .. } => self.finish_log_read(node),
            SimEvent::Fetched { node, offer, .. } => self.on_snapshot_fetched(node, offer),
            SimEvent::ClientStep(client) => self.client_step(client),
            SimEvent::Timeout { client, operation } => {
                self.time_out_operation(client, operation);
                Ok(())
            }
            SimEvent::Fault => self.inject_fault(),
            SimEvent::Start(node) => self.start_member(node),
            SimEvent::Watch => self.step_watches(),
            SimEvent::Lease => self.lease_client_step(),
            SimEvent::Renew { node, ticket } => self.renew_lease_unless_paused(node, ticket),
            SimEvent::FreeDisk(node) => {
                self.members[node].disk_faults.full.store(false, std::sync::atomic::Ordering::Relaxed);
                Ok(())
            }
        }
    }

    fn tick_member(&mut self, node: usize, process: u64) -> CheckResult {
        let member = &mut self.members[node];
        let tick = member.clock.tick_length();
        if let Some(process) = &mut member.process {
            process.replica.tick();
        }
        self.schedule(tick, SimEvent::Tick { node, process });
        if self.rng.random_bool(0.15) {
            self.make_snapshot(node)?;
            self.expire_v2_nodes(node);
        }
        self.step_expirer(node);
        if self.members[node].leaving {
            self.stop_member_if_removed(node);
        }
        self.handle_ready(node)
    }

    /// Processes a renewal, or postpones it while the member is paused.
    fn renew_lease_unless_paused(&mut self, node: usize, ticket: u64) -> CheckResult {
        let member = &self.members[node];
        if member.paused_until > self.now {
            self.schedule_at(member.paused_until, SimEvent::Renew { node, ticket });
            return Ok(());
        }
        self.handle_lease_renewal(node, ticket)
    }

    fn deliver_packet(&mut self, packet: Packet) -> CheckResult {
        let (from, to) = (packet.from, packet.to);
        let member = &self.members[to];
        if member.paused_until > self.now {
            self.schedule_at(member.paused_until, SimEvent::Arrive(packet));
            return Ok(());
        }
        let processes = (self.members[from].starts, member.starts);
        // Messages are dropped if the link was cut meanwhile, or if either process of a connection has stopped.
        if !self.network.is_connected(from, to) || (!packet.raft && packet.processes != processes) {
            return Ok(());
        }
        let (from_id, to_id) = (member_id(from), member_id(to));
        let planted = self.planted;
        let Some(process) = &mut self.members[to].process else { return Ok(()) };
        // The transport rejects connections from and to removed members.
        if process.machine.members().is_removed(from_id) {
            if self.network.is_connected(to, from) {
                self.stop_member_if_removed(from);
            }
            return Ok(());
        }
        let decode = |bytes| {
            Envelope::decode(from_id, to_id, bytes)
                .map_err(|error| Violation::new("messages", error.to_string()))
        };
        let mut envelope = decode(packet.bytes.clone())?;
        if planted == Some(PlantedBug::ReuseReadContext)
            && envelope.describe().starts_with("ReadIndexResp ")
            && let Some((answer, _)) = replace_read_sequence(&packet.bytes, to_id, process.newest_read)
        {
            envelope = decode(answer)?;
        }
        self.trace.log(self.now, || format!("{to} <- {from}  {}", envelope.describe()));
        process.replica.receive(envelope);
        self.handle_ready(to)
    }

    /// A member learns that it was removed. It keeps running until a majority of the others knows too, because they
    /// may need its vote to find out. (The real program keeps running for a fixed time, because it cannot know. If it
    /// is disconnected for all of that time or stops earlier, a cluster of two can permanently lose its leader, as
    /// with etcd.)
    fn stop_member_if_removed(&mut self, node: usize) {
        let id = member_id(node);
        let voters = self.checks.membership.latest_members().voters;
        let knows = |voter: &MemberId| {
            let member = &self.members[node_index(*voter)];
            // Only the flushed state counts, because members must still know it after a restart.
            let commit = member.process.as_ref().map_or(0, |process| process.wal.hard_state().commit);
            self.checks
                .membership
                .members_at(commit.max(member.flushed.position.index.0))
                .removed
                .contains(&id)
        };
        if voters.iter().filter(|voter| knows(voter)).count() * 2 <= voters.len() {
            return;
        }
        self.trace.log(self.now, || format!("{node} was removed and leaves"));
        let member = &mut self.members[node];
        (member.state, member.process) = (MemberState::Removed, None);
    }

    /// Sends a message of a member.
    pub(crate) fn send_raft_message(&mut self, from: usize, envelope: &Envelope) -> CheckResult {
        let claim = durability::parse_durability_claim(envelope);
        if let Some(claim) = claim {
            self.checks.leaders.record_sent_term(from, claim.term());
            if let Some(process) = self.members[from].process.as_ref().filter(|_| !self.skip_internal_checks)
            {
                claim.check(from, &process.wal)?;
            }
        }
        let to = node_index(envelope.to);
        let mut bytes = envelope.encode();
        if self.planted == Some(PlantedBug::ReuseReadContext)
            && envelope.describe().starts_with("ReadIndex ")
            && let Some((question, sequence)) = replace_read_sequence(&bytes, envelope.from, 0)
            && let Some(process) = &mut self.members[from].process
        {
            bytes = question;
            process.newest_read = process.newest_read.max(sequence);
        }
        let raft = bytes.first() == Some(&1);
        let processes = (self.members[from].starts, self.members.get(to).map_or(0, |member| member.starts));
        let packet = Packet { from, to, processes, raft, bytes };
        if to >= self.members.len() {
            return Err(Violation::new("messages", format!("{from} sends to nobody: {envelope:?}")));
        }
        let delays = self.network.delivery_delays(&packet);
        self.trace.log(self.now, || {
            let fate = if delays.is_empty() { "  (lost)" } else { "" };
            format!("{from} -> {to}  {}{fate}", envelope.describe())
        });
        if delays.is_empty()
            && self.rng.random_bool(0.3)
            && let Some(process) = &mut self.members[from].process
        {
            process.replica.report_unreachable(envelope.to);
        }
        for delay in delays {
            self.schedule(delay, SimEvent::Arrive(packet.clone()));
        }
        Ok(())
    }

    /// Starts a member's process.
    fn start_member(&mut self, node: usize) -> CheckResult {
        let (planted, seed) = (self.planted, self.seed);
        let member = &mut self.members[node];
        if !member.is_down() {
            return Ok(());
        }
        member.paused_until = 0;
        match member.start(planted, seed) {
            Ok(()) => {}
            Err(StartError::Disk) => {
                self.trace.log(self.now, || format!("{node} does not start: its disk fails"));
                let loss = PowerLossPolicy::Seed(self.rng.random());
                self.crash_member(node, Some(loss));
                return Ok(());
            }
            Err(StartError::Refused(why)) => {
                return Err(Violation::new("start", format!("member {node} does not start: {why}")));
            }
        }
        let Some(process) = &member.process else { return Ok(()) };
        let number = process.number;
        let (first, last) = (process.wal.first_index(), process.wal.last_index());
        let (term, applied) = (process.replica.raft_state().term.0, process.machine.position().index);
        self.trace.log(self.now, || {
            format!("{node} starts process {number}: log {first}..={last}, term {term}, applied {applied}")
        });
        if !self.skip_internal_checks {
            self.checks.leaders.check_start_term(node, term)?;
        }
        let (tick, maintenance) =
            (self.rng.random_range(0..TICK), self.rng.random_range(0..self.plan.flush_gap));
        self.schedule(tick, SimEvent::Tick { node, process: number });
        self.schedule(maintenance, SimEvent::Maintenance { node, process: number });
        self.handle_ready(node)
    }

    /// A member's process stops, and will be restarted.
    pub(crate) fn crash_member(&mut self, node: usize, loss: Option<PowerLossPolicy>) {
        let member = &mut self.members[node];
        self.trace.log(self.now, || format!("{node} ends: {loss:?}"));
        self.stats.crashes += 1;
        member.stop(loss);
        if self.planted == Some(PlantedBug::SharedLog) && node < 2 {
            let log = self.members[node].wal_disk.clone();
            self.members[1 - node].wal_disk = log;
        }
        let soon = if self.healing { 5 } else { pick_one(&mut self.rng, &[2, 10, 40, 120]) };
        let delay = self.rng.random_range(1..=soon * TICK);
        self.schedule(delay, SimEvent::Start(node));
    }
}
