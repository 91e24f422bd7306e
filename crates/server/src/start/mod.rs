//! Starts a member: opens or creates its data, connects its components, and starts its threads.

pub(crate) mod force_new_cluster;
pub(crate) mod open;
mod peers;
pub(crate) mod stopped;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use apply::{Position, StateMachine};
use backend::{Store, StoreError};
use datadir::{DataDir, DataDirError};
use parking_lot::Mutex;
use quota::QuotaMonitor;
use raft_node::{Driver, DriverConfig, LogError, Mailbox, Replica, ReplicaConfig, ReplicaHandle};
use space::WalRetention;
use stdx::{error_chain, panic_text};
use transport::Transport;
use types::v2::Timestamp;
use types::{ClusterId, HistoryId, Index, MemberId, MemberRecord};
use wal::{Wal, WalReader};

use crate::auth::authenticator::Authenticator;
use crate::auth::passwords;
use crate::auth::passwords::Passwords;
use crate::backup::archiver::{Archiver, ArchiverMetrics};
use crate::backup::owner::provisional_history_id;
use crate::backup::schedule::{SnapshotArchiveSignals, SnapshotWriter, SnapshotWriterMetrics};
use crate::backup::snapshot::SnapshotExporter;
use crate::backup::{archiver, monitored, schedule};
use crate::config::{Config, Handles};
use crate::lease::forward::LeaseForwarder;
use crate::lease::lessor::LeaderLeases;
use crate::member::Member;
use crate::memory::{MemoryState, monitor, wait_until_rows_fit_at_start};
use crate::metrics::{LeaseMetrics, Metrics, set_info_gauges};
use crate::node::Node;
use crate::node::bridge_guard::GuestRightsCache;
use crate::node::required_auth::RequiredAuthState;
use crate::raft::applier::{Applier, ApplyContext};
use crate::raft::background_job::BackgroundJob;
use crate::raft::components::Components;
use crate::raft::content_hash::ContentHashes;
use crate::raft::messages::{RaftReceiver, RaftSender};
use crate::raft::snapshot_recv::SnapshotFetcher;
use crate::raft::snapshot_send::OutgoingSnapshots;
use crate::service::join::JoinHandler;
use crate::service::peer::PeerApiHandler;
use crate::space::disk_state::DiskState;
use crate::space::log_disk::LogDisk;
use crate::space::monitor::DiskMonitor;
use crate::space::quota_state::QuotaState;
use crate::space::worker::{self, Defragmenter, WorkerContext};
use crate::start::force_new_cluster::ForceClusterError;
use crate::start::open::{OpenedStorage, open_storage};
use crate::state::leader_clock::LeaderClock;
use crate::state::lock_service::LockServiceState;
use crate::state::peer_registry::PeerRegistry;
use crate::state::replicated::{ReplicatedState, ReplicatedStateCell};
use crate::state::status::{REMOVED_MESSAGE, SharedStatus};
use crate::state::ticket::{ReadTicket, WriteTicket};
use crate::storage::databases::DatabaseGenerations;
use crate::storage::directory_guard::DirectoryGuard;
use crate::storage::key_index_cache::KeyIndexCacheWriter;
use crate::storage::load;
use crate::tasks::entry_limit::EntryLimiter;
use crate::tasks::gc::{CompactionMetrics, GcComponents};
use crate::tasks::periodic::PeriodicConfig;
use crate::tasks::{
    background, control_file, gc, key_lookup, lease_expiry, peer_monitor, periodic, recovery,
};
use crate::watch::dispatcher::WatchDispatcher;
use crate::watch::v2::V2Watches;
use crate::watch::v2_bridge::V2Bridge;

/// The maximum number of proposals and reads that wait for Raft; more are rejected. One step takes all of them, so
/// this many only accumulate when the disk is far too slow.
const WAITING_MAX: usize = 131_072;

