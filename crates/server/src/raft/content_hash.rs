//! Hashes the stored content at the entries that ask for it, on a thread of its own and at a bounded rate.
//!
//! INVARIANT: the snapshot of the database is taken before the next entry is applied.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use apply::HASH_STEP_BYTES;
use backend::Store;
use parking_lot::Mutex;
use raft_node::Mailbox;
use stdx::error_chain;
use types::{Index, Revision};

use crate::raft::background_job::BackgroundJob;
use crate::space::disk_state::DiskState;
use crate::state::status::SharedStatus;

/// The maximum rate, in bytes per second.
const BYTES_PER_SECOND: u32 = 128 << 20;
/// How many hashes are kept for members that finish later.
const HASHES_MAX: usize = 8;

/// The hashes of one member.
pub(crate) struct ContentHashes {
    shared: Arc<SharedStatus>,
    disk: Arc<DiskState>,
    background_jobs: Arc<Mailbox<BackgroundJob>>,
    /// The index of the newest request. A hash for another one is given up.
    wanted: AtomicU64,
    /// Locked while a hash has its snapshot.
    hashing: Mutex<()>,
    /// Whether a defragmentation waits for the hash.
    is_awaited: AtomicBool,
    state: Mutex<ContentHashState>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

struct ContentHashState {
    /// Oldest first.
    hashes: VecDeque<(Index, u32)>,
    /// `None` while a hash is computed.
    idle_since: Option<Instant>,
    /// The compacted revision at the last request.
    compacted: Revision,
    /// The shortest time between two checks that follow a compaction, if those are enabled.
    after_compactions: Option<Duration>,
}

impl ContentHashes {
    pub(crate) fn new(
        shared: Arc<SharedStatus>,
        disk: Arc<DiskState>,
        background_jobs: Arc<Mailbox<BackgroundJob>>,
    ) -> Self {
        let state = ContentHashState {
            hashes: VecDeque::new(),
            idle_since: Some(Instant::now()),
            compacted: Revision(0),
            after_compactions: None,
        };
        let (wanted, hashing, is_awaited, thread) = Default::default();
        Self { shared, disk, background_jobs, wanted, hashing, is_awaited, state: Mutex::new(state), thread }
    }

    /// Starts to hash `store`, which has the state after entry `index`. Returns when entries may be applied again.
    pub(crate) fn start_hashing(self: &Arc<Self>, store: &Arc<Store>, index: Index, compacted: Revision) {
        self.wanted.store(index.0, Ordering::Relaxed);
        self.join_hash_thread();
        let mut state = self.state.lock();
        (state.idle_since, state.compacted) = (None, compacted);
        drop(state);
        let (this, store) = (Arc::clone(self), Arc::clone(store));
        let (taken, is_taken) = std::sync::mpsc::sync_channel::<()>(0);
        let started = thread::Builder::new().name("content-hash".to_owned()).spawn(move || {
            let _hashing = this.hashing.lock();
            let snapshot = store.snapshot();
            drop(taken);
            match apply::content_hash(&snapshot, &mut || this.throttle(index)) {
                Ok(hash) => this.record_hash(index, hash),
                Err(error) => this.shared.stop_with_failure(error_chain(&error)),
            }
        });
        // This ends when the sender is dropped.
        let _ = is_taken.recv();
        match started {
            Ok(thread) => *self.thread.lock() = Some(thread),
            Err(error) => {
                tracing::warn!(%error, "cannot start a thread for the corruption check");
                self.record_hash(index, None);
            }
        }
    }

    /// Returns whether to go on. The snapshot keeps deleted rows on the disk, so it ends if that is almost full.
    fn throttle(&self, index: Index) -> bool {
        if !self.is_awaited.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_secs(HASH_STEP_BYTES as u64) / BYTES_PER_SECOND);
        }
        self.wanted.load(Ordering::Relaxed) == index.0 && !self.shared.is_stopping() && !self.disk.is_low()
    }

    /// Lets a running hash finish at full speed, and waits until its snapshot keeps no deleted rows any more. Giving it up
    /// instead would let frequent defragmentations prevent every check.
    pub(crate) fn finish_running_hash(&self) {
        self.is_awaited.store(true, Ordering::Relaxed);
        drop(self.hashing.lock());
        self.is_awaited.store(false, Ordering::Relaxed);
    }

    fn record_hash(&self, index: Index, hash: Option<u32>) {
        let mut state = self.state.lock();
        state.idle_since = Some(Instant::now());
        let Some(hash) = hash else { return };
        if state.hashes.len() == HASHES_MAX {
            state.hashes.pop_front();
        }
        state.hashes.push_back((index, hash));
        // Every member compares, so the one that finishes last sees all hashes. The queue is closed only at a stop.
        let _ = self.background_jobs.put(BackgroundJob::CompareContent(index));
    }

    /// Waits for the thread, which ends soon if its hash is no longer wanted or the member stops.
    pub(crate) fn join_hash_thread(&self) {
        if let Some(thread) = self.thread.lock().take() {
            // A panic was reported by its thread, and there is no result to keep.
            let _ = thread.join();
        }
    }

    /// The hash after entry `index`, if it is finished and still kept.
    pub(crate) fn hash_at_index(&self, index: Index) -> Option<u32> {
        self.state.lock().hashes.iter().find(|(at, _)| *at == index).map(|(_, hash)| *hash)
    }

    /// The last entry that has asked for a hash.
    pub(crate) fn wanted_index(&self) -> Index {
        Index(self.wanted.load(Ordering::Relaxed))
    }

    /// The index of the newest finished hash.
    pub(crate) fn newest_hash_index(&self) -> Option<Index> {
        self.state.lock().hashes.back().map(|(index, _)| *index)
    }

    /// Whether the last check ended more than `every` ago, or a check should follow a compaction.
    pub(crate) fn is_check_due(&self, every: Duration, compacted: Revision) -> bool {
        let state = self.state.lock();
        let after_compaction = state.after_compactions.filter(|_| compacted > state.compacted);
        state
            .idle_since
            .is_some_and(|since| since.elapsed() > after_compaction.map_or(every, |time| time.min(every)))
    }

    /// Enables the checks that follow a compaction.
    pub(crate) fn enable_compact_hash_check(&self, every: Duration) {
        self.state.lock().after_compactions = Some(every);
    }
}
