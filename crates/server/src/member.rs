//! A running member: its components, when it is ready to serve, and how it stops.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft_node::Mailbox;
use space::limits::shutdown_flush_floor;
use stdx::{Clock, error_chain};
use tokio::net::TcpListener;
use types::{ClusterId, MemberId};

use crate::auth::passwords::Passwords;
use crate::backup::snapshot::SnapshotExporter;
use crate::metrics::Metrics;
use crate::node::Node;
use crate::raft::applier::Applier;
use crate::raft::background_job::BackgroundJob;
use crate::raft::snapshot_send::OutgoingSnapshots;
use crate::space::worker::Defragmenter;
use crate::state::lock_service::LockServiceState;
use crate::state::replicated::ReplicatedState;
use crate::state::status::StopReason;
use crate::state::stop_signal::StopSignal;
use crate::storage::databases::DatabaseGenerations;
use crate::storage::directory_guard::DirectoryGuard;
use crate::storage::key_index_cache;
use crate::tasks::corrupt_check;
use crate::watch::dispatcher::WatchDispatcher;

/// The polling interval while waiting for rare events.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The same while waiting for an operator.
const OPERATOR_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a stop waits for the current backup.
const BACKUP_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// After a write has missed a file, the deletion of its directory gets this much time to become visible.
const DELETION_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a start that does not finish is logged.
const STARTUP_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A running member of a cluster.
pub struct Member {
    pub(crate) node: Arc<Node>,
    pub(crate) watch_queue: Arc<WatchDispatcher>,
    pub(crate) cluster: ClusterId,
    pub(crate) id: MemberId,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Metrics,
    pub(crate) applier: Arc<Applier>,
    pub(crate) outgoing_snapshots: Arc<OutgoingSnapshots>,
    // `None` if the database is in memory, as in tests.
    pub(crate) databases: Option<Arc<DatabaseGenerations>>,
    pub(crate) directory_guard: OnceLock<Arc<DirectoryGuard>>,
    pub(crate) exporter: SnapshotExporter,
    pub(crate) lock_calls: LockServiceState,
    pub(crate) defragmenter: Arc<Defragmenter>,
    /// It is not among the `threads`, because a stop ends its step early only after the last flush.
    pub(crate) space_thread: Mutex<Option<JoinHandle<()>>>,
    pub(crate) passwords: Arc<Passwords>,
    pub(crate) background_jobs: Arc<Mailbox<BackgroundJob>>,
    pub(crate) stop_signal: Arc<StopSignal>,
    pub(crate) peers: tokio::runtime::Handle,
    pub(crate) threads: Mutex<Vec<JoinHandle<()>>>,
    /// The threads that write the archive and the automatic snapshots.
    pub(crate) backup_threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Member {
    /// This member's id.
    pub fn id(&self) -> MemberId {
        self.id
    }

    /// The cluster's id.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Gives the database `database_bytes`, and resizes the queues that do not follow [`crate::MemoryConfig::limit`] by
    /// themselves. It is cheap if nothing has changed, and may otherwise wait for the disk.
    pub fn fit_memory(&self, database_bytes: usize) {
        let node = &self.node;
        node.memory.measure();
        node.transport.set_queue_bytes_max(node.memory.plan().peer_queue);
        if let Some(databases) = self.databases.as_ref().filter(|_| !node.shared.has_failed()) {
            databases.set_memory_bytes(database_bytes);
            node.state.load_full().store.set_memory_bytes(database_bytes);
        }
    }

    /// Serves other members on `listener`, with TLS if it is given, until the member stops.
    pub fn serve_peers(
        &self,
        listener: std::net::TcpListener,
        tls: Option<Arc<tls::Server>>,
    ) -> std::io::Result<()> {
        listener.set_nonblocking(true)?;
        let _on_their_runtime = self.peers.enter();
        let listener = TcpListener::from_std(listener)?;
        self.peers.spawn(Arc::clone(&self.node.transport).serve(listener, tls));
        Ok(())
    }

    /// Like [`Self::serve_peers`], on a Unix socket.
    pub fn serve_unix_peers(
        &self,
        listener: std::os::unix::net::UnixListener,
        tls: Option<Arc<tls::Server>>,
    ) -> std::io::Result<()> {
        listener.set_nonblocking(true)?;
        let _on_their_runtime = self.peers.enter();
        let listener = tokio::net::UnixListener::from_std(listener)?;
        self.peers.spawn(Arc::clone(&self.node.transport).serve_unix(listener, tls));
        Ok(())
    }

    /// Waits until this member has failed or left the cluster, and returns the reason. The process should then exit.
    pub async fn wait_stop_reason(&self) -> StopReason {
        self.node.shared.wait_stop_reason().await
    }

    /// To be called after a failure. If the data directory is gone, this stops the member's threads, and returns what to tell
    /// the operator. The process should then stay, because it can still give a snapshot.
    pub async fn keep_last_copy(self: &Arc<Self>) -> Option<&str> {
        // RocksDB only reports this as text.
        let misses_file = self.wait_stop_reason().await.to_string().contains("No such file");
        let deadline = Instant::now() + if misses_file { DELETION_TIMEOUT } else { Duration::ZERO };
        let (member, guard) = (Arc::clone(self), Arc::clone(self.directory_guard.get()?));
        let check = tokio::task::spawn_blocking(move || {
            while member.node.shared.lost_directory().is_none() {
                let lost_file =
                    || guard.find_lost_file(&member.node.state.load_full().store, &member.node.peers.wal);
                match guard.find_lost_path().or_else(lost_file) {
                    Some(path) => member.node.abandon_directory(&path),
                    None if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
                    None => return,
                }
            }
            member.drain();
            member.node.v2_watches.cancel_all();
            member.stop();
        });
        // A disk that hangs must not keep a failed member alive.
        drop(tokio::time::timeout(2 * DELETION_TIMEOUT, check).await);
        self.node.shared.lost_directory()
    }

    /// Whether the member has stopped only to free its memory for a snapshot, and should be started again at once.
    pub fn needs_restart(&self) -> bool {
        self.node.shared.has_stopped_for_snapshot()
    }

    /// Waits until this member can serve clients: it has applied everything that was committed when it started, and
    /// the cluster knows its name and URLs. Before that, its keys, users and members may be those of any earlier time.
    ///
    /// If it requires authentication, this also waits while the leader turns that on. It does not wait for an operator, as
    /// [`Self::wait_for_required_auth`] does.
    pub async fn wait_ready(&self) {
        let ready = async {
            // Raft gives up on a read index if there is no leader for a long time.
            while !matches!(self.node.read_index().await, Ok(Some(_))) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let token_sync = &self.node.authenticator.token_sync;
            token_sync.start_full_fetch(&self.node.transport);
            crate::tasks::upgrade::reach_serving_level(&self.node).await;
            if self.node.config.checks.initial_corrupt_check
                && !self.node.shared.is_initial_corrupt_check_done()
            {
                corrupt_check::initial_check(&self.node, self.id).await;
                self.node.shared.set_initial_corrupt_check_done();
            }
            // Polling is cheap enough here: a start is not a hot path.
            while !self.has_joined() || self.node.shared.is_verdict_pending.load(Ordering::Relaxed) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            token_sync.wait_for_fetch(None).await;
            while self.node.waiting_for_auth().is_some_and(|now| now.next_step == types::NextStep::None) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let mut ready = pin!(ready);
        while tokio::time::timeout(STARTUP_LOG_INTERVAL, &mut ready).await.is_err() {
            self.log_not_ready();
        }
        self.node.shared.is_ready.store(true, Ordering::Release);
        let serving = types::MemberState::Serving.because("", types::NextStep::None);
        self.node.peers.condition.send_replace(self.node.with_auth_condition(serving));
    }

    /// Waits while this member refuses its clients because of [`crate::AuthConfig::initial_root_password`].
    pub async fn wait_for_required_auth(&self) {
        while self.node.lacks_required_auth() {
            tokio::time::sleep(OPERATOR_POLL_INTERVAL).await;
        }
    }

    /// Whether the cluster knows this member's client URLs, and the initial corruption check, if any, has run.
    pub(crate) fn has_joined(&self) -> bool {
        let replicated = self.node.state.load();
        replicated.members.get(self.id).is_some_and(|member| replicated.is_published(&member))
            && (!self.node.config.checks.initial_corrupt_check
                || self.node.shared.is_initial_corrupt_check_done())
    }

    fn log_not_ready(&self) {
        let replicated = self.node.state.load();
        let disconnected =
            self.node.transport.peers().into_iter().filter(|peer| peer.connected_since.is_none());
        let disconnected = disconnected.filter_map(|peer| replicated.members.get(peer.id));
        let unreachable = disconnected.flat_map(|member| member.peer_urls).collect::<Vec<_>>().join(",");
        if self.node.shared.leader() == MemberId(0) {
            tracing::warn!(
                unreachable,
                "not serving clients yet: there is no leader; a majority of the members must run and reach each other"
            );
        } else {
            tracing::warn!(unreachable, "not serving clients yet: this member is still catching up");
        }
    }

    /// Transfers the leadership if this member has it and another one can take it, so that the cluster need not wait
    /// for an election. Await this before turning clients away. It takes at most 1.5 election timeouts.
    pub async fn step_down(&self) {
        let deadline = Instant::now() + self.node.config.raft.election_timeout * 3 / 2;
        let shared = &self.node.shared;
        while shared.is_leader() && !shared.has_failed_or_was_removed() && Instant::now() < deadline {
            if !self.node.transfer_leadership(self.id) {
                // Nobody can take over, or somebody just has.
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // Requests that wait here are forwarded as soon as the new leader is known.
        while shared.leader() == MemberId(0)
            && !shared.has_failed_or_was_removed()
            && Instant::now() < deadline
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends the calls that wait for a lock or an election. Their clients keep their places in the queue.
    pub fn drain(&self) {
        self.lock_calls.start_draining();
    }

    /// Stops all threads and flushes everything to disk, so that the next start has nothing to replay. Blocks until
    /// this is done.
    pub fn stop(&self) {
        self.stop_signal.stop();
        self.node.shared.wake_lease_thread();
        self.background_jobs.close();
        self.watch_queue.stop();
        self.node.shared.set_stopping();
        self.node.disk.readings.close();
        self.node.driver.stop();
        self.node.transport.stop();
        self.applier.close();
        let threads = std::mem::take(&mut *self.threads.lock());
        if threads.is_empty() {
            // It was stopped before.
            return;
        }
        for thread in threads {
            // A panic was reported by its thread. The next start replays whatever the thread did not finish.
            let _ = thread.join();
        }
        self.node.content_hashes.join_hash_thread();
        self.join_backup_threads();
        let replicated = self.node.state.load_full();
        if !self.node.shared.has_failed() {
            self.flush_on_shutdown(&replicated);
        }
        // A defragmentation changes no data, so there is no need to wait for the end of its current step.
        replicated.store.cancel_background_work();
        // A panic was reported by its thread.
        drop(self.space_thread.lock().take().map(JoinHandle::join));
    }

    /// Waits for the threads of the backups, which can be busy with a large snapshot, or hang with a network disk.
    fn join_backup_threads(&self) {
        let deadline = Instant::now() + BACKUP_STOP_TIMEOUT;
        for thread in std::mem::take(&mut *self.backup_threads.lock()) {
            while !thread.is_finished() && Instant::now() < deadline {
                std::thread::sleep(POLL_INTERVAL);
            }
            if thread.is_finished() {
                let _ = thread.join();
            } else {
                tracing::warn!("stopping without waiting for the current backup; the next start repeats it");
            }
        }
    }

    fn flush_on_shutdown(&self, replicated: &ReplicatedState) {
        let free = replicated.store.disk_space().free;
        match replicated.store.flush_if_fits(shutdown_flush_floor(free)) {
            Ok(false) => tracing::info!("the disk is short of space, so the next start replays the log"),
            Err(error) => tracing::error!(
                error = error_chain(&error),
                "the database was not flushed; the next start replays the log"
            ),
            Ok(true) => match &self.databases {
                Some(databases)
                    if replicated.store.size_bytes()
                        >= self.node.config.storage.key_index_cache_bytes_min =>
                {
                    key_index_cache::write_on_shutdown(databases.live_dir(), replicated);
                }
                _ => {}
            },
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.stop();
    }
}
