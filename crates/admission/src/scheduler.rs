//! The queues of a member, their capacities, and their metrics.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use memory::{MemoryPlan, MemoryPressure};
use parking_lot::Mutex;
use telemetry::{Buckets, Counter, Registry};

use crate::backlog::{MemoryAccount, MemoryBacklog};
use crate::client::ClientIdentity;
use crate::client_pool::ClientPool;
use crate::fair_queue::FairQueue;
use crate::pool::PermitPool;
use crate::usage::{TopUsage, UsageTable};
use crate::write_stall::WriteStall;
use crate::write_window::{self, FinishedWrite};

/// The memory that the waiters of one queue may hold.
const QUEUED_BYTES_MAX: usize = 256 << 20;
/// Larger writes are large.
const SMALL_WRITE_BYTES_MAX: usize = 32 << 10;
/// Raft's log has one order, so a write waits for all that were admitted before it. These are the bytes in flight.
pub(crate) const SMALL_WRITES_BYTES: usize = 4 << 20;
/// With fewer threads, a connection, its client and another client could not each have one more than the one before.
const THREADS_MIN: usize = 4;
/// Each further thread needs working memory, and so this much of [`Config::upload_bytes`], which follows the memory limit.
const UPLOAD_BYTES_PER_THREAD: usize = 2 << 20;
/// Each snapshot keeps its files from being deleted.
const SNAPSHOTS_MAX: usize = 8;

/// What a request can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueKind {
    /// Bytes of large request bodies, until they are answered.
    Uploads,
    /// Bytes of responses, until the client has them. See [`QueueKind::for_response`].
    SmallResponses,
    /// Like [`QueueKind::SmallResponses`]. Any single key fits, and a page of Kubernetes.
    MediumResponses,
    /// Like [`QueueKind::SmallResponses`]. Also the current chunks of range streams.
    LargeResponses,
    /// Like [`QueueKind::SmallResponses`], up to the maximum size.
    HugeResponses,
    /// Threads for work of some milliseconds.
    Reads,
    /// Threads for longer work.
    Scans,
    /// Bytes of writes, until they have an outcome. See [`QueueKind::for_write`].
    SmallWrites,
    /// Like [`QueueKind::SmallWrites`].
    LargeWrites,
    /// Snapshots that are being sent.
    Snapshots,
    /// Bytes of watch events, until the client has them. They wait only under a memory limit.
    Events,
}

impl QueueKind {
    /// Smaller responses never wait. They are backlog.
    pub const UNQUEUED_RESPONSE_BYTES_MAX: usize = 4 << 10;
    /// The largest of [`QueueKind::SmallResponses`].
    pub const SMALL_RESPONSE_BYTES_MAX: usize = 128 << 10;
    /// The largest of [`QueueKind::MediumResponses`].
    pub const MEDIUM_RESPONSE_BYTES_MAX: usize = 2 << 20;
    const LARGE_RESPONSE_BYTES_MAX: usize = 32 << 20;

    /// In the order of their numbers, with the value of the label `queue`.
    const ALL: [(Self, &str); 11] = [
        (Self::Uploads, "uploads"),
        (Self::SmallResponses, "small-responses"),
        (Self::MediumResponses, "medium-responses"),
        (Self::LargeResponses, "large-responses"),
        (Self::HugeResponses, "huge-responses"),
        (Self::Reads, "reads"),
        (Self::Scans, "scans"),
        (Self::SmallWrites, "small-writes"),
        (Self::LargeWrites, "large-writes"),
        (Self::Snapshots, "snapshots"),
        (Self::Events, "events"),
    ];

    /// The queue for a response of this size, if it needs one.
    pub fn for_response(bytes: usize) -> Option<Self> {
        let classes = [
            (Self::LARGE_RESPONSE_BYTES_MAX, Self::HugeResponses),
            (Self::MEDIUM_RESPONSE_BYTES_MAX, Self::LargeResponses),
            (Self::SMALL_RESPONSE_BYTES_MAX, Self::MediumResponses),
            (Self::UNQUEUED_RESPONSE_BYTES_MAX, Self::SmallResponses),
        ];
        classes.into_iter().find(|(above, _)| bytes > *above).map(|(_, queue)| queue)
    }

    pub(crate) fn is_for_responses(self) -> bool {
        matches!(
            self,
            Self::SmallResponses | Self::MediumResponses | Self::LargeResponses | Self::HugeResponses
        )
    }

    /// The queue for a write of this size.
    pub fn for_write(bytes: usize) -> Self {
        if bytes <= SMALL_WRITE_BYTES_MAX { Self::SmallWrites } else { Self::LargeWrites }
    }

    /// The queue for a thread that handles this many bytes.
    pub fn for_blocking_work(bytes: usize) -> Self {
        if bytes <= Self::MEDIUM_RESPONSE_BYTES_MAX { Self::Reads } else { Self::Scans }
    }
}

