//! Limits the reads that run on threads of their own.

use std::sync::Arc;

use api::Fault;
use tokio::sync::Semaphore;

use crate::state::replicated::{CurrentState, ReplicatedState};

/// Large reads that run at once; more wait for their turn.
pub(crate) const LARGE_READS_MAX: usize = 32;

/// Huge reads that run at once; more wait for their turn. Their responses are limited by
/// [`types::Limits::response_bytes_max`].
pub(crate) const HUGE_READS_MAX: usize = 4;

/// Permits for large reads.
pub(crate) type LargeReads = Arc<Semaphore>;

/// Runs a read that may take long on a thread of its own, as soon as there is a permit.
pub(crate) async fn read_blocking<T: Send + 'static>(
    turns: &LargeReads,
    state: &CurrentState,
    read: impl FnOnce(&ReplicatedState) -> T + Send + 'static,
) -> Result<T, Fault> {
    let turn = Arc::clone(turns).acquire_owned().await.map_err(|_| Fault::Stopped)?;
    let replicated = state.load_full();
    let reading = tokio::task::spawn_blocking(move || {
        // The permit belongs to the read, not to the caller, which may be gone before the read ends.
        let _turn = turn;
        read(&replicated)
    });
    reading.await.map_err(|_| Fault::Stopped)
}
