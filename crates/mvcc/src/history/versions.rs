//! Reads the rows of many versions whose positions are known.
//!
//! If the keys are neighbours and have short histories, a cursor reaches each row from the previous one in a few steps.
//! If other or removed rows are in between, lookups are cheaper than seeks.

use std::ops::ControlFlow;

use backend::{Cursor, Direction, Family, ReadSnapshot, Span};

use crate::error::RowReadError;
use crate::row::{self, ChangePosition, VersionRecord};

/// The number of rows that a cursor steps over before it seeks. A step costs a tenth of a seek.
pub(super) const STEPS_MAX: usize = 4;
/// The number of consecutive removed rows, not yet dropped by RocksDB, that a cursor steps over before it stops. All
/// removed rows of a key are older than its live ones, so seeking to the next key never skips a live row.
pub(super) const TOMBSTONES_MAX: u64 = 16;
/// The minimum and maximum number of rows that are looked up one by one before a cursor is tried again.
const LOOKUPS: (usize, usize) = (8, 256);
/// The number of rows that are looked up at once, as in RocksDB. Together they may be large.
const BATCH_MAX: usize = 32;
/// So a store needs this much memory for each of them.
const MEMORY_BYTES_PER_LOOKUP: usize = 4 << 20;

/// The key and the position of the version that an item stands for.
type KeyAndPositionFn<T> = fn(&T) -> (&[u8], ChangePosition);
/// Receives an item with its record, or `None` if it has no row.
type RecordVisitor<'a, T, E> =
    dyn FnMut(&mut T, Option<&VersionRecord<'_>>) -> Result<ControlFlow<()>, E> + 'a;

/// Passes each item to `take`, until that breaks. Items must be in the order of their rows: by key, and newest first.
pub(crate) fn read_version_rows<T, E: RowReadError>(
    snapshot: &ReadSnapshot<'_>,
    mut rest: &mut [T],
    locate: KeyAndPositionFn<T>,
    take: &mut RecordVisitor<'_, T, E>,
) -> Result<(), E> {
    let mut lookups = LOOKUPS.0;
    let mut cursor = None;
    if let [first, _, .., last] = &*rest {
        let span = Span {
            lower: Some(row_key(locate(first))),
            upper: Some(row_key((locate(last).0, ChangePosition::default()))),
        };
        cursor =
            Some(snapshot.scan_with_tombstone_limit(Family::Keys, &span, Direction::Forward, TOMBSTONES_MAX));
    }
    while !rest.is_empty() {
        if let Some(cursor) = &mut cursor {
            let Some(stepped) = read_by_cursor(cursor, rest, locate, take)? else { return Ok(()) };
            rest = rest.get_mut(stepped..).unwrap_or_default();
            lookups = if stepped > LOOKUPS.0 { LOOKUPS.0 } else { LOOKUPS.1.min(lookups * 2) };
        }
        let (now, later) = rest.split_at_mut(lookups.min(rest.len()));
        for batch in now.chunks_mut((snapshot.memory_bytes() / MEMORY_BYTES_PER_LOOKUP).clamp(1, BATCH_MAX)) {
            if read_by_lookups(snapshot, batch, locate, take)?.is_break() {
                return Ok(());
            }
        }
        rest = later;
    }
    Ok(())
}

/// Reads the first items with a cursor, as long as it reaches them by steps. Returns how many, or `None` if `take` broke.
fn read_by_cursor<T, E: RowReadError>(
    cursor: &mut Cursor<'_>,
    items: &mut [T],
    locate: KeyAndPositionFn<T>,
    take: &mut RecordVisitor<'_, T, E>,
) -> Result<Option<usize>, E> {
    let mut wanted = Vec::new();
    for (at, item) in items.iter_mut().enumerate() {
        let (key, position) = locate(item);
        row::row_key(key, position, &mut wanted);
        if at == 0 && cursor.key() != Some(&wanted) {
            cursor.seek(&wanted);
        }
        if !try_step_to_row(cursor, &wanted) {
            if !cursor.hit_skip_limit() {
                cursor.finish()?;
            }
            return Ok(Some(at));
        }
        let Some((row_key, record)) = cursor.row() else { return Ok(Some(at)) };
        if take(item, Some(&VersionRecord::decode(row_key, record)?))?.is_break() {
            return Ok(None);
        }
    }
    Ok(Some(items.len()))
}

/// Whether a few steps bring a forward cursor exactly to the row `wanted`.
fn try_step_to_row(cursor: &mut Cursor<'_>, wanted: &[u8]) -> bool {
    for _ in 0..STEPS_MAX {
        match cursor.key() {
            Some(row_key) if row_key < wanted => cursor.step(),
            found => return found == Some(wanted),
        }
    }
    cursor.key() == Some(wanted)
}

/// Reads items by single lookups.
fn read_by_lookups<T, E: RowReadError>(
    snapshot: &ReadSnapshot<'_>,
    items: &mut [T],
    locate: KeyAndPositionFn<T>,
    take: &mut RecordVisitor<'_, T, E>,
) -> Result<ControlFlow<()>, E> {
    let wanted: Vec<Vec<u8>> = items.iter().map(|item| row_key(locate(item))).collect();
    let records = snapshot.get_many(Family::Keys, &wanted)?;
    for ((item, wanted), record) in items.iter_mut().zip(&wanted).zip(records) {
        let record = record.as_ref().map(|record| VersionRecord::decode(wanted, record)).transpose()?;
        if take(item, record.as_ref())?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}

fn row_key((key, position): (&[u8], ChangePosition)) -> Vec<u8> {
    let mut row_key = Vec::with_capacity(key.len() + 16);
    row::row_key(key, position, &mut row_key);
    row_key
}
