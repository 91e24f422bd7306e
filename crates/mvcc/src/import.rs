//! Imports a history from a file that has it in the order of the changes, while the store needs it in the order of keys.
//!
//! Only keys and the offsets of values are collected and sorted. Each value is then read from its offset, unless the history
//! is so small that it could stay in memory, and written once, into its final file. A history whose keys exceed the memory limit is imported in several runs, which RocksDB merges.
//!
//! INVARIANT: the rows are the same as those that [`crate::Importer`] writes.

pub(crate) mod unordered;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use backend::{Direction, Family, Span, Store, StoreError};
use types::{LeaseId, Revision};

use crate::row::{self, ChangeKind, ChangePosition, ChangeTag, EventRecord, VersionRecord};
use crate::{OpenError, Version, history};

/// The memory for the versions of one run, in bytes: enough for 700,000 of Kubernetes. Beside a store with little
/// memory, it is twice as much as that.
const RUN_BYTES_MAX: usize = 128 << 20;
/// A value up to this size is kept in memory, which costs less than reading it again.
const INLINE_BYTES_MAX: usize = 128;
/// A value up to this size is also kept, as long as the whole history fits into that memory. That saves a system call.
const CACHED_BYTES_MAX: usize = 4 << 10;
/// The memory of a version while its run is written, besides its key and value.
const VERSION_BYTES: usize =
    size_of::<PendingVersion>() + size_of::<SortedVersion<'_>>() + size_of::<ChangePosition>();

/// Fills a buffer with the bytes at an offset in the imported file.
type ReadAt<'a, E> = &'a dyn Fn(u64, &mut [u8]) -> Result<(), E>;

/// The key of a version, and its place in [`BulkImporter::pending`], so that the newest one sorts first.
type SortedVersion<'a> = (&'a [u8], Reverse<usize>);

/// A version that is not written yet.
struct PendingVersion {
    position: ChangePosition,
    kind: ChangeKind,
    create: u64,
    version: u64,
    lease: i64,
    /// The start of the key in [`BulkImporter::bytes`].
    key_start: usize,
    key_bytes: usize,
    value_bytes: usize,
    value: ValueSource,
}

#[derive(Clone, Copy)]
enum ValueSource {
    /// It follows the key.
    Inline,
    /// It has this offset in the file, and maybe a start in [`BulkImporter::cached_values`].
    File(u64, Option<u32>),
}

/// Imports a history into an empty store. It is durable only after the store has been flushed.
pub struct BulkImporter<'a, E> {
    store: &'a Store,
    read_at: ReadAt<'a, E>,
    writes_changes: bool,
    run_bytes_max: usize,
    /// The number of runs that were written.
    runs: usize,
    pending: Vec<PendingVersion>,
    /// The keys and the small values of `pending`.
    bytes: Vec<u8>,
    /// Copies of values in the file. `None` once the history has turned out to be too large.
    cached_values: Option<Vec<u8>>,
    /// The leases of the live keys in the first run.
    leases: BTreeSet<LeaseId>,
}

impl<'a, E: From<OpenError> + From<StoreError>> BulkImporter<'a, E> {
    /// Starts an import. `read_at` fills a buffer with the bytes at an offset in the file.
    pub fn new(store: &'a Store, read_at: ReadAt<'a, E>) -> Self {
        Self {
            store,
            read_at,
            writes_changes: true,
            run_bytes_max: RUN_BYTES_MAX.min(store.memory_bytes().saturating_mul(2)),
            runs: 0,
            pending: Vec::new(),
            bytes: Vec::new(),
            cached_values: Some(Vec::new()),
            leases: BTreeSet::new(),
        }
    }

    /// Imports only the rows of the versions, and leaves all others to the caller. `fill` adds the versions.
    pub fn import_versions_only(mut self, fill: impl FnOnce(&mut Self) -> Result<(), E>) -> Result<(), E> {
        self.writes_changes = false;
        fill(&mut self)?;
        self.write_sorted_run()
    }

