//! Bulk loading: sorted rows are written straight into finished, compressed files, which RocksDB then adopts. They pass
//! through no memtable, and need no compaction unless they overlap earlier rows.

use std::path::PathBuf;

use rocksdb::{IngestExternalFileOptions, SstFileWriter};

use crate::quota::WrittenRowBytes;
use crate::{Family, Store, StoreError};

/// A file ends at this size, like those that RocksDB writes.
const FILE_BYTES: u64 = 64 << 20;

/// Receives the rows of [`Store::ingest`].
pub struct SortedRowWriter<'a> {
    store: &'a Store,
    family: Family,
    options: &'a rocksdb::Options,
    writer: Option<SstFileWriter<'a>>,
    paths: Vec<PathBuf>,
    put_bytes: WrittenRowBytes,
}

impl SortedRowWriter<'_> {
    /// Adds a row. Its key must be greater than the previous one.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let writer = if let Some(writer) = &mut self.writer {
            writer
        } else {
            let path = self.store.database().path().join(format!("ingest-{}.tmp", self.paths.len()));
            let writer = SstFileWriter::create(self.options);
            writer.open(&path).map_err(StoreError::Write)?;
            self.paths.push(path);
            self.writer.insert(writer)
        };
        writer.put(key, value).map_err(StoreError::Write)?;
        self.put_bytes.add(self.family, key, value);
        if writer.file_size() >= FILE_BYTES { self.finish_file() } else { Ok(()) }
    }

    fn finish_file(&mut self) -> Result<(), StoreError> {
        self.writer.take().map_or(Ok(()), |mut writer| writer.finish().map_err(StoreError::Write))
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
        let mut options = self.options.cf_options(family, &self.budget).map_err(StoreError::Write)?;
        if let Some(env) = &self.options.env {
            options.set_env(env);
        }
        let mut rows = SortedRowWriter {
            store: self,
            family,
            options: &options,
            writer: None,
            paths: Vec::new(),
            put_bytes: WrittenRowBytes::default(),
        };
        fill(&mut rows)?;
        rows.finish_file()?;
        if !rows.paths.is_empty() {
            let mut ingest = IngestExternalFileOptions::default();
            ingest.set_move_files(true);
            self.database()
                .ingest_external_file_cf_opts(self.cf_handle(family), &ingest, rows.paths)
                .map_err(StoreError::Write)?;
            self.put_totals.add(rows.put_bytes);
        }
        Ok(())
    }
}
