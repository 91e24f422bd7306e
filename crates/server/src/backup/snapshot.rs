//! Snapshots for operators: the complete state of this member at one moment, streamed as an etcd database file.
//!
//! RocksDB links its files into a separate directory. This takes no longer than flushing its memory, and blocks
//! neither requests nor the state machine. The rows are then read twice: first to compute the length of the file,
//! then to send it as fast as the client reads. Many small rows are sorted through a temporary file in between, if the disk has
//! plenty of space, and if that is measured to be faster than looking them up.
//!
//! Without space for that flush, the rows are read from a snapshot of the live database, which writes nothing at all. This
//! is not the rule, because a slow client would keep compacted history from leaving the quota.

use std::io;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use admission::{Permit, QueueKind, Request};
use api::{ApiError, Header, Reply, SnapshotChunk, SnapshotStream};
use apply::Position;
use async_trait::async_trait;
use backend::{Options, Store};
use bytes::{Bytes, BytesMut};
use etcd_snapshot::PreparedExport;
use memory::MemoryPlan;
use snap::{SnapshotHeader, SnapshotId};
use space::{Volume, Writer};
use stdx::{Sha256, error_chain};
use telemetry::Histogram;
use tokio::sync::mpsc::{self, Receiver, Sender};
use types::{ClusterHistory, ClusterId, HistoryId, MemberId};

use crate::backup::error::BackupError;
use crate::backup::owner::load_history;
use crate::node::Node;
use crate::state::replicated::ReplicatedState;

/// The maximum size of a chunk for the client, in bytes.
const CHUNK_BYTES_MAX: usize = 256 << 10;
/// Chunks that wait for the client. When there are this many, reading pauses.
const CHUNKS_QUEUED_MAX: usize = 4;

/// Starts snapshots for operators, and numbers their directories.
#[derive(Default)]
pub(crate) struct SnapshotExporter {
    next: AtomicU64,
}

impl SnapshotExporter {
    /// Starts a snapshot of the current state, whose links are made in `dir`.
    pub(crate) async fn start_export(
        &self,
        node: &Arc<Node>,
        dir: Option<&Path>,
        header: Header,
        seconds: Histogram,
    ) -> Result<Box<dyn SnapshotStream>, ApiError> {
        let request = Request::current();
        let permit = match &request {
            Some(request) => Some(
                request
                    .acquire_permit(QueueKind::Snapshots, 1)
                    .await
                    .map_err(|_| ApiError::TooManyRequests)?,
            ),
            None => None,
        };
        let dir = dir.ok_or_else(|| snapshot_error(&BackupError::InMemory))?;
        let dir = dir.join(format!("{}.operator", self.next.fetch_add(1, Ordering::Relaxed)));
        let began = Instant::now();
        let replicated = node.state.load_full();
        let source = Arc::clone(node);
        // Dropped with this call, if the client leaves.
        let caller = Arc::new(());
        let waiting = Arc::downgrade(&caller);
        let copying = tokio::task::spawn_blocking(move || {
            let copy = copy_database(
                &replicated,
                &source,
                dir,
                (header.cluster, header.member, source.provisional_history),
                &|| waiting.strong_count() > 0,
            );
            // The permit belongs to this work, which takes a moment to end if the client leaves.
            (copy, permit)
        });
        let (copy, mut permit) = copying.await.map_err(|_| ApiError::Stopped)?;
        let copy = copy.map_err(|error| snapshot_error(&error))?;
        if let (Some(permit), Some(request)) = (&mut permit, request) {
            // Nothing else reaches a stream that is not polled.
            let connection = request.new_memory_charge();
            permit.set_stall_handler(move || connection.close_connection());
        }
        let (head, bytes) = (copy.head, copy.snapshot_size_bytes());
        tracing::info!(
            { "snapshot-index" } = head.id.index.0,
            revision = head.revision.0,
            bytes,
            "sending database snapshot to client"
        );
        let (sender, chunks) = mpsc::channel(CHUNKS_QUEUED_MAX);
        // It ends when the client has received everything or is gone.
        tokio::task::spawn_blocking(move || copy.stream_to_client(&sender));
        Ok(Box::new(ExportStream {
            node: Arc::clone(node),
            header: Header { revision: head.revision, ..header },
            remaining: bytes,
            chunks,
            began,
            seconds,
            permit,
        }))
    }
}

