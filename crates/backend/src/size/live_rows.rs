//! Reads the live rows, to find out what a compaction would leave.
//!
//! How well they compress cannot be told from the files, which also have dead rows. So RocksDB builds table files from them in
//! memory, and only the sizes are kept.
//!
//! INVARIANT: a scan takes no snapshot, adds nothing to the caches, and holds no file or memtable while it pauses.

use rocksdb::{Env, SstFileWriter};

use crate::size::quota::logical_row_bytes;
use crate::{Cursor, Direction, Family, Span, Store, StoreError};

/// A scan may pause after this many bytes of rows.
const CHUNK_BYTES: u64 = 16 << 20;
/// Of a larger family, an estimate compresses only about this much.
const SAMPLE_BYTES: u64 = 128 << 20;
/// Rows are sampled in runs of this size, because neighbours are compressed together.
const RUN_BYTES: u64 = 64 << 10;
/// Steps of the golden ratio spread the runs evenly, and match no period of the data.
const GOLDEN_STEP: u64 = 0x9e37_79b9_7f4a_7c15;
/// A table in memory is finished when it has this size, together with the keys that its index may hold.
const TABLE_BYTES: u64 = 512 << 10;
/// The tables in memory have no sequence numbers,
const SEQUENCE_NUMBER_BYTES: u64 = 8;
/// and their blocks end at other rows than those of a compaction. This fraction of their size allows for that.
const MARGIN_DIVISOR: u64 = 64;

/// The result of a scan.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LiveRows {
    count: u64,
    /// Keys and values.
    pub(crate) raw_bytes: u64,
    /// See [`crate::size::quota`].
    pub(crate) logical_bytes: u64,
    /// Compressed, with indexes and filters.
    pub(crate) file_bytes: u64,
}

/// `value * numerator / denominator`, without an overflow or a division by zero.
pub(crate) fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    u64::try_from(u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1)))
        .unwrap_or(u64::MAX)
}

/// Adds up rows, which must come in ascending order.
struct RowMeter<'a> {
    options: &'a rocksdb::Options,
    rows: LiveRows,
    /// One run in this many is compressed.
    stride: u64,
    /// The point of the current run in the sequence of [`GOLDEN_STEP`], and its size.
    run: (u64, u64),
    sampled_bytes: u64,
    /// The current table, and the bytes of its keys.
    table: Option<(SstFileWriter<'a>, u64)>,
}

impl RowMeter<'_> {
    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), rocksdb::Error> {
        let bytes = (key.len() + value.len()) as u64;
        self.rows.count += 1;
        self.rows.raw_bytes += bytes;
        self.rows.logical_bytes += logical_row_bytes(value);
        if self.run.1 >= RUN_BYTES {
            self.run = (self.run.0.wrapping_add(GOLDEN_STEP), 0);
        }
        self.run.1 += bytes;
        if self.run.0 > u64::MAX / self.stride {
            return Ok(());
        }
        self.sampled_bytes += bytes;
        let (table, key_bytes) = if let Some(table) = &mut self.table {
            table
        } else {
            let table = SstFileWriter::create(self.options);
            // It replaces the previous one.
            table.open("/sample")?;
            self.table.insert((table, 0))
        };
        table.put(key, value)?;
        *key_bytes += key.len() as u64;
        if table.file_size() + *key_bytes >= TABLE_BYTES { self.finish_table() } else { Ok(()) }
    }

    fn finish_table(&mut self) -> Result<(), rocksdb::Error> {
        if let Some((mut table, _)) = self.table.take() {
            table.finish()?;
            self.rows.file_bytes += table.file_size();
        }
        Ok(())
    }
}

impl Store {
    /// Reads a whole family, and compresses a sample. `proceed` may pause, and ends the scan by returning `false`.
    pub(crate) fn estimate_live_rows(
        &self,
        family: Family,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<Option<LiveRows>, StoreError> {
        let bytes = self.family_bytes(family);
        // A cursor skips any number of dead rows in one step, so only its bounds let it pause among them.
        let ends = self.split_points(family, (bytes / CHUNK_BYTES) as usize)?.into_iter().map(Some);
        let mut lower = None;
        let spans = ends
            .chain([None])
            .map(|upper| Span { lower: std::mem::replace(&mut lower, upper.clone()), upper });
        self.scan_live_rows(family, spans.collect(), bytes.div_ceil(SAMPLE_BYTES).max(1), &mut |_| proceed())
    }

    /// An upper bound for the live rows of a span in new files. `None` if it exceeds `bytes_max`, which ends the scan.
    pub(crate) fn live_bytes(
        &self,
        family: Family,
        span: &Span,
        bytes_max: u64,
    ) -> Result<Option<u64>, StoreError> {
        let bound = |rows: &LiveRows| {
            rows.file_bytes + rows.file_bytes / MARGIN_DIVISOR + rows.count * SEQUENCE_NUMBER_BYTES
        };
        let rows =
            self.scan_live_rows(family, vec![span.clone()], 1, &mut |rows| bound(rows) <= bytes_max)?;
        Ok(rows.as_ref().map(bound).filter(|bytes| *bytes <= bytes_max))
    }

    fn scan_live_rows(
        &self,
        family: Family,
        spans: Vec<Span>,
        stride: u64,
        proceed: &mut dyn FnMut(&LiveRows) -> bool,
    ) -> Result<Option<LiveRows>, StoreError> {
        let mut options =
            self.options.cf_options(family, u64::MAX, &self.budget).map_err(StoreError::Read)?;
        options.set_env(&Env::mem_env().map_err(StoreError::Read)?);
        let rows = LiveRows::default();
        let mut meter =
            RowMeter { options: &options, rows, stride, run: (0, 0), sampled_bytes: 0, table: None };
        for mut span in spans {
            loop {
                if self.is_canceled.load(std::sync::atomic::Ordering::Relaxed) || !proceed(&meter.rows) {
                    return Ok(None);
                }
                let Some(next) = self.scan_chunk(family, &span, &mut meter)? else { break };
                span.lower = Some(next);
            }
        }
        meter.finish_table().map_err(StoreError::Read)?;
        let file_bytes = scale(meter.rows.file_bytes, meter.rows.raw_bytes, meter.sampled_bytes);
        Ok(Some(LiveRows { file_bytes, ..meter.rows }))
    }

    /// Returns the key at which the next chunk starts.
    fn scan_chunk(
        &self,
        family: Family,
        span: &Span,
        meter: &mut RowMeter<'_>,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let (mut read, end) = (self.read_options(), meter.rows.raw_bytes + CHUNK_BYTES);
        read.fill_cache(false);
        let mut cursor = Cursor::new(&self.db, self.cf_handle(family), span, Direction::Forward, read);
        while let Some((key, value)) = cursor.row() {
            if meter.rows.raw_bytes >= end {
                return Ok(Some(key.to_vec()));
            }
            if family == Family::Keys {
                self.dead_rows.sample.offer(key, (key.len() + value.len()) as u64);
            }
            meter.add(key, value).map_err(StoreError::Read)?;
            cursor.step();
        }
        cursor.finish().map(|()| None)
    }
}
