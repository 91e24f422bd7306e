//! Fetches a snapshot that the leader offers, resumes interrupted transfers, and prepares a state machine from it.
//!
//! This runs on the thread `background`, which has its own runtime, so that checking, writing and reading a million keys
//! does not delay heartbeats.
//!
//! INVARIANT: a snapshot that is reported as fetched is complete, verified and durable, and can be installed.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft_node::{ReplicaHandle, SnapshotOffer};
use snap::{Manifest, Receiver, SnapshotId, prune};
use space::limits::{READING_INTERVAL, reserve};
use space::{Reservation, Volume, Writer};
use stdx::error_chain;
use tokio::sync::watch;
use transport::Transport;
use types::{ClusterId, Index};

use crate::memory::MemoryState;
use crate::metrics::maintenance::MaintenanceMetrics;
use crate::raft::peer_version::query_peer_version;
use crate::space::disk_state::DiskState;
use crate::state::status::SharedStatus;
use crate::state::ticket::{ReadTicket, WriteTicket};
use crate::storage::databases::{DatabaseGenerations, PreparedDatabase};

/// The maximum size of a manifest, in bytes: enough for a terabyte in chunks of a mebibyte.
const MANIFEST_BYTES_MAX: usize = 64 << 20;
/// How many attempts in a row may fail without receiving a byte.
const FAILED_ATTEMPTS_MAX: u32 = 5;
/// The time limit for asking the sender about its memory.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How many snapshots can wait to be installed: one that Raft is about to install, and a newer one. A third is not
/// fetched, and the leader offers one again later.
const PREPARED_MAX: usize = 2;
/// For this time, an incomplete snapshot is kept and can be resumed, even after a restart. No leader keeps an unused
/// snapshot for longer.
const IDLE_MAX: Duration = Duration::from_mins(1);

/// Fetches snapshots from the leader.
pub(crate) struct SnapshotFetcher {
    cluster: ClusterId,
    // The databases of this member; `None` if its database is in memory.
    databases: Option<Arc<DatabaseGenerations>>,
    transport: Arc<Transport>,
    replica_handle: ReplicaHandle<WriteTicket, ReadTicket>,
    shared: Arc<SharedStatus>,
    disk: Arc<DiskState>,
    work: MaintenanceMetrics,
    wanted: watch::Sender<Option<SnapshotOffer>>,
    // Snapshots that may be installed.
    prepared: Mutex<Vec<PreparedDatabase>>,
    // When the last attempt ended.
    idle_since: Mutex<Instant>,
}

/// Why a snapshot could not be fetched.
enum FetchError {
    /// Another snapshot is wanted, or none.
    Superseded,
    /// The transfer failed.
    Failed(String),
    /// The snapshot was received, but cannot be used.
    Unusable(String),
}

impl SnapshotFetcher {
    pub(crate) fn new(
        cluster: ClusterId,
        databases: Option<Arc<DatabaseGenerations>>,
        transport: Arc<Transport>,
        replica_handle: ReplicaHandle<WriteTicket, ReadTicket>,
        shared: Arc<SharedStatus>,
        disk: Arc<DiskState>,
        work: MaintenanceMetrics,
    ) -> Self {
        let (wanted, prepared) = (watch::Sender::new(None), Mutex::default());
        let idle_since = Mutex::new(Instant::now());
        Self {
            cluster,
            databases,
            transport,
            replica_handle,
            shared,
            disk,
            work,
            wanted,
            prepared,
            idle_since,
        }
    }

    /// Sets the snapshot that is wanted, instead of any other. Returns immediately.
    pub(crate) fn set_wanted_snapshot(&self, offer: SnapshotOffer) {
        self.wanted.send_replace(Some(offer));
    }

    /// Takes out a snapshot that is about to be installed, and discards older ones.
    pub(crate) fn take_prepared_database(&self, id: SnapshotId) -> Option<PreparedDatabase> {
        let mut prepared = self.prepared.lock();
        let at = prepared.iter().position(|known| known.id() == id)?;
        let taken = prepared.swap_remove(at);
        drop(prepared);
        self.discard_prepared_databases(id.index);
        Some(taken)
    }

    /// Deletes snapshots whose entries have arrived through the log, and transfers that are not being resumed. Must
    /// not be called while a snapshot is being fetched.
    pub(crate) fn remove_stale_snapshots(&self) {
        let applied = self.shared.applied_index();
        self.discard_prepared_databases(applied);
        let Some(databases) = &self.databases else { return };
        let is_idle = self.idle_since.lock().elapsed() > IDLE_MAX;
        let is_kept = |name: &str| {
            let received = name.strip_suffix(".recv").map(str::parse::<SnapshotId>);
            received.is_none_or(|id| id.is_ok_and(|id| id.index > applied && !is_idle))
        };
        if let Err(error) = prune(&databases.snap_dir(), is_kept) {
            tracing::warn!(%error, "cannot remove an incomplete snapshot");
        }
    }