    /// Adds a version, which must be later than the previous one. `value_offset` is the offset of its value in the file,
    /// if it can be read from there.
    pub fn add(&mut self, version: &Version<'_>, value_offset: Option<u64>) -> Result<(), E> {
        let run_bytes = self.bytes.len() + self.pending.len() * VERSION_BYTES;
        self.cached_values.take_if(|cached| run_bytes + cached.len() >= self.run_bytes_max);
        if run_bytes >= self.run_bytes_max {
            self.write_sorted_run()?;
        }
        let VersionRecord { kind, create, version: number, lease, value } = version.to_record();
        let source =
            value_offset.filter(|_| value.len() > INLINE_BYTES_MAX).map_or(ValueSource::Inline, |offset| {
                let cached = self.cached_values.as_mut().filter(|_| value.len() <= CACHED_BYTES_MAX);
                let start = cached.map(|cached| {
                    // Only the pages that are used take memory, and nothing is copied as it grows.
                    cached.reserve((self.run_bytes_max + CACHED_BYTES_MAX).saturating_sub(cached.len()));
                    cached.extend_from_slice(value);
                    (cached.len() - value.len()) as u32
                });
                ValueSource::File(offset, start)
            });
        self.pending.push(PendingVersion {
            position: ChangePosition::new(version.main, version.sub),
            kind,
            create,
            version: number,
            lease,
            key_start: self.bytes.len(),
            key_bytes: version.key.len(),
            value_bytes: value.len(),
            value: source,
        });
        self.bytes.extend_from_slice(version.key);
        if let ValueSource::Inline = source {
            self.bytes.extend_from_slice(value);
        }
        Ok(())
    }

    /// Writes the remaining rows and the revisions of the keyspace. Returns the leases to which live keys are attached.
    pub fn finish(mut self, revision: Revision, compacted: Option<Revision>) -> Result<BTreeSet<LeaseId>, E> {
        self.write_sorted_run()?;
        let mut batch = self.store.batch();
        crate::version::stage_revisions(revision, compacted, &mut batch);
        self.store.write(batch)?;
        Ok(if self.runs > 1 { attached_leases(self.store)? } else { self.leases })
    }

    fn key(&self, pending: &PendingVersion) -> &[u8] {
        self.bytes.get(pending.key_start..pending.key_start + pending.key_bytes).unwrap_or_default()
    }

    fn write_sorted_run(&mut self) -> Result<(), E> {
        let mut sorted: Vec<SortedVersion<'_>> =
            self.pending.iter().enumerate().map(|(at, pending)| (self.key(pending), Reverse(at))).collect();
        sorted.sort_unstable();
        if self.writes_changes {
            self.write_changes(&sorted)?;
        }
        self.write_versions(&sorted)?;
        if self.runs == 0 {
            let newest = sorted.chunk_by(|one, other| one.0 == other.0).filter_map(<[_]>::first);
            let leases = newest.map(|(_, Reverse(at))| LeaseId(self.pending[*at].lease));
            self.leases = leases.filter(|lease| lease.0 != 0).collect();
        }
        self.runs += 1;
        self.pending.clear();
        self.bytes.clear();
        Ok(())
    }