/// The default interval at which the leader compares the members' fingerprints. It costs one small request per member.
const FINGERPRINT_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The same for their stored content, which every member has to read.
const CONTENT_CHECK_INTERVAL: Duration = Duration::from_hours(1);

/// Why a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The database could not be opened or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The state in the database could not be read.
    #[error(transparent)]
    State(#[from] apply::OpenError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataFolder(#[from] DataDirError),
    /// The directory of the WAL cannot be read.
    #[error("cannot read the log directory, member/wal in the data directory")]
    Folder(#[source] std::io::Error),
    /// The WAL could not be opened.
    #[error("cannot open the log, member/wal in the data directory")]
    Log(#[from] wal::OpenError),
    /// The WAL could not be created.
    #[error("cannot create the log")]
    Begin(#[from] wal::AppendError),
    /// The WAL and the database do not match.
    #[error(transparent)]
    Mixed(#[from] LogError),
    /// A restored member cannot trust its clock.
    #[error("this member was restored, but {0}: set the clock, and start it again")]
    Clock(types::ClockError),
    /// A new cluster could not be forced.
    #[error("cannot force a new cluster")]
    Alone(#[from] ForceClusterError),
    /// This member is not in its own member list.
    #[error(
        "this member ({member}) is not in the member list of its data directory, which belongs to another member"
    )]
    NotAMember {
        /// The member that the WAL belongs to.
        member: MemberId,
    },
    /// This member was removed from the cluster.
    #[error(
        "{REMOVED_MESSAGE}: {member} cannot return; move its data directory aside and add it as a new member"
    )]
    Removed {
        /// The removed member.
        member: MemberId,
    },
    /// A thread could not be started.
    #[error("cannot start a thread")]
    Thread(#[from] std::io::Error),
}

/// The components of a member besides its state and its WAL.
struct BaseComponents {
    cluster: ClusterId,
    id: MemberId,
    provisional_history: HistoryId,
    has_left_cluster: bool,
    metrics: Metrics,
    background_jobs: Arc<Mailbox<BackgroundJob>>,
    outgoing_snapshots: Arc<OutgoingSnapshots>,
    databases: Option<Arc<DatabaseGenerations>>,
    disk_state: Arc<DiskState>,
}

/// The components that are created together with the Raft driver.
struct RaftDriverComponents {
    node: Arc<Node>,
    watch_queue: Arc<WatchDispatcher>,
    applier: Arc<Applier>,
}

impl Member {
    /// Starts the member with the data in `data_dir`. The caller must keep `data_dir` while the member runs. Returns as
    /// soon as the threads run; [`Member::wait_ready`] waits until the member can serve.
    pub fn start(config: &Config, handles: &Handles, data_dir: &DataDir) -> Result<Arc<Self>, StartError> {
        let options =
            backend::Options { memory_bytes: config.memory.database_bytes, ..backend::Options::default() };
        let generations = data_dir.generations();
        let live = generations.remove_stale_databases()?;
        let store = open::open_database(&live.path, &options, &data_dir.wal())?;
        let databases = DatabaseGenerations::new(generations, options, live.path);
        let disk = Arc::new(wal::OsDisk::new(data_dir.wal()));
        let member =
            Self::start_with_storage(config, handles, store, Some((databases, live.snapshot)), disk)?;
        if let Err(error) = data_dir.mark_wal_created() {
            tracing::warn!(
                error = error_chain(&error),
                "cannot record that the log exists; the next start tries again"
            );
        }
        member.start_control_thread(data_dir)?;
        if let Some(every) = config.checks.compact_hash_check_time {
            member.node.content_hashes.enable_compact_hash_check(every);
        }
        Ok(member)
    }

    fn start_control_thread(&self, data_dir: &DataDir) -> Result<(), StartError> {
        let identity = wal::read_identity(&data_dir.wal()).ok_or(wal::OpenError::NoIdentity)?;
        let work = self.metrics.work.clone();
        let file = data_dir.control_file(identity, work.syncs.durable_wal_end())?;
        let (node, stop_signal) = (Arc::clone(&self.node), Arc::clone(&self.stop_signal));
        let databases =
            self.databases.clone().expect("a member with a data directory has its databases there");
        let guard = DirectoryGuard::new(data_dir, databases).map_err(StartError::Folder)?;
        let guard = Arc::clone(self.directory_guard.get_or_init(|| Arc::new(guard)));
        let thread = self
            .start_thread("control", move || control_file::run(&node, &work, file, &guard, &stop_signal))?;
        self.threads.lock().push(thread);
        Ok(())
    }

    /// Like [`Self::start`], with a database and a WAL disk that are already open.
    pub(crate) fn start_with_storage(
        config: &Config,
        handles: &Handles,
        store: Store,
        databases: Option<(DatabaseGenerations, Option<Position>)>,
        disk: Arc<dyn wal::Disk>,
    ) -> Result<Arc<Self>, StartError> {
        let (databases, snapshot) =
            databases.map(|(databases, snapshot)| (Arc::new(databases), snapshot)).unzip();
        let snapshot = snapshot.flatten();
        let metrics = Metrics::new(handles.registry.clone(), config.api.warning_apply_duration);
        let limit = config.memory.limit;
        let mut budget = apply::MemoryBudget::for_member(limit.bytes());
        budget.on_spill = Arc::new(move |store| wait_until_rows_fit_at_start(store, limit));
        mvcc::remove_uncommitted_rows(&store, &*budget.on_spill).map_err(apply::OpenError::Mvcc)?;
        let machine = load::open_state_machine(
            Arc::new(store),
            databases.as_ref().map(|databases| databases.live_dir()).as_deref(),
        )?
        .with_memory_budget(budget);
        let snap = databases.as_deref().map(DatabaseGenerations::snap_dir);
        let member_dir = snap.as_deref().and_then(Path::parent);
        let disk_state = Arc::new(DiskState::default());
        let disk = match member_dir {
            Some(dir) => Arc::new(LogDisk { disk, dir: dir.join("wal"), state: Arc::clone(&disk_state) }),
            None => disk,
        };
        let opened =
            open_storage(config, handles.clock.wall_ns(), machine, snapshot, member_dir, disk, &metrics)?;
        set_info_gauges(&handles.registry, opened.id);
        let OpenedStorage {
            machine,
            wal,
            recovered,
            cluster,
            id,
            has_forced,
            has_left_cluster,
            has_recovered,
            first_term,
        } = opened;
        let applied = machine.position().index;
        let mut voters = machine.members().voters();
        if applied == Index(0) {
            // Until it has heard from the cluster, it cannot know whether it counts as a voter.
            voters.retain(|voter| *voter != id);
        }
        let replica_config = ReplicaConfig {
            member: id,
            voters,
            learners: if applied == Index(0) { Vec::new() } else { machine.members().learners() },
            election_ticks: config.raft.election_ticks(),
            heartbeat_ticks: config.raft.heartbeat_ticks(),
            applied,
            boot_nonce: rand::random(),
            seed: rand::random(),
            weigh: command::weight,
        };
        let background_jobs = Arc::new(Mailbox::new());
        let outgoing_snapshots =
            Arc::new(OutgoingSnapshots::new(cluster, snap, Arc::clone(&background_jobs), &handles.registry));
        let mut replica = Replica::new(
            &replica_config,
            wal.reader(),
            recovered.hard_state,
            Arc::clone(&outgoing_snapshots) as _,
        )?;
        replica.set_cancellation_predicate(WriteTicket::is_abandoned);
        let clock = Arc::clone(&handles.clock);
        replica.set_restamp(move |data| command::restamp(data, || Timestamp(clock.wall_ns())));
        if let Some(at_start) = first_term {
            let clock = Arc::clone(&handles.clock);
            let now = move || types::RevisionClock::at(clock.wall_ns()).unwrap_or(at_start).max(at_start);
            replica.set_first_term(move || types::Term(now().0));
        }
        replica.set_memory_limit(config.memory.limit);
        tracing::info!(
            { "cluster-id" } = %cluster, { "local-member-id" } = %id, applied = applied.0,
            last = recovered.last_index,
            "opened the data directory; replaying the log entries that the database does not have yet"
        );
        let provisional_history = provisional_history_id(recovered.identity.salt);
        let base = BaseComponents {
            cluster,
            id,
            provisional_history,
            has_left_cluster,
            metrics,
            background_jobs,
            outgoing_snapshots,
            databases,
            disk_state,
        };
        let member = Self::start_raft(config, handles, machine, wal, replica, base)?;
        if has_recovered {
            recovery::audit(&member.node);
        } else if has_forced {
            audit::record_history_change(handles.audit.as_ref(), "ForceNewCluster", "--force-new-cluster");
        }
        Ok(member)
    }

    fn start_raft(
        config: &Config,
        handles: &Handles,
        machine: StateMachine,
        wal: Wal,
        replica: Replica<WriteTicket, ReadTicket>,
        base: BaseComponents,
    ) -> Result<Arc<Self>, StartError> {
        let BaseComponents { id, ref metrics, .. } = base;
        let member_dir = base.outgoing_snapshots.dir().and_then(|snap| snap.parent()).map(PathBuf::from);
        let shared = Arc::new(
            SharedStatus::new(machine.position().index, replica.raft_state()).with_member_dir(member_dir),
        );
        let state = Arc::new(ReplicatedStateCell::new(ReplicatedState::new(&machine)));
        let leader_leases = build_leader_leases(config, handles, Arc::clone(&shared));
        let wal_reader = wal.reader();
        let wal_retention =
            WalRetention::measure(&wal_reader, machine.position().index, config.storage.wal_bytes_kept);
        let leader_clock = Arc::new(LeaderClock::new(Arc::clone(&handles.clock)));
        let v2_bridge =
            Arc::new(V2Bridge::new(config.api.v2_bridge_prefix.as_deref(), Arc::clone(&leader_clock) as _));
        v2_bridge.log_startup_notice(&state.load());
        let v2_watches = Arc::new(V2Watches::new(Arc::clone(&v2_bridge)));
        let memory = Arc::new(MemoryState::new(&config.memory, Arc::clone(&handles.scheduler), id));
        let watch_queue = Arc::new(WatchDispatcher::new(
            watch::Limits {
                progress_every: config.api.watch_progress_notify_interval,
                ..watch::Limits::default()
            },
            machine.mvcc(),
            &shared,
            Arc::clone(&v2_watches),
            config.raft.election_timeout,
            Arc::clone(&memory),
            Arc::clone(&base.disk_state),
        ));
        let quota = Arc::new(QuotaState::new(config.storage.quota_backend_bytes));
        quota.measure_v3_size(machine.store());
        let authenticator =
            Arc::new(Authenticator::new(Arc::clone(&handles.tokens), Arc::clone(&handles.clock)));
        let peers = peers::open_registry(config, handles, &base, &state, &shared, wal.reader());
        let (peer_api, content_hashes) = peer_api(&base, &peers, replica.raft_state().commit);
        let mut created = None;
        let driver = Driver::start(
            DriverConfig { tick: config.raft.tick_interval(), waiting_max: WAITING_MAX },
            replica,
            wal,
            |replica_handle| {
                let raft_receiver =
                    RaftReceiver::new(id, replica_handle.clone(), Arc::clone(&peers), &handles.registry);
                let transport = Transport::start(
                    peer_config(config, handles, &machine, &peers),
                    Arc::new(raft_receiver),
                    Arc::clone(&peer_api) as _,
                    &handles.peer_runtime,
                );
                let fetcher = build_snapshot_fetcher(&base, &transport, replica_handle.clone(), &shared);
                let raft_sender = RaftSender::new(
                    Arc::clone(&transport),
                    Arc::clone(&shared),
                    config.raft.heartbeat_interval,
                    &handles.registry,
                );
                let components = Components {
                    state,
                    shared: Arc::clone(&shared),
                    disk: Arc::clone(&base.disk_state),
                    quota,
                    memory,
                    transport,
                    v2_watches,
                    v2_bridge,
                    leader_clock,
                    leader_leases,
                    authenticator,
                    content_hashes,
                };
                let context = ApplyContext {
                    member: id,
                    components,
                    watch_queue: Arc::clone(&watch_queue),
                    replica_handle,
                    raft_sender,
                    operations: Arc::clone(&metrics.operations),
                    work: metrics.work.clone(),
                    fetcher,
                    background_jobs: Arc::clone(&base.background_jobs),
                    databases: base.databases.clone(),
                };
                let applier = Arc::new(Applier::new(machine, context));
                created = Some(Arc::clone(&applier));
                applier
            },
            shared.shared_applied_index(),
        )?;
        let applier = created.expect("the driver creates its sink before it runs");
        let node =
            Self::build_node(config, handles, &base, driver, peers, applier.context().components.clone());
        peer_api.attach_node(&node);
        if config.cluster.rejoins() {
            peer_api.enable_joins(JoinHandler::new(config.raft.election_timeout, handles.peer_tls.clone()));
        }
        let member = Arc::new(Self::from_components(
            handles,
            base,
            RaftDriverComponents { node, watch_queue, applier },
        ));
        member.start_backups(wal_reader.clone())?;
        member.start_threads(wal_retention, wal_reader)?;
        Ok(member)
    }

    /// Combines the driver with the components that the applier uses as well.
    fn build_node(
        config: &Config,
        handles: &Handles,
        base: &BaseComponents,
        driver: Driver<WriteTicket, ReadTicket>,
        peers: Arc<PeerRegistry>,
        components: Components,
    ) -> Arc<Node> {
        let (transport, shared) = (Arc::clone(&components.transport), Arc::clone(&components.shared));
        Arc::new(Node {
            components,
            config: config.clone(),
            handles: handles.clone(),
            driver,
            peers,
            lease_forwarder: Arc::new(LeaseForwarder::new(transport, shared, handles.peer_runtime.clone())),
            in_flight: Arc::default(),
            read_batcher: Arc::default(),
            events: parking_lot::Mutex::default(),
            required_auth: RequiredAuthState::default(),
            guest_rights: GuestRightsCache::default(),
            site_survey: parking_lot::Mutex::default(),
            provisional_history: base.provisional_history,
            is_cluster_new: false.into(),
        })
    }

    fn from_components(handles: &Handles, base: BaseComponents, driver: RaftDriverComponents) -> Self {
        Self {
            node: driver.node,
            watch_queue: driver.watch_queue,
            cluster: base.cluster,
            id: base.id,
            clock: Arc::clone(&handles.clock),
            metrics: base.metrics,
            applier: driver.applier,
            outgoing_snapshots: base.outgoing_snapshots,
            databases: base.databases,
            directory_guard: std::sync::OnceLock::new(),
            exporter: SnapshotExporter::default(),
            lock_calls: LockServiceState::default(),
            defragmenter: Arc::<Defragmenter>::default(),
            space_thread: Mutex::default(),
            passwords: Arc::new(Passwords::new(passwords::THREADS_MAX, passwords::QUEUE_MAX)),
            background_jobs: base.background_jobs,
            stop_signal: Arc::default(),
            peers: handles.peer_runtime.clone(),
            threads: Mutex::new(Vec::new()),
            backup_threads: Mutex::new(Vec::new()),
        }
    }

    fn start_threads(&self, wal_retention: WalRetention, wal_reader: WalReader) -> Result<(), StartError> {
        let Node { config, handles, .. } = &*self.node;
        self.start_peer_tasks();
        let mut threads = self.threads.lock();
        let (node, tls) = (Arc::clone(&self.node), handles.peer_tls.clone());
        let election = config.raft.election_timeout;
        threads.push(self.start_thread("peer-monitor", move || {
            peer_monitor::run(&node, tls, election);
        })?);
        let watches = Arc::clone(&self.watch_queue);
        let (node, stop) = (Arc::clone(&self.node), Arc::clone(&self.stop_signal));
        threads.push(self.start_thread("memory", move || {
            monitor::run(&node.memory, &node.state, || watches.memory_bytes_with_v2(), &stop);
        })?);
        let applier = Arc::clone(&self.applier);
        threads.push(self.start_thread("apply", move || applier.run())?);
        let watch_queue = Arc::clone(&self.watch_queue);
        threads.push(self.start_thread("watch", move || watch_queue.serve())?);
        let watch_queue = Arc::clone(&self.watch_queue);
        threads.push(self.start_thread("watch-history", move || watch_queue.read_history())?);
        let replay_bytes_max = config.storage.replay_bytes_max;
        let (node, id) = (Arc::clone(&self.node), self.id);
        let disks = DiskMonitor::new(
            self.monitored_dirs(),
            wal_reader.clone(),
            Arc::clone(&node.state),
            Arc::clone(&node.shared),
            Arc::clone(&node.disk),
            Arc::clone(&node.quota),
            Arc::clone(&node.memory),
        );
        threads.push(self.start_thread("disk", move || {
            let mut limiter = EntryLimiter::default();
            disks.run(|limit| limiter.apply(&node, id, limit));
        })?);
        let context = self.worker_context(wal_reader);
        *self.space_thread.lock() = Some(self.start_thread("space", move || worker::run(&context))?);
        let (node, outgoing_snapshots) = (Arc::clone(&self.node), Arc::clone(&self.outgoing_snapshots));
        let components = GcComponents {
            sweeps: CompactionMetrics { work: self.metrics.work.clone(), clock: Arc::clone(&self.clock) },
            watch_queue: Arc::clone(&self.watch_queue),
            inventory_writer: KeyIndexCacheWriter::new(
                self.databases.clone(),
                config.storage.key_index_cache_bytes_min,
                &self.node.state.load().store,
            ),
            quota_monitor: QuotaMonitor::new(
                self.id,
                config.storage.quota_backend_bytes,
                config.storage.auto_disarm,
            ),
        };
        threads.push(self.start_thread("gc", move || {
            gc::run(&node, &outgoing_snapshots, replay_bytes_max, wal_retention, components);
        })?);
        let (node, stop_signal) = (Arc::clone(&self.node), Arc::clone(&self.stop_signal));
        threads.push(self.start_thread("leases", move || lease_expiry::run(&node, &stop_signal))?);
        let (node, stop_signal) = (Arc::clone(&self.node), Arc::clone(&self.stop_signal));
        let periodic_config = PeriodicConfig {
            clock: Arc::clone(&self.clock),
            election: config.raft.election_timeout,
            this_member: self.local_member_record(config),
            background_jobs: Arc::clone(&self.background_jobs),
            compare_every: config
                .checks
                .corrupt_check_time
                .map_or(FINGERPRINT_CHECK_INTERVAL, |every| every.min(FINGERPRINT_CHECK_INTERVAL)),
            hash_every: config.checks.corrupt_check_time.unwrap_or(CONTENT_CHECK_INTERVAL),
            retention: config.storage.auto_compaction_retention,
            registry: handles.registry.clone(),
        };
        threads.push(
            self.start_thread("periodic", move || periodic::run(&node, &periodic_config, &stop_signal))?,
        );
        let me = self.id;
        let (node, background_jobs, outgoing_snapshots, applier) = (
            Arc::clone(&self.node),
            Arc::clone(&self.background_jobs),
            Arc::clone(&self.outgoing_snapshots),
            Arc::clone(&self.applier),
        );
        threads.push(self.start_thread("background", move || {
            background::run(me, &node, &outgoing_snapshots, &applier, &background_jobs);
        })?);
        Ok(())
    }

    fn worker_context(&self, wal: WalReader) -> WorkerContext {
        let (node, watch_queue) = (Arc::clone(&self.node), Arc::clone(&self.watch_queue));
        let hashes = Arc::clone(&node.content_hashes);
        WorkerContext {
            state: Arc::clone(&node.state),
            shared: Arc::clone(&node.shared),
            disk: Arc::clone(&node.disk),
            quota: Arc::clone(&node.quota),
            defragmenter: Arc::clone(&self.defragmenter),
            wal,
            defragment_seconds: self.metrics.backend_defragment.clone(),
            await_compacted_history: Box::new(move || gc::wait_for_compacted_history(&node, &watch_queue)),
            finish_running_hash: Box::new(move || hashes.finish_running_hash()),
        }
    }

    fn start_peer_tasks(&self) {
        let fetching =
            Arc::clone(&self.node.authenticator.token_sync).run(Arc::downgrade(&self.node.transport));
        let (peers, needs_lookup) =
            (Arc::downgrade(&self.node.peers), Arc::clone(&self.node.peers.needs_lookup));
        let (shared, tls) = (Arc::clone(&self.node.shared), self.node.handles.peer_tls.clone());
        let election = self.node.config.raft.election_timeout;
        self.peers.spawn(async move {
            // With signed tokens, the first ends at once.
            let tasks =
                async { tokio::join!(fetching, key_lookup::run(peers, &needs_lookup, tls, election)) };
            tokio::select! {
                ((), ()) = tasks => {}
                () = shared.wait_stopping() => {}
            }
        });
    }

    /// Starts a thread that the member cannot do without: if it panics, the member stops.
    fn start_thread(
        &self,
        name: &'static str,
        work: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<JoinHandle<()>> {
        let shared = Arc::clone(&self.node.shared);
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
                shared
                    .stop_with_failure(format!("the thread '{name}' has panicked: {}", panic_text(&*panic)));
            }
        })
    }

    /// The directories of the database and of the WAL, which may be on different disks.
    fn monitored_dirs(&self) -> Option<[PathBuf; 2]> {
        let snap = self.outgoing_snapshots.dir()?;
        Some([snap.to_owned(), snap.parent()?.join("wal")])
    }

    /// Starts the automatic snapshots and the archive, if they are enabled.
    fn start_backups(&self, wal: WalReader) -> Result<(), StartError> {
        let Node { config, handles, .. } = &*self.node;
        let Some(backups) = &config.backups else { return Ok(()) };
        let Some(snap) = self.outgoing_snapshots.dir() else { return Ok(()) };
        let mut threads = self.backup_threads.lock();
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        let signals = Arc::new(SnapshotArchiveSignals::default());
        let open = |path, retry_timeout| {
            backup_store::Location::open(path, &backups.access.clone().with_retry_timeout(retry_timeout))
        };
        let archive =
            backups.archive_dir.as_ref().map(|path| open(path, archiver::STORE_RETRY_TIMEOUT)).transpose()?;
        if let Some(location) = &archive {
            // Keeps all log entries until it is known how far the archive goes.
            self.node.shared.set_archived_index(Index(0));
            let archiver = Archiver {
                node: Arc::clone(&self.node),
                wal: wal.clone(),
                location: location.clone(),
                cluster: self.cluster,
                member: self.id,
                clock: Arc::clone(&self.clock),
                metrics: ArchiverMetrics::new(&handles.registry),
                signals: Arc::clone(&signals),
            };
            let stop_signal = Arc::clone(&self.stop_signal);
            let work = monitored(&handles.registry, "archive", move || archiver.run(&stop_signal));
            threads.push(named("archive").spawn(work)?);
        }
        let snapshot_writer = SnapshotWriter {
            node: Arc::clone(&self.node),
            wal,
            runtime: self.peers.clone(),
            commit_at_start: self.node.driver.status().commit,
            snap_dir: snap.to_owned(),
            backups: backups.clone(),
            location: open(&backups.snapshot_dir, schedule::STORE_RETRY_TIMEOUT)?,
            archive,
            cluster: self.cluster,
            member: self.id,
            clock: Arc::clone(&self.clock),
            metrics: SnapshotWriterMetrics::new(&handles.registry, backups.snapshot_every),
            signals,
            has_pruned_for_space: AtomicBool::new(false),
        };
        let stop_signal = Arc::clone(&self.stop_signal);
        let work = monitored(&handles.registry, "snapshot", move || snapshot_writer.run(&stop_signal));
        threads.push(named("snapshots").spawn(work)?);
        Ok(())
    }

    // What this member publishes about itself: its name and client URLs as configured now. Its peer URLs only change
    // by request.
    fn local_member_record(&self, config: &Config) -> MemberRecord {
        let known = self.node.state.load().members.get(self.id);
        MemberRecord {
            id: self.id,
            name: config.cluster.name.clone(),
            peer_urls: known.as_ref().map_or_default(|member| member.peer_urls.clone()),
            client_urls: config.cluster.advertise_client_urls.clone(),
            learner: known.is_some_and(|member| member.learner),
        }
    }
}