    // Raft never installs a snapshot of entries that are already applied, so these are not needed.
    fn discard_prepared_databases(&self, index: Index) {
        let Some(databases) = &self.databases else { return };
        let useless: Vec<_> =
            self.prepared.lock().extract_if(.., |known| known.id().index <= index).collect();
        for prepared in useless {
            databases.discard_prepared_database(prepared);
        }
    }

    /// Fetches the snapshot that is wanted.
    pub(crate) async fn fetch(&self, memory: &MemoryState) {
        let Some(offer) = self.wanted.borrow().clone() else { return };
        let text = String::from_utf8_lossy(&offer.mark.id).into_owned();
        let id = text.parse::<SnapshotId>();
        let named = SnapshotId { index: offer.mark.index, term: offer.mark.term };
        let ended = match (&self.databases, id) {
            (Some(databases), Ok(id)) if id == named => {
                self.fetch_and_prepare(databases, &offer, id, memory).await
            }
            (None, _) => Err(FetchError::Failed("the database is in memory".to_owned())),
            _ => Err(FetchError::Failed("its name is not valid".to_owned())),
        };
        *self.idle_since.lock() = Instant::now();
        match ended {
            Ok(()) => self.replica_handle.snapshot_fetched(offer),
            Err(FetchError::Superseded) => {}
            Err(FetchError::Failed(reason)) => {
                tracing::warn!(from = %offer.from, snapshot = text, reason, "cannot fetch a snapshot");
                self.replica_handle.snapshot_failed(offer);
            }
            // If a complete snapshot cannot be opened, this member's disk is damaged, or there is a bug.
            Err(FetchError::Unusable(reason)) => {
                let index = offer.mark.index;
                self.shared
                    .stop_with_failure(format!("cannot install the snapshot of index {index}: {reason}"));
            }
        }
    }

    /// Fetches a snapshot and prepares it for installation, unless that has been done.
    async fn fetch_and_prepare(
        &self,
        databases: &DatabaseGenerations,
        offer: &SnapshotOffer,
        id: SnapshotId,
        memory: &MemoryState,
    ) -> Result<(), FetchError> {
        {
            let prepared = self.prepared.lock();
            if prepared.iter().any(|known| known.id() == id) {
                return Ok(());
            }
            if prepared.len() >= PREPARED_MAX {
                return Err(FetchError::Failed("other snapshots are waiting to be installed".to_owned()));
            }
        }
        if databases.has_snapshot_database(id) {
            return Err(FetchError::Failed("a database with this index is still in use".to_owned()));
        }
        let began = Instant::now();
        tracing::info!(from = %offer.from, snapshot = %id, "fetching a snapshot from the leader");
        if let Some(bytes_max) = memory.loadable_bytes_max()
            && self.query_resident_bytes(offer).await > Some(bytes_max)
        {
            return Err(FetchError::Failed(
                "its keys do not fit into memory; raise the memory limit".to_owned(),
            ));
        }
        let dir = databases.snap_dir();
        let receiving = self.work.start_snapshot_receive(offer.from);
        let fetched = tokio::select! {
            fetched = self.fetch_with_retries(&dir, offer, id) => fetched,
            () = self.wait_until_superseded(offer) => return Err(FetchError::Superseded),
        };
        let bytes = fetched.inspect_err(|_| receiving.record_failure())?;
        receiving.record_success(began.elapsed());
        tracing::info!(from = %offer.from, snapshot = %id, bytes, took = ?began.elapsed(), "fetched a snapshot");
        let began = Instant::now();
        let prepared = databases
            .open_received_snapshot(&dir.join(id.receive_folder()), id, memory.fits_second_state())
            .map_err(FetchError::Unusable)?;
        self.prepared.lock().push(prepared);
        tracing::info!(
            snapshot = %id, took = ?began.elapsed(),
            "prepared a snapshot; it will replace this member's state"
        );
        Ok(())
    }

    /// The memory of the sender's state, which is about that of its snapshot.
    async fn query_resident_bytes(&self, offer: &SnapshotOffer) -> Option<usize> {
        query_peer_version(&self.transport, offer.from, QUERY_TIMEOUT).await?.resident_bytes
    }

