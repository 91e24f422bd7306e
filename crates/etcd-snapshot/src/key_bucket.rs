//! Writes etcd's bucket `key`: every version, in the order of the revisions.
//!
//! INVARIANT: [`measure`] adds rows with the same keys and lengths as [`write()`].

use std::io::{self, Sink, Write};
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use backend::Store;
use bolt::{WriteError, Writer};
use bytes::Buf as _;
use mvcc::{Version, VersionData};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use crate::ExportError;
use crate::external_sort::{SortedRows, Sorter};
use crate::revision::{self, EtcdRevision};

/// The number of versions whose lengths are sorted in memory, at 16 bytes each. More are read by revision, which is slower.
const MEASURED_VERSIONS_MAX: usize = 16 << 20;
/// A store with less memory than this belongs to a small member. The lengths then get twice the memory of the store.
const SMALL_STORE_BYTES: usize = 16 << 20;

/// The key of a row: main and sub revision, and whether it is a deletion.
type RowKey = (u64, u32, bool);

/// Writes the rows, and looks each version up. Returns their number. Fails as soon as `is_wanted` returns false.
pub(crate) fn write<W: Write>(
    store: &Store,
    file: &mut Writer<W>,
    is_wanted: &dyn Fn() -> bool,
) -> Result<u64, ExportError> {
    let (mut key, mut row, mut count) = (Vec::new(), Vec::new(), 0);
    let done = mvcc::for_each_version(store, &mut |version| {
        if !is_wanted() {
            return ControlFlow::Break(cancelled());
        }
        encode_row_key((version.main, version.sub, version.held.is_none()), &mut key);
        encode_row(version, &mut row);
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
        encode_row(version, &mut row);
        // The sorter compares 16 bytes at once, and etcd's key is longer.
        let key = u128::from(version.main) << 64
            | u128::from(version.sub) << 32
            | u128::from(version.held.is_none());
        sorter.add(&key.to_be_bytes(), &row).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    })?;
    Ok(scanned.continue_value().and_then(|()| sorter.finish().ok()))
}

/// Writes the rows that [`sort`] has sorted.
pub(crate) fn write_sorted<W: Write>(sorted: &SortedRows, file: &mut Writer<W>) -> Result<(), WriteError> {
    let mut key = Vec::new();
    sorted.for_each(|mut sort_key, row| {
        encode_row_key((sort_key.get_u64(), sort_key.get_u32(), sort_key.get_u32() != 0), &mut key);
        file.put(&key, row)
    })
}

/// Replaces the content of `row`.
fn encode_row(version: &Version<'_>, row: &mut Vec<u8>) {
    row.clear();
    for (tag, number, data) in fields(version) {
        encode_key(tag, if data.is_empty() { WireType::Varint } else { WireType::LengthDelimited }, row);
        encode_varint(number, row);
        row.extend_from_slice(data);
    }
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
        let length: usize =
            fields(version).map(|(_, number, data)| 1 + encoded_len_varint(number) + data.len()).sum();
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
    rows.sort_unstable_by_key(|(main, sub, _)| u128::from(*main) << 32 | u128::from(*sub));
    let mut key = Vec::new();
    for &(main, sub, packed) in &rows {
        encode_row_key((main, sub, packed % 2 == 1), &mut key);
        file.put_placeholder(&key, packed as usize / 2)?;
    }
    Ok((scanned_rows, scan_time))
}

/// Replaces the content of `key`.
fn encode_row_key((main, sub, is_deletion): RowKey, key: &mut Vec<u8>) {
    revision::encode_into(EtcdRevision { main: main as i64, sub: i64::from(sub) }, is_deletion, key);
}

/// The fields of etcd's `KeyValue` that are not empty, so that neither the key nor the value has to be copied into a message. Each has
/// its tag, then a number or a length, and then its bytes, if any. The message of a deletion has only the key.
fn fields<'a>(version: &Version<'a>) -> impl Iterator<Item = (u32, u64, &'a [u8])> {
    let (key, modified) = (version.key, version.held.map_or(0, |_| version.main));
    let VersionData { create, version, lease, value } =
        version.held.unwrap_or(VersionData { create: 0, version: 0, lease: 0, value: &[] });
    let fields = [
        (1, key.len() as u64, key),
        (2, create, &[]),
        (3, modified, &[]),
        (4, version, &[]),
        (5, value.len() as u64, value),
        (6, lease.cast_unsigned(), &[]),
    ];
    fields.into_iter().filter(|(_, number, _)| *number != 0)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn row_equals_the_encoded_message() {
        let (mut row, key) = (Vec::new(), KeyValue { key: "k".into(), ..KeyValue::default() });
        for (value, lease) in [(vec![], 0), (vec![7; 300], -1), (vec![0], i64::MAX)] {
            let held = Some(VersionData { create: 200, version: 1, lease, value: &value });
            encode_row(&Version { main: 1 << 40, sub: 3, key: b"k", held }, &mut row);
            let (create_revision, mod_revision, value) = (200, 1 << 40, value.into());
            let message = KeyValue { create_revision, mod_revision, version: 1, value, lease, ..key.clone() };
            assert_eq!(row, message.encode_to_vec());
        }
        encode_row(&Version { main: 9, sub: 0, key: b"k", held: None }, &mut row);
        assert_eq!(row, key.encode_to_vec());
    }
}
