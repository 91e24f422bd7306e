//! Bulk loading: sorted rows are written straight into finished, compressed files, which RocksDB then adopts. They pass
//! through no memtable, and need no compaction unless they overlap earlier rows.
//!
//! A second thread builds the files while the caller reads the rows.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, ScopedJoinHandle};

use rocksdb::{IngestExternalFileOptions, SstFileWriter};

use crate::size::quota::WrittenRowBytes;
use crate::{Family, Store, StoreError};

/// A file ends at this size, like those that RocksDB writes.
const FILE_BYTES: u64 = 64 << 20;
/// Rows change threads in chunks of this size, or of one row.
const CHUNK_BYTES: usize = 256 << 10;
/// One chunk may wait for this much memory of the store.
const MEMORY_BYTES_PER_CHUNK: usize = 8 << 20;

#[derive(Default)]
struct RowChunk {
    bytes: Vec<u8>,
    /// The lengths of each key and value.
    lengths: Vec<(usize, usize)>,
}

type BuiltFiles = Result<Vec<PathBuf>, rocksdb::Error>;

/// Receives the rows of [`Store::ingest`].
pub struct SortedRowWriter<'a> {
    family: Family,
    chunk: RowChunk,
    builder: Option<(SyncSender<RowChunk>, ScopedJoinHandle<'a, BuiltFiles>)>,
    built: BuiltFiles,
    put_bytes: WrittenRowBytes,
}

impl SortedRowWriter<'_> {
    /// Adds a row. Its key must be greater than the previous one. An error may be that of an earlier row.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        if self.chunk.bytes.len() + key.len() + value.len() > CHUNK_BYTES && !self.send_chunk() {
            return self.finish().map(drop);
        }
        self.chunk.bytes.extend_from_slice(key);
        self.chunk.bytes.extend_from_slice(value);
        self.chunk.lengths.push((key.len(), value.len()));
        self.put_bytes.add(self.family, key, value);
        Ok(())
    }

    /// False if the builder has failed.
    fn send_chunk(&mut self) -> bool {
        let next = RowChunk { bytes: Vec::with_capacity(CHUNK_BYTES), lengths: Vec::new() };
        let chunk = std::mem::replace(&mut self.chunk, next);
        self.builder.as_ref().is_some_and(|(sender, _)| sender.send(chunk).is_ok())
    }

    fn finish(&mut self) -> Result<Vec<PathBuf>, StoreError> {
        self.send_chunk();
        if let Some((sender, builder)) = self.builder.take() {
            drop(sender);
            self.built = builder.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        }
        self.built.clone().map_err(StoreError::Write)
    }
}

impl Store {
    /// Durably sets the rows that `fill` supplies in ascending order. This is not atomic with any batch, so it is only
    /// for a new database, which is discarded if anything fails.
    pub fn ingest<E: From<StoreError>>(
        &self,
        family: Family,
        fill: impl FnOnce(&mut SortedRowWriter<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (paths, put_bytes) = thread::scope(|scope| {
            let (sender, chunks) = sync_channel(self.memory_bytes() / MEMORY_BYTES_PER_CHUNK);
            let mut rows = SortedRowWriter {
                family,
                chunk: RowChunk::default(),
                builder: Some((sender, scope.spawn(move || self.build_files(family, chunks)))),
                built: Ok(Vec::new()),
                put_bytes: WrittenRowBytes::default(),
            };
            fill(&mut rows)?;
            Ok::<_, E>((rows.finish()?, rows.put_bytes))
        })?;
        if !paths.is_empty() {
            let mut ingest = IngestExternalFileOptions::default();
            ingest.set_move_files(true);
            self.database()
                .ingest_external_file_cf_opts(self.cf_handle(family), &ingest, paths)
                .map_err(StoreError::Write)?;
            self.put_totals.add(put_bytes);
        }
        Ok(())
    }

    fn build_files(&self, family: Family, chunks: Receiver<RowChunk>) -> BuiltFiles {
        let mut options = self.options.cf_options(family, u64::MAX, &self.budget)?;
        if let Some(env) = &self.options.env {
            options.set_env(env);
        }
        let (mut paths, mut open) = (Vec::new(), None);
        for RowChunk { bytes, lengths } in chunks.into_iter().filter(|chunk| !chunk.lengths.is_empty()) {
            let mut writer = if let Some(writer) = open.take() {
                writer
            } else {
                let path = self.database().path().join(format!("ingest-{}.tmp", paths.len()));
                let writer = SstFileWriter::create(&options);
                writer.open(&path)?;
                paths.push(path);
                writer
            };
            lengths.into_iter().try_fold(bytes.as_slice(), |rest, (key_bytes, value_bytes)| {
                let (key, rest) = rest.split_at(key_bytes);
                let (value, rest) = rest.split_at(value_bytes);
                writer.put(key, value).map(|()| rest)
            })?;
            if writer.file_size() >= FILE_BYTES {
                writer.finish()?;
            } else {
                open = Some(writer);
            }
        }
        open.map_or(Ok(()), |mut writer| writer.finish()).map(|()| paths)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_of_the_builder_reaches_the_caller_and_nothing_is_set() {
        for count in [2, 1000] {
            let store = Store::open_in_memory(&crate::Options::in_memory()).expect("opens");
            let repeat =
                |rows: &mut SortedRowWriter<'_>| (0..count).try_for_each(|_| rows.put(b"key", &[0; 4000]));
            assert!(matches!(store.ingest(Family::Keys, repeat), Err(StoreError::Write(_))));
            assert!(store.get(Family::Keys, b"key").expect("readable").is_none());
        }
    }
}
