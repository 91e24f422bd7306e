//! The databases of a member, and how a snapshot replaces the live one.
//!
//! First, a snapshot is opened, and everything that the state machine keeps in memory is read, while nothing waits
//! for it ([`DatabaseGenerations::open_received_snapshot`]). Then the WAL's thread only has to make it the live one ([`DatabaseGenerations::activate_prepared_database`]).
//! If both states do not fit into memory, the new one is read by a restart instead.
//!
//! INVARIANT: the new database is complete, durable and open before it becomes the live one. Until then, a start
//! uses the old one.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use apply::{Position, StateMachine};
use backend::{Options, Store};
use datadir::Generations;
use parking_lot::Mutex;
use snap::SnapshotId;
use stdx::error_chain;

use crate::storage::load;

/// A database that can become the live one.
pub(crate) struct PreparedDatabase {
    id: SnapshotId,
    store: Arc<Store>,
    /// `None` if it does not fit into memory beside the live one.
    machine: Option<StateMachine>,
    path: PathBuf,
}

/// The directories of the databases.
pub(crate) struct DatabaseGenerations {
    generations: Generations,
    options: Mutex<Options>,
    live_dir: Mutex<PathBuf>,
    // Old databases that may still have readers.
    retired: Mutex<Vec<(Weak<Store>, PathBuf)>>,
}

impl PreparedDatabase {
    /// The snapshot that it was created from.
    pub(crate) fn id(&self) -> SnapshotId {
        self.id
    }
}

impl DatabaseGenerations {
    pub(crate) fn new(generations: Generations, options: Options, live: PathBuf) -> Self {
        Self {
            generations,
            options: Mutex::new(options),
            live_dir: Mutex::new(live),
            retired: Mutex::default(),
        }
    }

    /// Sets the memory of the databases that are opened from now on.
    pub(crate) fn set_memory_bytes(&self, bytes: usize) {
        self.options.lock().memory_bytes = bytes;
    }

    /// The directory for snapshots.
    pub(crate) fn snap_dir(&self) -> PathBuf {
        self.generations.snap_dir()
    }

    /// The directory of the live database.
    pub(crate) fn live_dir(&self) -> PathBuf {
        self.live_dir.lock().clone()
    }

    /// Opens a received snapshot next to the live database. If it `loads_state`, that takes as long as a start.
    pub(crate) fn open_received_snapshot(
        &self,
        received: &Path,
        id: SnapshotId,
        loads_state: bool,
    ) -> Result<PreparedDatabase, String> {
        let path =
            self.generations.move_in_snapshot_db(received, id.index).map_err(|error| error_chain(&error))?;
        let options = self.options.lock().clone();
        let store =
            Arc::new(Store::open_within_free_space(&path, &options).map_err(|error| error_chain(&error))?);
        let found = Position::load(&store).map_err(|error| error_chain(&error))?.unwrap_or_default();
        if found != (Position { index: id.index, term: id.term }) {
            return Err(format!("it contains the state after index {}", found.index));
        }
        let machine = loads_state.then(|| load::open_state_machine(Arc::clone(&store), None));
        let machine = machine.transpose().map_err(|error| error_chain(&error))?;
        Ok(PreparedDatabase { id, store, machine, path })
    }

    /// Durably makes a database the live one. The old one is deleted when it has no readers any more.
    pub(crate) fn activate_prepared_database(
        &self,
        prepared: PreparedDatabase,
        old: &Arc<Store>,
    ) -> Result<Option<StateMachine>, String> {
        let PreparedDatabase { id, machine, path, .. } = prepared;
        let position = Position { index: id.index, term: id.term };
        fail::fail_point!("before-snapshot-install");
        self.generations.activate(position).map_err(|error| error_chain(&error))?;
        fail::fail_point!("after-snapshot-install");
        let dir = std::mem::replace(&mut *self.live_dir.lock(), path);
        self.schedule_removal(old, dir);
        Ok(machine)
    }

    /// Discards a prepared database.
    pub(crate) fn discard_prepared_database(&self, prepared: PreparedDatabase) {
        self.schedule_removal(&prepared.store, prepared.path);
    }

    /// Whether there is already a database with the state after this entry: live, prepared, or not deleted yet.
    pub(crate) fn has_snapshot_database(&self, id: SnapshotId) -> bool {
        self.generations.snapshot_db_path(id.index).exists()
    }

    fn schedule_removal(&self, store: &Arc<Store>, dir: PathBuf) {
        self.retired.lock().push((Arc::downgrade(store), dir));
    }

    /// Deletes databases that have no readers any more.
    pub(crate) fn remove_unreferenced_databases(&self) {
        self.retired.lock().retain(|(store, path)| {
            if store.strong_count() > 0 {
                return true;
            }
            if let Err(error) = fs::remove_dir_all(path) {
                tracing::warn!(%error, path = %path.display(), "cannot remove an old database; the next start does it");
            }
            false
        });
    }
}