/// The handler of other members' requests, and the content hashes that it serves.
fn peer_api(
    base: &BaseComponents,
    peers: &Arc<PeerRegistry>,
    replay_end: Index,
) -> (Arc<PeerApiHandler>, Arc<ContentHashes>) {
    let (jobs, snapshots) = (Arc::clone(&base.background_jobs), Arc::clone(&base.outgoing_snapshots));
    let hashes = Arc::new(ContentHashes::new(Arc::clone(&peers.shared), Arc::clone(&base.disk_state), jobs));
    (Arc::new(PeerApiHandler::new(Arc::clone(peers), replay_end, snapshots, Arc::clone(&hashes))), hashes)
}

fn build_snapshot_fetcher(
    base: &BaseComponents,
    transport: &Arc<Transport>,
    replica_handle: ReplicaHandle<WriteTicket, ReadTicket>,
    shared: &Arc<SharedStatus>,
) -> Arc<SnapshotFetcher> {
    let (databases, work) = (base.databases.clone(), base.metrics.work.clone());
    Arc::new(SnapshotFetcher::new(
        base.cluster,
        databases,
        Arc::clone(transport),
        replica_handle,
        Arc::clone(shared),
        Arc::clone(&base.disk_state),
        work,
    ))
}

fn build_leader_leases(config: &Config, handles: &Handles, shared: Arc<SharedStatus>) -> Arc<LeaderLeases> {
    let metrics = LeaseMetrics::new(&handles.registry);
    Arc::new(LeaderLeases::new(
        Arc::clone(&handles.clock),
        config.api.lease_checkpoint_interval,
        metrics,
        shared,
    ))
}

fn peer_config(
    config: &Config,
    handles: &Handles,
    machine: &StateMachine,
    peers: &PeerRegistry,
) -> transport::Config {
    let id = peers.identity.member;
    transport::Config {
        cluster: peers.identity.cluster,
        member: id,
        key: peers.key.clone(),
        version: api::version::SERVER.to_owned(),
        peer_urls: machine.members().get(id).map_or_default(|member| member.peer_urls),
        heartbeat: config.raft.heartbeat_interval,
        queue_bytes_max: config.memory.limit.plan().peer_queue,
        tls: handles.peer_tls.clone(),
    }
}
