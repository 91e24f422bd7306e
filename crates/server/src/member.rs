//! A running member: its parts, when it is ready to serve, and how it stops.

use std::pin::pin;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use command::Command;
use consensus::{Driver, Kind, Mailbox, Nudge, Refused};
use parking_lot::Mutex;
use stdx::{Clock, chain};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use transport::Transport;
use types::{Author, ClusterId, Limits, MemberId};

use crate::admission::Admission;
use crate::applier::Applier;
use crate::asking::LargeReads;
use crate::authenticator::Authenticator;
use crate::background_jobs::BackgroundJob;
use crate::bridging::Bridging;
use crate::content_hash::ContentHashes;
use crate::databases::Databases;
use crate::defragment::Defragmenter;
use crate::export::Exports;
use crate::lease_forwarding::LeaseForwarder;
use crate::lessor::LeaderLeases;
use crate::lock_calls::LockCalls;
use crate::measures::Measures;
use crate::outgoing_snapshots::OutgoingSnapshots;
use crate::passwords::Passwords;
use crate::replicated_state::{CurrentState, ReplicatedState};
use crate::shared::{End, Shared};
use crate::ticket::{Led, ReadTicket, WriteTicket};
use crate::waits::Waits;
use crate::watch_queue::WatchQueue;
use crate::write_space::WriteSpace;
use crate::{integrity, inventory};

/// The polling interval while waiting for rare events.
const LOOK: Duration = Duration::from_millis(5);
/// How long a stop waits for the current backup.
const BACKUPS_END_MAX: Duration = Duration::from_secs(10);
/// How often a start that does not finish is logged.
const START_TOLD: Duration = Duration::from_secs(10);

/// The parts of a member that requests and background tasks share: state, Raft, connections, and more.
pub(crate) struct MemberCore {
    pub(crate) driver: Driver<WriteTicket, ReadTicket>,
    pub(crate) state: Arc<CurrentState>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) write_space: Arc<WriteSpace>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) waits: Arc<Waits>,
    pub(crate) bridging: Arc<Bridging>,
    pub(crate) leader_leases: Arc<LeaderLeases>,
    pub(crate) lease_forwarder: Arc<LeaseForwarder>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) content_hashes: Arc<ContentHashes>,
}

impl MemberCore {
    /// Waits until this member has applied everything that was committed at the time of the call. Returns which
    /// leader was confirmed meanwhile, or `None` if none was confirmed in time.
    pub(crate) async fn confirm(&self) -> Result<Option<Led>, Refused> {
        let (release, released) = oneshot::channel();
        let nudge = self.driver.read(ReadTicket(release))?;
        let_others_in(nudge).await;
        Ok(released.await.ok())
    }

    /// Starts a leadership transfer, unless one is in progress. Returns `false` if no other member can become leader.
    pub(crate) fn transfer_leadership(&self, from: MemberId) -> bool {
        let status = self.driver.status();
        if status.transferee != MemberId(0) {
            return true;
        }
        let Some(target) = status.transfer_target() else { return false };
        tracing::info!(
            { "local-member-id" } = %from, { "transferee-member-id" } = %target,
            "leadership transfer starting"
        );
        self.driver.transfer(target);
        true
    }

    /// Proposes a command of the member's own, for which no client waits.
    pub(crate) fn propose_background(&self, command: &Command, kind: Kind, ticket: WriteTicket) {
        // Nothing else is about to be proposed from here, so the nudge is dropped at once.
        if self.driver.propose(command.encode_by(&Author::Member), kind, ticket).is_err() {
            tracing::debug!("a background command was not proposed: the member is busy or stopping");
        }
    }

    /// Proposes an encoded step that is no command. Its caller proposes it again if it has no effect.
    pub(crate) fn propose_step(&self, step: bytes::Bytes) {
        drop(self.driver.propose(step, Kind::Normal, WriteTicket::silent()));
    }
}

/// Lets this thread's other tasks run first: they may propose too, and one Raft step then serves them all.
pub(crate) async fn let_others_in(nudge: Option<Nudge>) {
    if nudge.is_some() {
        tokio::task::yield_now().await;
    }
}

