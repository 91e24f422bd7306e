//! The hash of every stored row, for etcd's call `Hash`.
//!
//! It is one CRC over the versions, the changes and the positions. A CRC can be joined from those of its parts, so a call reads only
//! the parts that have been written since the call before. The hashes that check the data of members always read all rows.
//!
//! INVARIANT: only a sweep removes rows, and it changes its progress in the same batch. All other writes append changes, and add
//! versions only to the keys of those changes.

use backend::{Family, ReadSnapshot, Span};

use super::{RowHasher, nonzero_hash};
use crate::row::{self, EventRecord};
use crate::{Mvcc, ReadError};

/// A part ends after this many bytes of versions. Joining it costs about as much as reading 30 KiB.
const PART_BYTES: usize = if cfg!(test) { 200 } else { 1 << 20 };
/// It goes on while its successor would begin with a longer row key, because that stays in memory.
const FIRST_ROW_BYTES_MAX: usize = 1 << 10;

/// What the last call has read.
#[derive(Default)]
pub(crate) struct RowHashes {
    /// The stored progress of the sweep.
    swept: Option<Vec<u8>>,
    /// The first row of each part of the versions, and the sum of that part unless it has changed. The first begins with no bound.
    versions: Vec<(Vec<u8>, Option<Sum>)>,
    changes: Sum,
    /// The bound after the last change in that sum.
    next_change: Option<Vec<u8>>,
}

/// The CRC of some rows, and their length.
#[derive(Clone, Copy, Default)]
struct Sum {
    crc: u32,
    bytes: usize,
}

impl Mvcc {
    /// Hashes every stored row of the keyspace, including the progress of the sweep.
    pub fn hash(&self) -> Result<u32, ReadError> {
        let mut slot = self.row_hashes.lock();
        // Taken under the lock, so that it is newer than what is known. A spill writes its changes out of order.
        let (snapshot, mut known) =
            (self.without_uncommitted_rows(|| self.view().snapshot), std::mem::take(&mut *slot));
        let swept = snapshot.get(Family::Meta, row::META_SWEPT)?.map(|record| record.to_vec());
        if known.swept != swept || known.versions.is_empty() {
            known = RowHashes { swept, versions: vec![(Vec::new(), None)], ..RowHashes::default() };
        }
        known.read_new_changes(&snapshot)?;
        known.read_changed_versions(&snapshot)?;
        let sums = known.versions.iter().filter_map(|(_, sum)| *sum).chain([known.changes]);
        let joined = sums
            .reduce(|all, next| Sum { crc: crc32c::crc32c_combine(all.crc, next.crc, next.bytes), ..all });
        let mut hasher = RowHasher::new(joined.unwrap_or_default().crc);
        let positions = Span { lower: Some(b"mvcc/".to_vec()), upper: Some(b"mvcc0".to_vec()) };
        let mut cursor = snapshot.scan_uncached(Family::Meta, &positions);
        while let Some((row_key, record)) = cursor.row() {
            hasher.add(row_key, record);
            cursor.step();
        }
        cursor.finish()?;
        *slot = known;
        Ok(nonzero_hash(hasher.finish()))
    }
}

impl RowHashes {
    /// Extends the sum of the changes, and drops those of the parts that have got new versions.
    fn read_new_changes(&mut self, snapshot: &ReadSnapshot<'_>) -> Result<(), ReadError> {
        let mut cursor =
            snapshot.scan_uncached(Family::Revisions, &Span { lower: self.next_change.clone(), upper: None });
        let mut known_parts = self.versions.iter().filter(|(_, sum)| sum.is_some()).count();
        let (mut hasher, mut version_key) = (RowHasher::new(self.changes.crc), Vec::new());
        while let Some((row_key, record)) = cursor.row() {
            if known_parts > 0 {
                let (position, event) = EventRecord::decode(row_key, record)?;
                row::row_key(event.key, position, &mut version_key);
                let part = self.versions.partition_point(|(first, _)| *first <= version_key) - 1;
                known_parts -= usize::from(self.versions[part].1.take().is_some());
            }
            hasher.add(row_key, record);
            self.changes.bytes += row_key.len() + record.len();
            let next = self.next_change.get_or_insert_default();
            row_key.clone_into(next);
            next.push(0);
            cursor.step();
        }
        self.changes.crc = hasher.finish();
        Ok(cursor.finish()?)
    }

    /// Reads the parts without a sum, and splits those that have grown.
    fn read_changed_versions(&mut self, snapshot: &ReadSnapshot<'_>) -> Result<(), ReadError> {
        let mut parts = std::mem::take(&mut self.versions).into_iter().peekable();
        while let Some((mut first, sum)) = parts.next() {
            if sum.is_some() {
                self.versions.push((first, sum));
                continue;
            }
            while parts.next_if(|(_, sum)| sum.is_none()).is_some() {}
            let span = Span { lower: Some(first.clone()), upper: parts.peek().map(|(next, _)| next.clone()) };
            let (mut cursor, mut hasher, mut bytes) =
                (snapshot.scan_uncached(Family::Keys, &span), RowHasher::new(0), 0);
            while let Some((row_key, record)) = cursor.row() {
                if bytes >= PART_BYTES && row_key.len() <= FIRST_ROW_BYTES_MAX {
                    let first = std::mem::replace(&mut first, row_key.to_vec());
                    self.versions.push((first, Some(Sum { crc: hasher.finish(), bytes })));
                    (hasher, bytes) = (RowHasher::new(0), 0);
                }
                hasher.add(row_key, record);
                bytes += row_key.len() + record.len();
                cursor.step();
            }
            cursor.finish()?;
            self.versions.push((first, Some(Sum { crc: hasher.finish(), bytes })));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::{Direction, Options, Store};
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use types::LeaseId;

    use super::*;
    use crate::KeyEdit;

    fn checksum_of_all_rows(store: &Store) -> u32 {
        let mut rows = Vec::new();
        for family in [Family::Keys, Family::Revisions, Family::Meta] {
            let mut cursor = store.scan(family, &Span::default(), Direction::Forward);
            while let Some((row_key, record)) = cursor.row() {
                if family != Family::Meta || row_key.starts_with(b"mvcc/") {
                    rows.extend([row_key, record].concat());
                }
                cursor.step();
            }
        }
        nonzero_hash(crc32c::crc32c(&rows))
    }

    #[test]
    fn hash_equals_checksum_of_all_rows_after_any_writes_and_sweeps() {
        let rng = &mut StdRng::seed_from_u64(1);
        let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("opens"));
        let mvcc = Mvcc::open(Arc::clone(&store)).expect("opens");
        for step in 0..300 {
            assert_eq!(mvcc.hash().expect("readable"), checksum_of_all_rows(&store), "step {step}");
            let mut writer = mvcc.begin_write();
            for _ in 0..rng.random_range(0..4) {
                let key =
                    vec![rng.random_range(0..30); [1, 2, 2 * FIRST_ROW_BYTES_MAX][rng.random_range(0..3)]];
                let content =
                    rng.random_ratio(3, 4).then(|| (vec![7; rng.random_range(0..90)].into(), LeaseId::NONE));
                writer.apply_edits(vec![KeyEdit { content, ..KeyEdit::delete(key.into()) }]);
            }
            if step % 50 == 49 {
                writer.compact(writer.revision().to_wire()).expect("compacted");
            }
            let mut batch = store.batch();
            writer.stage(&mut batch);
            store.write(batch).expect("written");
            writer.publish();
            if rng.random_ratio(1, 5) {
                mvcc.physical_compaction_step(20, usize::MAX).expect("swept");
            }
        }
    }
}