/// The limits of a scheduler.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The capacity of [`QueueKind::Uploads`].
    pub upload_bytes: usize,
    /// The memory that its waiters may hold. One connection gets at most half.
    pub upload_queued_bytes: usize,
    /// The capacity of [`QueueKind::HugeResponses`]. Each smaller size has half of the one above.
    pub response_bytes: usize,
    /// The limit for memory that cannot wait.
    pub backlog_bytes: usize,
    /// How long a client may receive nothing while others wait for what it holds.
    pub stall_timeout: Duration,
}

impl Config {
    fn threads(&self) -> usize {
        let cores = std::thread::available_parallelism().map_or(0, usize::from);
        cores.min(self.upload_bytes / UPLOAD_BYTES_PER_THREAD).max(THREADS_MIN)
    }

    fn response_queue_bytes(&self, queue: QueueKind) -> usize {
        self.response_bytes >> (QueueKind::HugeResponses as usize - queue as usize)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            upload_bytes: 64 << 20,
            upload_queued_bytes: QUEUED_BYTES_MAX,
            response_bytes: 256 << 20,
            backlog_bytes: 256 << 20,
            stall_timeout: Duration::from_secs(30),
        }
    }
}

/// The counter of the requests and connections that `limit` has refused, here or in the gateway.
pub fn rejection_counter(registry: &Registry, limit: &str) -> Counter {
    let help = "Requests rejected and connections closed because of a limit of the gateway, by limit.";
    registry.counter("kvorum_gateway_limits_total", help, &[("limit", limit)])
}

/// All queues of a member; see the crate's documentation.
pub struct Scheduler {
    pools: [Arc<PermitPool>; QueueKind::ALL.len()],
    pub(crate) backlog: MemoryBacklog,
    pub(crate) clients: ClientPool,
    pub(crate) usage: UsageTable,
    /// Locked while a new `memory_percent` takes effect.
    config: Mutex<Config>,
    memory_percent: AtomicUsize,
    pub(crate) write_stall: WriteStall,
    registry: Registry,
}

impl Scheduler {
    /// Creates a scheduler with its metrics in `registry`.
    pub fn new(config: Config, registry: &Registry) -> Arc<Self> {
        let threads = config.threads();
        let pools = QueueKind::ALL.map(|(queue, name)| {
            let (capacity, limit) = match queue {
                QueueKind::Reads | QueueKind::Scans => (threads, "calls"),
                QueueKind::SmallWrites => (SMALL_WRITES_BYTES, "calls"),
                QueueKind::LargeWrites => (write_window::WINDOW_BYTES_MIN, "calls"),
                QueueKind::Snapshots => (SNAPSHOTS_MAX, "calls"),
                QueueKind::Events => (MemoryPlan::default().step, "leaving-bytes"),
                QueueKind::Uploads => (config.upload_bytes, "arriving-bytes"),
                _ => (config.response_queue_bytes(queue), "leaving-bytes"),
            };
            let queued_max = match queue {
                QueueKind::Uploads => config.upload_queued_bytes,
                QueueKind::Events => usize::MAX,
                _ => QUEUED_BYTES_MAX,
            };
            let help = "How long requests have waited in a queue, without those that did not have to wait.";
            let buckets = Buckets::exponential(0.001, 4.0, 9);
            let waits = registry.histogram("kvorum_queue_wait_seconds", help, &[("queue", name)], buckets);
            PermitPool::new(
                name,
                FairQueue::new(capacity, queued_max),
                config.stall_timeout,
                waits,
                rejection_counter(registry, limit),
            )
        });
        let backlog = MemoryBacklog::new(config.backlog_bytes, rejection_counter(registry, "backlog-bytes"));
        Arc::new(Self {
            pools,
            backlog,
            clients: ClientPool::default(),
            usage: UsageTable::new(),
            config: Mutex::new(config),
            memory_percent: AtomicUsize::new(100),
            write_stall: WriteStall::default(),
            registry: registry.clone(),
        })
    }

    /// The account of a new connection from `address`; `None` is a Unix socket.
    pub fn open_memory_account(self: &Arc<Self>, address: Option<IpAddr>) -> Arc<MemoryAccount> {
        MemoryAccount::new(Arc::clone(self), address.map_or(ClientIdentity::Local, ClientIdentity::Address))
    }

    /// Gives uploads, responses and the backlog this percentage of their configured memory. Under a memory limit, the
    /// queues may get less, and the [`ClientPool`] limits the backlog instead.
    pub fn set_memory_percent(&self, percent: usize) {
        let percent = percent.min(self.clients.queue_percent());
        if self.memory_percent.load(Ordering::Relaxed) != percent {
            self.resize(&self.config.lock(), percent);
        }
    }

    /// The memory that all its connections share.
    pub fn client_pool(&self) -> &ClientPool {
        &self.clients
    }

    /// Whether the free memory would take so many further copies of the backlog, at the last measurement.
    pub fn has_room_for_backlog(&self, copies: usize) -> bool {
        self.clients.has_room_for_bytes(copies * self.backlog.used_bytes())
    }

    /// Measures the free memory, acts on it, and returns it. It has to be called regularly, because nobody reports what is freed.
    pub fn check_memory(&self) -> Option<usize> {
        let free = self.clients.measure();
        if self.clients.is_limited() {
            self.permit_pool(QueueKind::Events)
                .update_capacity(|_, _| self.clients.step.load(Ordering::Relaxed));
        }
        self.clients.relieve(self.are_events_waiting(), Instant::now());
        free
    }

