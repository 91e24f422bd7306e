//! One measurement of everything that the decisions about space depend on, and how other threads wait for the next one.

use std::time::Instant;

use backend::DeadRows;
use parking_lot::{Condvar, Mutex};
use types::Index;

use crate::plan::VolumePlan;

/// The volumes and the database at one time. The sizes are in bytes.
#[derive(Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent measurements")]
pub struct Reading {
    /// It rises with each reading.
    pub sequence: u64,
    /// It changes when a snapshot replaces the database.
    pub generation: u64,
    /// The volume of the database.
    pub data: VolumePlan,
    /// The volume of the WAL, which may be the same.
    pub log: VolumePlan,
    /// How many writes have had to wait for a reservation since the start.
    pub delayed_writes: u64,

    /// The quota of this member, if it has one.
    pub quota: Option<u64>,
    /// The v3 keyspace, as the quota counts it.
    pub v3: DeadRows,
    /// All files and memtables of the database.
    pub database: DeadRows,
    /// The v2 keyspace.
    pub v2: V2Size,
    /// The size from which v2 may not grow, if there is a quota.
    pub v2_budget: Option<u64>,
    /// An estimate of what a merge needs at one time.
    pub merge_output: u64,
    /// The volume has room for a merge of v2.
    pub fits_v2_merge: bool,
    /// A merge would copy the dead rows that a read-only view holds.
    pub has_view: bool,
    /// Compacted history is being removed.
    pub is_sweeping: bool,

    /// The rows that are only in memory.
    pub unflushed: u64,
    /// An entry is being applied whose rows may exceed the limit of the memtables.
    pub is_amid_large_entry: bool,
    /// RocksDB's own flushes wait for space for full memtables. Smaller ones may still fit.
    pub are_flushes_paused: bool,
    /// The last applied entry.
    pub applied: Index,
    /// The bytes of WAL that were applied since the start.
    pub applied_wal_bytes: u64,
    /// The WAL that was not needed any more at the reading with this sequence number has left the volume.
    pub wal_released_at: u64,
}

/// The two sizes of the v2 keyspace.
#[derive(Clone, Copy, Default)]
pub struct V2Size {
    /// The nodes in memory.
    pub node_bytes: u64,
    /// Memtables and files. The event history in the files is left out, because a deleted value moves there.
    pub stored_bytes: u64,
}

impl V2Size {
    /// What counts towards the budget. The rows can be smaller than the nodes, by compression, and larger, by overwrites.
    pub fn counted_bytes(self) -> u64 {
        self.node_bytes.min(self.stored_bytes)
    }
}

/// The latest reading. All waits return `None` once the member stops.
#[derive(Default)]
pub struct Readings {
    state: Mutex<ReadingState>,
    published: Condvar,
    requested: Condvar,
}

#[derive(Default)]
struct ReadingState {
    latest: Reading,
    /// The sequence number of the last reading that was begun.
    begun: u64,
    is_requested: bool,
    is_closed: bool,
}

impl Readings {
    /// Returns without a wait.
    pub fn latest(&self) -> Reading {
        self.state.lock().latest
    }

    /// Has a reading taken at once, and returns the sequence number that all earlier ones have at most.
    pub fn request(&self) -> u64 {
        let mut state = self.state.lock();
        state.is_requested = true;
        self.requested.notify_one();
        state.begun
    }

    /// Waits for a reading that begins after this call.
    pub fn fresh(&self) -> Option<Reading> {
        self.after(self.request(), None)
    }

    /// Waits for a reading after the one with this `sequence` number. At the `deadline`, it returns the latest.
    pub fn after(&self, sequence: u64, deadline: Option<Instant>) -> Option<Reading> {
        let mut state = self.state.lock();
        let waits = |state: &mut ReadingState| !state.is_closed && state.latest.sequence <= sequence;
        match deadline {
            Some(deadline) => drop(self.published.wait_while_until(&mut state, waits, deadline)),
            None => self.published.wait_while(&mut state, waits),
        }
        (!state.is_closed).then_some(state.latest)
    }

    /// Waits until a reading is requested or `due`, and returns its sequence number.
    pub fn begin(&self, due: Instant) -> Option<u64> {
        let mut state = self.state.lock();
        self.requested.wait_while_until(&mut state, |state| !state.is_closed && !state.is_requested, due);
        (state.begun, state.is_requested) = (state.begun + 1, false);
        (!state.is_closed).then_some(state.begun)
    }

    /// Replaces the latest reading, and wakes those who wait for it.
    pub fn publish(&self, reading: &Reading) {
        self.state.lock().latest = *reading;
        self.published.notify_all();
    }

    /// Ends all waits.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.published.notify_all();
        self.requested.notify_all();
    }
}
