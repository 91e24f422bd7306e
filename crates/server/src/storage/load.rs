//! Opens the state machine from its database, reading with several threads: a starting member serves nothing before
//! this is done, and a member that fetched a snapshot falls further behind.

use std::path::Path;
use std::sync::Arc;
use std::thread;

use apply::{OpenError, StateMachine};
use backend::Store;
use mvcc::IndexPart;

use crate::storage::key_index_cache;

/// The maximum number of threads that read the database.
const READERS_MAX: usize = 4;
/// Each holds blocks of all new files, so there is one for this much memory of the database.
const READER_BYTES: usize = 16 << 20;
/// Reading a database of this many bytes takes long enough to say so.
const SLOW_READ_BYTES_MIN: u64 = 1 << 30;

/// Opens the state machine of a database. If the database has a directory, there may be a key index cache in it.
pub(crate) fn open_state_machine(store: Arc<Store>, dir: Option<&Path>) -> Result<StateMachine, OpenError> {
    let inventory =
        dir.map(|dir| key_index_cache::load_cache(dir, &store)).transpose().map_err(OpenError::Mvcc)?;
    let inventory = inventory.flatten();
    if inventory.is_none() && store.size_bytes() >= SLOW_READ_BYTES_MIN {
        tracing::info!(bytes = store.size_bytes(), "reading the whole database to find its keys");
    }
    let readers_max = (store.memory_bytes() / READER_BYTES).clamp(1, READERS_MAX);
    let parts_max = thread::available_parallelism().map_or(1, usize::from).min(readers_max);
    StateMachine::open_with_index_loader(store, inventory, parts_max, |parts| {
        thread::scope(|scope| {
            let mut parts = parts.into_iter();
            let first = parts.next();
            let others: Vec<_> = parts.map(|part| scope.spawn(|| part.read())).collect();
            let mut read: Vec<_> = first.into_iter().map(IndexPart::read).collect();
            read.extend(
                others
                    .into_iter()
                    .map(|other| other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))),
            );
            read
        })
    })
}