    /// Whether the memory of the clients is used up, and several connections have not sent the events that they have.
    pub fn are_events_congested(&self) -> bool {
        self.clients.pressure() >= MemoryPressure::Refuse && {
            let queue = self.permit_pool(QueueKind::Events).stats();
            queue.length > 0 && queue.used > queue.capacity / 2
        }
    }

    /// Whether watches wait for memory to send their events.
    pub fn are_events_waiting(&self) -> bool {
        self.permit_pool(QueueKind::Events).stats().length > 0
    }

    /// Replaces the capacities. Requests keep what they hold.
    pub fn set_config(&self, new: Config) {
        let (threads, mut config) = (new.threads(), self.config.lock());
        *config = new;
        self.resize(&config, self.memory_percent.load(Ordering::Relaxed));
        for queue in [QueueKind::Reads, QueueKind::Scans] {
            self.permit_pool(queue).update_capacity(|_, _| threads);
        }
    }

    fn resize(&self, config: &Config, percent: usize) {
        let scale = |bytes: usize| bytes.saturating_mul(percent) / 100;
        self.memory_percent.store(percent, Ordering::Relaxed);
        for (queue, _) in QueueKind::ALL.into_iter().filter(|(queue, _)| queue.is_for_responses()) {
            self.permit_pool(queue).update_capacity(|_, _| scale(config.response_queue_bytes(queue)));
        }
        let uploads = self.permit_pool(QueueKind::Uploads);
        uploads.update_capacity(|_, _| scale(config.upload_bytes));
        let scale = |bytes| if self.clients.is_limited() { bytes } else { scale(bytes) };
        uploads.set_queued_max(scale(config.upload_queued_bytes));
        self.backlog.set_bytes_max(scale(config.backlog_bytes));
    }

    /// Adapts the capacity of [`QueueKind::LargeWrites`] to a write that has ended. `round_trip` is that between the members.
    pub fn record_large_write(&self, bytes: usize, took: Duration, round_trip: Duration) {
        // One client can upload no more than this at once.
        let bytes_max = self.config.lock().upload_bytes / 4 * 3;
        let write = FinishedWrite { bytes, took, round_trip };
        self.permit_pool(QueueKind::LargeWrites).update_capacity(|window, has_waiters| {
            self.write_stall
                .queue_bytes()
                .unwrap_or_else(|| write_window::next_window(window, bytes_max, write, has_waiters))
        });
    }

    /// Whether the backlog of all connections has reached `1 / fraction` of its limit, or their memory is short.
    pub fn is_backlog_above(&self, fraction: usize) -> bool {
        self.backlog.used_bytes() > self.backlog.bytes_max() / fraction
            || self.clients.pressure() >= MemoryPressure::Wait
    }

    /// The clients and key prefixes that have caused most work lately, at most `rows_max` of each.
    pub fn top_usage(&self, rows_max: usize) -> TopUsage {
        self.usage.top_usage(rows_max)
    }

    /// Sets the gauges. They are only kept current for a scrape.
    pub fn update_metrics(&self) {
        let set = |name, help, queue, value| self.registry.gauge(name, help, &[("queue", queue)]).set(value);
        let fill = |queue, used: usize, capacity: usize| {
            set("kvorum_queue_used", "What requests hold of a queue's capacity.", queue, used as f64);
            let help = "The capacity of a queue: bytes, or for reads, scans and snapshots their number.";
            set("kvorum_queue_capacity", help, queue, capacity as f64);
        };
        for ((_, name), pool) in QueueKind::ALL.iter().zip(&self.pools) {
            let sample = pool.stats();
            fill(name, sample.used, sample.capacity);
            set("kvorum_queue_length", "Requests that wait in a queue.", name, sample.length as f64);
            let help = "How long the oldest request in a queue has waited.";
            set("kvorum_queue_oldest_seconds", help, name, sample.oldest.as_secs_f64());
        }
        fill("backlog", self.backlog.used_bytes(), self.backlog.bytes_max());
    }

    pub(crate) fn permit_pool(&self, queue: QueueKind) -> &Arc<PermitPool> {
        &self.pools[queue as usize]
    }
}

impl std::fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scheduler").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_of_queues_shrinks_and_returns() {
        let scheduler = Scheduler::new(Config::default(), &Registry::new());
        for (percent, mebibytes) in [(25, [16, 8, 16, 32, 64]), (100, [64, 32, 64, 128, 256])] {
            scheduler.set_memory_percent(percent);
            assert_eq!(scheduler.pools.each_ref().map(|pool| pool.stats().capacity >> 20)[..5], mebibytes);
            assert_eq!(scheduler.backlog.bytes_max() >> 20, mebibytes[4]);
        }
    }

    #[test]
    fn queue_table_is_in_discriminant_order() {
        assert!(QueueKind::ALL.iter().enumerate().all(|(number, (queue, _))| *queue as usize == number));
    }
}
