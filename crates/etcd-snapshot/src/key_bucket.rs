//! Writes etcd's bucket `key`: every version, in the order of the revisions.
//!
//! INVARIANT: [`measure`] adds rows with the same keys and lengths as [`write()`].

use std::io::{self, Sink, Write};
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use backend::Store;
use bolt::{WriteError, Writer};
use mvcc::Version;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use proto::mvccpb::KeyValue;

use crate::ExportError;
use crate::external_sort::{SortedRows, Sorter};
use crate::revision::{self, EtcdRevision};

/// The number of versions whose lengths are sorted in memory, at 16 bytes each. More are read by revision, which is slower.
const MEASURED_VERSIONS_MAX: usize = 16 << 20;
/// A store with less memory than this belongs to a small member. The lengths then get twice the memory of the store.
const SMALL_STORE_BYTES: usize = 16 << 20;
/// The numbers of these fields in a `KeyValue`.
const KEY_FIELD: u32 = 1;
const VALUE_FIELD: u32 = 5;

/// Writes the rows, and looks each version up. Returns their number. Fails as soon as `is_wanted` returns false.
pub(crate) fn write<W: Write>(
    store: &Store,
    file: &mut Writer<W>,
    is_wanted: &dyn Fn() -> bool,
) -> Result<u64, ExportError> {
    let (mut row, mut count) = (Vec::new(), 0);
    let done = mvcc::for_each_version(store, &mut |version| {
        if !is_wanted() {
            return ControlFlow::Break(cancelled());
        }
        let key = encode_row(version, &mut row);
        count += 1;
        file.put(&key, &row).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    })?;
    done.break_value().map_or(Ok(count), |error| Err(error.into()))
}

fn cancelled() -> WriteError {
    io::Error::other("the export was cancelled").into()
}

/// Sorts the rows, which it finds in one scan in the order of the keys. `None` if `sorter` lacks space or memory.
pub(crate) fn sort(store: &Store, mut sorter: Sorter<'_>) -> Result<Option<SortedRows>, ExportError> {
    let mut row = Vec::new();
    let scanned = mvcc::for_each_version_by_key(store, &mut |version| {
        let key = encode_row(version, &mut row);
        sorter.add(&key, &row).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    })?;
    Ok(scanned.continue_value().and_then(|()| sorter.finish().ok()))
}

/// Replaces the content of `row`, and returns its key.
fn encode_row(version: &Version<'_>, row: &mut Vec<u8>) -> Vec<u8> {
    row.clear();
    for (field, data, after) in fields(version) {
        if !data.is_empty() {
            encode_key(field, WireType::LengthDelimited, row);
            encode_varint(data.len() as u64, row);
            row.extend_from_slice(data);
        }
        after.encode_raw(row);
    }
    row_key(version.main, version.sub, version.held.is_none())
}

/// Adds the lengths of the rows, which it finds in one scan in the order of the keys. Returns their number, and the time of such a scan.
pub(crate) fn measure(
    store: &Store,
    file: &mut Writer<Sink>,
    is_wanted: &dyn Fn() -> bool,
) -> Result<(u64, Duration), ExportError> {
    let began = Instant::now();
    // The revision, and the length times two, plus one for a deletion.
    let mut rows: Vec<(u64, u32, u32)> = Vec::new();
    let rows_max = if store.memory_bytes() < SMALL_STORE_BYTES {
        store.memory_bytes() / 8
    } else {
        MEASURED_VERSIONS_MAX
    };
    let scanned = mvcc::for_each_version_by_key(store, &mut |version| {
        let field_bytes = |(_, data, after): (_, &[u8], KeyValue)| match data.len() {
            0 => after.encoded_len(),
            length => 1 + encoded_len_varint(length as u64) + length + after.encoded_len(),
        };
        let length: usize = fields(version).into_iter().map(field_bytes).sum();
        match u32::try_from(2 * length + usize::from(version.held.is_none())) {
            Ok(packed) if rows.len() < rows_max && is_wanted() => {
                rows.push((version.main, version.sub, packed));
            }
            _ => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    })?;
    let (scanned_rows, scan_time) = (rows.len() as u64, began.elapsed());
    if scanned.is_break() {
        drop(rows);
        if !is_wanted() {
            return Err(cancelled().into());
        }
        let count = write(store, file, is_wanted)?;
        return Ok((count, scan_time.mul_f64(count as f64 / scanned_rows.max(1) as f64)));
    }
    rows.sort_unstable();
    for &(main, sub, packed) in &rows {
        file.put_placeholder(&row_key(main, sub, packed % 2 == 1), packed as usize / 2)?;
    }
    Ok((scanned_rows, scan_time))
}

fn row_key(main: u64, sub: u32, is_deletion: bool) -> Vec<u8> {
    revision::encode(EtcdRevision { main: main as i64, sub: i64::from(sub) }, is_deletion)
}

/// The key and the value of etcd's message, each with the numbers that follow it, so that neither has to be copied. The
/// message of a deletion has only the key.
fn fields<'a>(version: &Version<'a>) -> [(u32, &'a [u8], KeyValue); 2] {
    let (mut after_key, mut after_value) = (KeyValue::default(), KeyValue::default());
    if let Some(held) = version.held {
        after_key.create_revision = held.create as i64;
        after_key.mod_revision = version.main as i64;
        after_key.version = held.version as i64;
        after_value.lease = held.lease;
    }
    let value = version.held.map(|held| held.value).unwrap_or_default();
    [(KEY_FIELD, version.key, after_key), (VALUE_FIELD, value, after_value)]
}