/// A snapshot that is being sent.
struct ExportStream {
    node: Arc<Node>,
    header: Header,
    chunks: Receiver<Result<Bytes, BackupError>>,
    /// Bytes that are still to be sent, without the checksum.
    remaining: u64,
    began: Instant,
    seconds: Histogram,
    permit: Option<Permit>,
}

/// A copy of the database, and what is known about the resulting file. The copy is deleted when this is dropped.
pub(crate) struct DbCopy {
    // Must be dropped before its files.
    store: Store,
    pub(crate) head: SnapshotHeader,
    pub(crate) history: ClusterHistory,
    export: PreparedExport,
    _files: Option<CheckpointDir>,
}

/// A directory that is deleted when this is dropped.
struct CheckpointDir(PathBuf);

impl Drop for CheckpointDir {
    fn drop(&mut self) {
        // If this fails, the next start removes the rest.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Captures the current state. If the disk has space, its files are linked into `dir`, which must not exist yet. Fails
/// soon after `is_wanted` returns false.
pub(crate) fn copy_database(
    replicated: &ReplicatedState,
    node: &Node,
    dir: PathBuf,
    (cluster, member, provisional): (ClusterId, MemberId, HistoryId),
    is_wanted: &dyn Fn() -> bool,
) -> Result<DbCopy, BackupError> {
    let snap = dir.parent().unwrap_or(&dir).to_owned();
    let reservation = node.disk.reserve_checkpoint(&replicated.store, &snap, is_wanted);
    if !is_wanted() {
        return Err(BackupError::Cancelled);
    }
    let (store, files) = replicated.mvcc.without_uncommitted_rows(|| {
        // The last check of the disk can be too old: a flush that fails stops the member.
        let spare = Volume::measure(&snap).backup_bytes();
        let cannot_write = node.disk.is_low() || node.shared.lost_directory().is_some();
        if cannot_write || spare < replicated.store.unflushed_bytes() {
            return Ok((replicated.store.read_only_view(), None));
        }
        open_checkpoint(&replicated.store, dir).map(|(store, files)| (store, Some(files)))
    })?;
    drop(reservation);
    fail::fail_point!("before-snapshot-measured");
    let position = Position::load(&store)?.unwrap_or_default();
    let revision = mvcc::stored_revision(&store)?;
    let id = SnapshotId { index: position.index, term: position.term };
    let head = SnapshotHeader { cluster, member, id, revision };
    let history = load_history(&store, provisional)?;
    let provenance = etcd_snapshot::Provenance { history, taken_ns: node.handles.clock.wall_ns() };
    let mut export = PreparedExport::measure(&store, &head, Some(provenance), is_wanted)?;
    if let Some(CheckpointDir(dir)) = &files
        && export.plan_sort(&store)?
    {
        let bytes = export.file_bytes();
        let is_sorted = sort_if_fits(&mut export, &store, node, dir, is_wanted)?;
        if !is_wanted() {
            return Err(BackupError::Cancelled);
        }
        if !is_sorted {
            tracing::info!(
                bytes,
                "the snapshot is not sorted in a temporary file, because the disk is too full or the memory too small"
            );
        }
    }
    Ok(DbCopy { store, head, history, export, _files: files })
}

/// Sorts the rows in a temporary file in `dir`. Returns `false` if there is no room for that.
fn sort_if_fits(
    export: &mut PreparedExport,
    store: &Store,
    node: &Node,
    dir: &Path,
    is_wanted: &dyn Fn() -> bool,
) -> Result<bool, BackupError> {
    let (bytes, measure) = (export.file_bytes(), || Volume::measure_beside(dir, &node.state.load().store));
    let reservation = node.disk.ledger.request(Writer::Sort, measure().id, bytes);
    // Space for a whole file also stays free, because a client may save the snapshot on this volume.
    let fits = reservation.room(measure).bytes >= bytes && measure().backup_bytes() >= 2 * bytes;
    let open = || tempfile::tempfile_in(dir).and_then(|file| Ok((file.try_clone()?, file)));
    let Some(Ok((progress, temporary))) = fits.then(open) else { return Ok(false) };
    reservation.grant();
    Ok(export.sort(store, temporary, &|| {
        reservation.record_progress(progress.metadata().map_or(0, |file| file.len()));
        is_wanted() && !reservation.must_yield(measure) && measure().backup_bytes() >= bytes
    })?)
}

/// Flushes the database, links its files into `dir`, and opens them.
fn open_checkpoint(store: &Store, dir: PathBuf) -> Result<(Store, CheckpointDir), BackupError> {
    let files = CheckpointDir(dir);
    store.checkpoint(&files.0)?;
    let memory_bytes = MemoryPlan::export_of(store.memory_bytes());
    let options = Options { memory_bytes, ..Options::default() };
    let store = Store::open_read_only(&files.0, &options)?;
    Ok((store, files))
}

impl DbCopy {
    fn stream_to_client(self, sender: &Sender<Result<Bytes, BackupError>>) {
        if let Err(error) = self.write_to(ChunkWriter { sender, chunk: BytesMut::new() }) {
            // If the client is gone, nobody needs the reason.
            let _ = sender.blocking_send(Err(error));
        }
    }

    /// The length of the file, without its checksum.
    pub(crate) fn snapshot_size_bytes(&self) -> u64 {
        self.export.file_bytes()
    }

    /// Writes the whole file, followed by its checksum.
    pub(crate) fn write_to(&self, sink: impl Write) -> Result<(), BackupError> {
        let hashing = HashingWriter { sink, sum: Sha256::new() };
        let HashingWriter { mut sink, sum } = self.export.write(&self.store, hashing)?;
        sink.write_all(&sum.finalize())?;
        Ok(sink.flush()?)
    }
}

/// Passes on what is written, and adds it to the checksum.
struct HashingWriter<W> {
    sink: W,
    sum: Sha256,
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = self.sink.write(bytes)?;
        self.sum.update(bytes.get(..taken).unwrap_or_default());
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

/// Collects what is written into chunks, and sends them to the client.
struct ChunkWriter<'a> {
    sender: &'a Sender<Result<Bytes, BackupError>>,
    chunk: BytesMut,
}

impl ChunkWriter<'_> {
    fn send(&self, chunk: Bytes) -> io::Result<()> {
        self.sender.blocking_send(Ok(chunk)).map_err(|_| io::Error::other(BackupError::Cancelled))
    }
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let free = CHUNK_BYTES_MAX - self.chunk.len();
        let taken = bytes.get(..free.min(bytes.len())).unwrap_or_default();
        self.chunk.reserve(free);
        self.chunk.extend_from_slice(taken);
        if self.chunk.len() == CHUNK_BYTES_MAX {
            self.flush()?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = self.chunk.split().freeze();
        self.send(chunk)
    }
}

#[async_trait]
impl SnapshotStream for ExportStream {
    async fn next(&mut self) -> Result<Option<Reply<SnapshotChunk>>, ApiError> {
        self.permit.iter().for_each(Permit::record_progress);
        if self.node.shared.is_unreadable() {
            return Err(ApiError::Stopped);
        }
        let Some(chunk) = self.chunks.recv().await else {
            self.seconds.record(self.began.elapsed());
            return Ok(None);
        };
        let bytes = chunk.map_err(|error| snapshot_error(&error))?;
        self.remaining = self.remaining.saturating_sub(bytes.len() as u64);
        Ok(Some(Reply { header: self.header, body: SnapshotChunk { remaining: self.remaining, bytes } }))
    }
}

fn snapshot_error(error: &BackupError) -> ApiError {
    ApiError::Internal(format!("kvorum: the snapshot failed: {}", error_chain(error)))
}