/// A running member of a cluster.
pub struct Member {
    pub(crate) core: Arc<MemberCore>,
    pub(crate) watch_queue: Arc<WatchQueue>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) large_reads: LargeReads,
    pub(crate) huge_reads: LargeReads,
    pub(crate) cluster: ClusterId,
    pub(crate) id: MemberId,
    pub(crate) limits: Limits,
    pub(crate) v2_enabled: bool,
    pub(crate) strict_reconfiguration: bool,
    pub(crate) learners_max: usize,
    pub(crate) election: Duration,
    pub(crate) heartbeat: Duration,
    pub(crate) compare_first: bool,
    pub(crate) request_timeout: Duration,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) measures: Measures,
    pub(crate) applier: Arc<Applier>,
    pub(crate) outgoing_snapshots: Arc<OutgoingSnapshots>,
    // `None` if the database is in memory, as in tests.
    pub(crate) databases: Option<Arc<Databases>>,
    pub(crate) inventory_bytes_min: u64,
    pub(crate) exports: Exports,
    pub(crate) lock_calls: LockCalls,
    pub(crate) defragmenter: Arc<Defragmenter>,
    pub(crate) passwords: Arc<Passwords>,
    pub(crate) bcrypt_cost: u32,
    pub(crate) background_jobs: Arc<Mailbox<BackgroundJob>>,
    pub(crate) stop_signal: Arc<Mailbox<()>>,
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

    /// The threads that hash and compare passwords.
    pub fn passwords(&self) -> &Arc<Passwords> {
        &self.passwords
    }

    /// While this member leads, has all members compare their content after a compaction, at most once in `every`.
    pub fn check_after_compactions(&self, every: Duration) {
        self.core.content_hashes.check_after_compactions(every);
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
        self.peers.spawn(Arc::clone(&self.core.transport).serve(listener, tls));
        Ok(())
    }

    /// Waits until this member has failed or left the cluster, and returns the reason. The process should then exit.
    pub async fn ended(&self) -> End {
        self.core.shared.ended().await
    }

    /// Waits until this member can serve clients: it has applied everything that was committed when it started, and
    /// the cluster knows its name and URLs. Before that, its keys, users and members may be those of any earlier time.
    pub async fn ready(&self) {
        let ready = async {
            // Raft gives up on a read index if there is no leader for a long time.
            while !matches!(self.core.confirm().await, Ok(Some(_))) {
                tokio::time::sleep(LOOK).await;
            }
            if self.compare_first && !self.core.shared.was_compared() {
                integrity::check_self(&self.core, self.id).await;
                self.core.shared.set_compared();
            }
            // Polling is cheap enough here: a start is not a hot path.
            while !self.has_joined() {
                tokio::time::sleep(LOOK).await;
            }
        };
        let mut ready = pin!(ready);
        while tokio::time::timeout(START_TOLD, &mut ready).await.is_err() {
            self.tell_what_is_missing();
        }
    }

    /// Whether the cluster knows this member's client URLs, and the initial corruption check, if any, has run.
    pub(crate) fn has_joined(&self) -> bool {
        let known = self.core.state.load().members.get(self.id);
        known.is_some_and(|member| !member.client_urls.is_empty())
            && (!self.compare_first || self.core.shared.was_compared())
    }

    fn tell_what_is_missing(&self) {
        let replicated = self.core.state.load();
        let away = self.core.transport.peers().into_iter().filter(|peer| peer.connected_since.is_none());
        let away = away.filter_map(|peer| replicated.members.get(peer.id));
        let unreachable = away.flat_map(|member| member.peer_urls).collect::<Vec<_>>().join(",");
        if self.core.shared.leader() == MemberId(0) {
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
    pub async fn retire(&self) {
        let deadline = Instant::now() + self.election * 3 / 2;
        let shared = &self.core.shared;
        while shared.leads() && !shared.has_ended() && Instant::now() < deadline {
            if !self.core.transfer_leadership(self.id) {
                return;
            }
            tokio::time::sleep(LOOK).await;
        }
        // Requests that wait here are forwarded as soon as the new leader is known.
        while shared.leader() == MemberId(0) && !shared.has_ended() && Instant::now() < deadline {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Ends the calls that wait for a lock or an election. Their clients keep their places in the queue.
    pub fn drain(&self) {
        self.lock_calls.drain();
    }

    /// Stops all threads and flushes everything to disk, so that the next start has nothing to replay. Blocks until
    /// this is done.
    pub fn stop(&self) {
        self.stop_signal.close();
        self.background_jobs.close();
        self.watch_queue.stop();
        self.core.shared.set_stopping();
        self.core.driver.stop();
        self.core.transport.stop();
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
        self.core.content_hashes.join();
        self.end_backups();
        let replicated = self.core.state.load_full();
        if !self.core.shared.has_failed() {
            self.flush(&replicated);
        }
        // A defragmentation changes no data, so there is no need to wait for the end of its current step.
        replicated.store.cancel_background_work();
        self.defragmenter.join();
    }

    /// Waits for the threads of the backups, which can be busy with a large snapshot, or hang with a network disk.
    fn end_backups(&self) {
        let deadline = Instant::now() + BACKUPS_END_MAX;
        for thread in std::mem::take(&mut *self.backup_threads.lock()) {
            while !thread.is_finished() && Instant::now() < deadline {
                std::thread::sleep(LOOK);
            }
            if thread.is_finished() {
                let _ = thread.join();
            } else {
                tracing::warn!("stopping without waiting for the current backup; the next start repeats it");
            }
        }
    }

    fn flush(&self, replicated: &ReplicatedState) {
        match replicated.store.flush() {
            Err(error) => tracing::error!(
                error = chain(&error),
                "the database was not flushed; the next start replays the log"
            ),
            Ok(()) => match &self.databases {
                Some(databases) if replicated.store.size_bytes() >= self.inventory_bytes_min => {
                    inventory::write_at_once(databases.live(), replicated);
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