    async fn fetch_with_retries(
        &self,
        dir: &Path,
        offer: &SnapshotOffer,
        id: SnapshotId,
    ) -> Result<u64, FetchError> {
        Self::remove_other_transfers(dir, id)?;
        let mut failures = 0;
        let mut received = 0;
        loop {
            let reason = match self.fetch_once(dir, offer, id, &mut received).await {
                Ok(bytes) => return Ok(bytes),
                Err(FetchError::Failed(reason)) => reason,
                Err(end) => return Err(end),
            };
            let got = std::mem::take(&mut received);
            failures = if got > 0 { 0 } else { failures + 1 };
            if failures >= FAILED_ATTEMPTS_MAX {
                return Err(FetchError::Failed(reason));
            }
            tracing::info!(reason = reason, "the transfer of the snapshot was interrupted; resuming it");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Deletes incomplete transfers of other snapshots.
    fn remove_other_transfers(dir: &Path, id: SnapshotId) -> Result<(), FetchError> {
        let kept = id.receive_folder();
        prune(dir, |name| name.strip_suffix(".send").is_some() || name == kept)
            .map_err(|error| FetchError::Failed(error.to_string()))
    }

    /// Reserves the space for the rest of the snapshot, and waits for a merge that has it. Fails if it does not fit on the disk.
    async fn reserve_space(&self, dir: &Path, bytes: u64) -> Result<Reservation, FetchError> {
        let reservation = self.disk.ledger.request(Writer::Fetch, Volume::measure(dir).id, bytes);
        loop {
            match reservation.room(|| Volume::measure(dir)) {
                room if room.bytes >= bytes => {
                    reservation.grant();
                    return Ok(reservation);
                }
                room if room.should_wait => tokio::time::sleep(READING_INTERVAL).await,
                _ => break,
            }
        }
        let Volume { free, size, .. } = Volume::measure(dir);
        let needed = bytes.saturating_add(reserve(size));
        Err(FetchError::Failed(format!(
            "the disk is too small for the leader's data: {needed} bytes are needed, and {free} are free; free some space, \
             and the transfer starts again"
        )))
    }

    async fn fetch_once(
        &self,
        dir: &Path,
        offer: &SnapshotOffer,
        id: SnapshotId,
        received: &mut u64,
    ) -> Result<u64, FetchError> {
        let path = format!("/kvorum/snapshot/{id}");
        let answer = self.transport.get(offer.from, &path).await.map_err(transfer_error)?;
        let manifest = answer.read_to_end(MANIFEST_BYTES_MAX).await.map_err(transfer_error)?;
        let manifest = Manifest::decode(&manifest, self.cluster, id).map_err(transfer_error)?;
        let bytes = manifest.size_bytes();
        let mut receiver =
            Receiver::open(&dir.join(id.receive_folder()), manifest).map_err(transfer_error)?;
        let there = receiver.received_bytes();
        let reservation = self.reserve_space(dir, bytes.saturating_sub(there)).await.inspect_err(|_| {
            // What was received so far only takes space that others need.
            drop(fs::remove_dir_all(dir.join(id.receive_folder())));
        })?;
        if there > 0 {
            tracing::info!(snapshot = %id, there, bytes, "resuming the transfer of a snapshot");
        }
        while let Some(wanted) = receiver.next_request() {
            let path = format!("{path}/{}?offset={}", wanted.file, wanted.offset);
            let mut answer = self.transport.get(offer.from, &path).await.map_err(transfer_error)?;
            let mut offset = wanted.offset;
            while let Some(chunk) = answer.next_chunk().await.map_err(transfer_error)? {
                receiver.push(&wanted.file, offset, &chunk).map_err(transfer_error)?;
                offset += chunk.len() as u64;
                *received += chunk.len() as u64;
                reservation.record_progress(*received);
            }
            if offset == wanted.offset {
                return Err(FetchError::Failed(format!("the file {} ends too early", wanted.file)));
            }
        }
        let downloaded = Instant::now();
        receiver.finish().map_err(transfer_error)?;
        self.work.snapshot_synced.record(downloaded.elapsed());
        Ok(bytes)
    }

    /// Waits until another snapshot is wanted.
    async fn wait_until_superseded(&self, offer: &SnapshotOffer) {
        let mut wanted = self.wanted.subscribe();
        // The sender lives as long as `self`.
        let _ = wanted.wait_for(|wanted| wanted.as_ref() != Some(offer)).await;
    }
}

fn transfer_error(error: impl std::error::Error) -> FetchError {
    FetchError::Failed(error_chain(&error))
}