    fn write_versions(&self, sorted: &[SortedVersion<'_>]) -> Result<(), E> {
        let (mut row_key, mut record, mut buffer) = (Vec::new(), Vec::new(), Vec::new());
        self.store.ingest(Family::Keys, |rows| {
            for &(key, Reverse(at)) in sorted {
                let pending = &self.pending[at];
                let PendingVersion { position, kind, create, version, lease, value_bytes, .. } = *pending;
                let value = match (pending.value, &self.cached_values) {
                    (ValueSource::Inline, _) => &self.bytes[pending.key_start + key.len()..][..value_bytes],
                    (ValueSource::File(_, Some(start)), Some(cached)) => {
                        &cached[start as usize..][..value_bytes]
                    }
                    (ValueSource::File(offset, _), _) => {
                        buffer.resize(value_bytes, 0);
                        (self.read_at)(offset, &mut buffer)?;
                        &buffer
                    }
                };
                row::row_key(key, position, &mut row_key);
                VersionRecord { kind, create, version, lease, value }.encode(&row_key, &mut record);
                rows.put(&row_key, &record)?;
            }
            Ok(())
        })
    }

    /// Must be called while the store has only the versions of earlier runs.
    fn write_changes(&self, sorted: &[SortedVersion<'_>]) -> Result<(), E> {
        let (replaced, mut record) = (self.replaced_positions(sorted)?, Vec::new());
        self.store.ingest(Family::Revisions, |rows| {
            for (pending, replaced) in self.pending.iter().zip(replaced) {
                let (row_key, key) = (pending.position.to_row_key(), self.key(pending));
                EventRecord { kind: pending.kind, replaced, note: ChangeTag::default(), key }
                    .encode(&row_key, &mut record);
                rows.put(&row_key, &record)?;
            }
            Ok(())
        })
    }

    /// For each pending version, the position of the version that it replaced.
    fn replaced_positions(&self, sorted: &[SortedVersion<'_>]) -> Result<Vec<ChangePosition>, OpenError> {
        let mut earlier = self.store.scan(Family::Keys, &Span::default(), Direction::Forward);
        let (mut replaced, mut row_key) = (vec![ChangePosition::default(); sorted.len()], Vec::new());
        for (rank, &(key, Reverse(at))) in sorted.iter().enumerate() {
            if let Some((_, Reverse(older))) = sorted.get(rank + 1).filter(|older| older.0 == key) {
                replaced[at] = self.pending[*older].position;
            } else if self.runs > 0 && self.pending[at].kind != ChangeKind::Created {
                row::row_key(key, self.pending[at].position, &mut row_key);
                earlier.seek(&row_key);
                earlier.finish()?;
                let prefix = row::user_key_prefix(&row_key)?;
                if let Some(found) = earlier.key().filter(|found| found.starts_with(prefix)) {
                    replaced[at] = row::decode_position(found)?;
                }
            }
        }
        Ok(replaced)
    }
}

/// Reads the lease of the newest version of every key.
fn attached_leases(store: &Store) -> Result<BTreeSet<LeaseId>, OpenError> {
    let snapshot = store.snapshot();
    let mut cursor = snapshot.scan_bulk(Family::Keys, &Span::default());
    let (mut leases, mut prefix) = (BTreeSet::new(), Vec::new());
    while let Some((row_key, record)) = cursor.row() {
        let lease = VersionRecord::decode(row_key, record)?.lease;
        if lease != 0 {
            leases.insert(LeaseId(lease));
        }
        row::user_key_prefix(row_key)?.clone_into(&mut prefix);
        history::skip_key(&mut cursor, &prefix);
    }
    cursor.finish()?;
    Ok(leases)
}

#[cfg(test)]
mod tests {

    use backend::Options;

    use super::*;
    use crate::{Importer, VersionData};

    fn all_rows(store: &Store) -> Vec<(Family, Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        for family in Family::ALL {
            let mut cursor = store.scan(family, &Span::default(), Direction::Forward);
            while let Some((key, value)) = cursor.row() {
                rows.push((family, key.to_vec(), value.to_vec()));
                cursor.step();
            }
        }
        rows
    }

    #[test]
    fn bulk_import_in_any_number_of_runs_equals_plain_import() {
        let file: Vec<u8> = (0..4000_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        let keys: Vec<Vec<u8>> = (0..60_usize).map(|key| vec![[0, 1, 0xff][key % 3]; 1 + key / 3]).collect();
        let mut state = 1_u64;
        let mut random = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % below
        };
        let versions: Vec<(Version<'_>, Option<u64>)> = (0..600_u32)
            .map(|change| {
                let offset = random(3000);
                let value = &file[offset..offset + random(400)];
                let held = VersionData {
                    create: 2,
                    version: 1 + random(3) as u64,
                    lease: random(200) as i64,
                    value,
                };
                let (key, held) = (&keys[random(keys.len())], (random(5) > 0).then_some(held));
                let version = Version { main: u64::from(2 + change / 3), sub: change % 3, key, held };
                (version, (random(4) > 0).then_some(offset as u64))
            })
            .collect();
        let (revision, compacted) = (Revision(300), Some(Revision(2)));

        let expected = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let (mut importer, mut leases) = (Importer::new(&expected), BTreeSet::new());
        versions.iter().try_for_each(|(version, _)| importer.add(version)).expect("taken");
        importer
            .finish_with_changes(revision, compacted, &mut |lease| leases.extend([lease]))
            .expect("linked");

        let read_at = |offset: u64, into: &mut [u8]| -> Result<(), OpenError> {
            into.copy_from_slice(&file[offset as usize..][..into.len()]);
            Ok(())
        };
        for (run_bytes_max, has_runs) in
            [(RUN_BYTES_MAX, false), (130_000, false), (60_000, true), (3000, true)]
        {
            let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
            let mut import = BulkImporter { run_bytes_max, ..BulkImporter::new(&store, &read_at) };
            versions.iter().try_for_each(|(version, offset)| import.add(version, *offset)).expect("added");
            assert_eq!(
                (import.runs > 0, import.cached_values.is_some()),
                (has_runs, run_bytes_max == RUN_BYTES_MAX)
            );
            assert_eq!(import.finish(revision, compacted).expect("finished"), leases);
            assert!(all_rows(&store) == all_rows(&expected), "runs of {run_bytes_max} bytes");
        }
    }
}
