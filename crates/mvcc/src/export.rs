//! Reads every version of a store that is not being written.
//!
//! Rows are stored by key, but an export needs them by revision. So it takes a window of consecutive changes, reads their rows
//! in the order of their keys, and then passes them on. Keys that were written together are thus read by one cursor.

use std::cmp::Reverse;
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};

use backend::{Family, ReadSnapshot, Span, Store};

use crate::history::versions;
use crate::row::{self, ChangeKind, ChangePosition, EventRecord, KeyMeta, VersionRecord};
use crate::{Damage, OpenError, Version, VersionData};

/// The memory that a window should have, unless that is more than half of the store's. One that needs twice as much is read
/// again with fewer changes.
const WINDOW_BYTES: usize = if cfg!(test) { 4 << 10 } else { 8 << 20 };
/// The number of changes in the first window.
const FIRST_WINDOW_CHANGES: usize = 64;
/// An estimate reads this many windows, because the order of the keys can differ between the parts of a history,
const SAMPLE_WINDOWS: u64 = 16;
/// with at most this many changes each,
const SAMPLE_CHANGES_MAX: u64 = 128;
/// and at most one in this many.
const SAMPLE_DIVISOR: u64 = 16;
/// So many of the slowest windows count like the next one. They have loaded the indexes, or have waited for the CPU.
const SAMPLE_OUTLIERS: usize = 3;

fn window_bytes(store: &Store) -> usize {
    WINDOW_BYTES.min(store.memory_bytes() / 2).max(1)
}

/// The last revision that belongs to the data. A member whose writes have failed keeps the rows that it had spilled.
fn last_committed(snapshot: &ReadSnapshot<'_>) -> Result<u64, OpenError> {
    let (revision, is_open) = crate::uncommitted::read_revision(snapshot)?;
    Ok(if is_open { revision.0 } else { u64::MAX })
}

/// Visits every version in the order of the changes, until `visit` breaks.
pub fn for_each_version<B>(
    store: &Store,
    visit: &mut dyn FnMut(&Version<'_>) -> ControlFlow<B>,
) -> Result<ControlFlow<B>, OpenError> {
    let snapshot = store.snapshot();
    let last = last_committed(&snapshot)?;
    let mut cursor = snapshot.scan_bulk(Family::Revisions, &Span::default());
    let (mut window, mut changes_max) = (Window::default(), FIRST_WINDOW_CHANGES);
    let window_bytes = window_bytes(store);
    loop {
        window.clear();
        while window.changes.len() < changes_max
            && window.bytes() < window_bytes
            && let Some((row_key, record)) = cursor.row()
        {
            let (position, event) = EventRecord::decode(row_key, record)?;
            if position.main > last {
                break;
            }
            window.push(position, &event);
            cursor.step();
        }
        cursor.finish()?;
        let Some(first) = window.changes.first().map(|change| change.position) else {
            return Ok(ControlFlow::Continue(()));
        };
        let count = window.changes.len();
        if !window.read_values(&snapshot, 2 * window_bytes)? {
            changes_max = count.div_ceil(4);
            cursor.seek(&first.to_row_key());
            continue;
        }
        if let ControlFlow::Break(found) = window.versions().try_for_each(|version| visit(&version)) {
            return Ok(ControlFlow::Break(found));
        }
        changes_max = (count * window_bytes / window.bytes()).clamp(1, 2 * count);
    }
}

/// Estimates from a sample how long [`for_each_version`] takes to read the rows of a store with this many `versions`.
/// That depends on the order in which the keys were written, on the page cache, and on the disk.
pub fn estimate_lookup_time(store: &Store, versions: u64) -> Result<Duration, OpenError> {
    let snapshot = store.snapshot();
    let mut cursor = snapshot.scan_bulk(Family::Revisions, &Span::default());
    let (mut window, mut times) = (Window::default(), Vec::new());
    let part = versions / SAMPLE_WINDOWS;
    for _ in 0..SAMPLE_WINDOWS {
        window.clear();
        for at in 0..part {
            let Some((row_key, record)) = cursor.row() else { break };
            if at < SAMPLE_CHANGES_MAX.min(part / SAMPLE_DIVISOR) && window.bytes() < window_bytes(store) {
                let (position, event) = EventRecord::decode(row_key, record)?;
                window.push(position, &event);
            }
            cursor.step();
        }
        cursor.finish()?;
        let began = Instant::now();
        window.read_values(&snapshot, window_bytes(store))?;
        // The values that did not fit were not read, and still have version 0.
        let read =
            window.versions().filter(|version| version.held.is_none_or(|held| held.version > 0)).count();
        if read > 0 {
            times.push(began.elapsed().mul_f64(part as f64 / read as f64));
        }
    }
    Ok(sum_without_outliers(times))
}

fn sum_without_outliers(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    let time_max = times.iter().nth_back(SAMPLE_OUTLIERS).copied().unwrap_or_default();
    times.into_iter().map(|time| time.min(time_max)).sum()
}

/// Visits every version in the order of its row, by key and newest first, until `visit` breaks. This is one scan, which is
/// much faster than [`for_each_version`].
pub fn for_each_version_by_key<B>(
    store: &Store,
    visit: &mut dyn FnMut(&Version<'_>) -> ControlFlow<B>,
) -> Result<ControlFlow<B>, OpenError> {
    let snapshot = store.snapshot();
    let last = last_committed(&snapshot)?;
    let (mut cursor, mut key) = (snapshot.scan_bulk(Family::Keys, &Span::default()), Vec::new());
    while let Some((row_key, record)) = cursor.row() {
        let VersionRecord { kind, create, version, lease, value } = VersionRecord::decode(row_key, record)?;
        let ChangePosition { main, sub } = row::decode_position(row_key)?;
        row::unescape_user_key(row::user_key_prefix(row_key)?, &mut key)?;
        let held = (kind != ChangeKind::Deleted).then_some(VersionData { create, version, lease, value });
        if main <= last
            && let ControlFlow::Break(found) = visit(&Version { main, sub, key: &key, held })
        {
            return Ok(ControlFlow::Break(found));
        }
        cursor.step();
    }
    cursor.finish()?;
    Ok(ControlFlow::Continue(()))
}

/// Consecutive changes with their keys and values.
#[derive(Default)]
struct Window {
    changes: Vec<Change>,
    keys: Vec<u8>,
    values: Vec<u8>,
}

struct Change {
    position: ChangePosition,
    key: Range<usize>,
    /// The metadata and the value, once they are read. `None` for a deletion.
    content: Option<(KeyMeta, Range<usize>)>,
}

impl Window {
    fn clear(&mut self) {
        self.changes.clear();
        self.keys.clear();
        self.values.clear();
    }

    fn bytes(&self) -> usize {
        size_of_val(self.changes.as_slice()) + self.keys.len() + self.values.len()
    }

    fn push(&mut self, position: ChangePosition, event: &EventRecord<'_>) {
        let content = (event.kind != ChangeKind::Deleted).then(Default::default);
        self.changes.push(Change { position, key: append(&mut self.keys, event.key), content });
    }

    /// Returns false if the values of several changes need more than `bytes_max`.
    fn read_values(&mut self, snapshot: &ReadSnapshot<'_>, bytes_max: usize) -> Result<bool, OpenError> {
        let Self { changes, keys, values } = self;
        let bytes_max = if changes.len() > 1 { bytes_max } else { usize::MAX };
        let mut wanted: Vec<_> = (changes.iter_mut())
            .filter_map(|change| Some((&keys[change.key.clone()], change.position, change.content.as_mut()?)))
            .collect();
        wanted.sort_by_key(|(key, position, _)| (*key, Reverse(*position)));
        versions::read_version_rows::<_, OpenError>(
            snapshot,
            &mut wanted,
            |item| (item.0, item.1),
            &mut |item, record| {
                let (key, position, content) = item;
                let record = record.ok_or_else(|| Damage::missing_row(Family::Keys, key))?;
                **content = (record.meta(*position), append(values, record.value));
                Ok(if values.len() > bytes_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            },
        )?;
        Ok(values.len() <= bytes_max)
    }

    fn versions(&self) -> impl Iterator<Item = Version<'_>> {
        self.changes.iter().map(|Change { position, key, content }| Version {
            main: position.main,
            sub: position.sub,
            key: &self.keys[key.clone()],
            held: content.as_ref().map(|(meta, value)| VersionData {
                create: meta.create,
                version: meta.version,
                lease: meta.lease,
                value: &self.values[value.clone()],
            }),
        })
    }
}

fn append(buffer: &mut Vec<u8>, bytes: &[u8]) -> Range<usize> {
    let start = buffer.len();
    buffer.extend_from_slice(bytes);
    start..buffer.len()
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use types::Revision;

    use super::*;
    use crate::Importer;

    /// The revision, the key and the value of a version.
    type Owned = (u64, Vec<u8>, Option<Vec<u8>>);
    type ForEachFn =
        fn(&Store, &mut dyn FnMut(&Version<'_>) -> ControlFlow<()>) -> Result<ControlFlow<()>, OpenError>;

    fn to_owned(version: &Version<'_>) -> Owned {
        (version.main, version.key.to_vec(), version.held.map(|held| held.value.to_vec()))
    }

    #[test]
    fn both_orders_visit_every_version_whatever_its_size() {
        let mut rng = StdRng::seed_from_u64(1);
        let store = Store::open_in_memory(&backend::Options::in_memory()).expect("opens");
        let (mut importer, mut written) = (Importer::new(&store), Vec::new());
        for main in 2..1500 {
            // Runs of small values let the window grow, and large ones then overflow it.
            let bytes_max = if main % 300 < 280 { 20 } else { 3 * WINDOW_BYTES };
            let value = vec![main as u8; rng.random_range(0..bytes_max)];
            let held = Some(VersionData { create: 2, version: 2, lease: 0, value: &value });
            let key = [0, rng.random_range(0..200)];
            let version = Version { main, sub: 0, key: &key, held: held.filter(|_| rng.random_ratio(9, 10)) };
            importer.add(&version).expect("added");
            written.push(to_owned(&version));
        }
        importer.finish_with_changes(Revision(1499), None, &mut drop).expect("imported");
        let visited = |each: ForEachFn| {
            let mut found = Vec::new();
            let done = each(&store, &mut |version| {
                found.push(to_owned(version));
                ControlFlow::Continue(())
            });
            assert!(done.expect("readable").is_continue());
            found
        };
        assert!(visited(for_each_version) == written);
        written.sort_by_key(|(main, key, _)| (key.clone(), Reverse(*main)));
        assert!(visited(for_each_version_by_key) == written);
    }

    #[test]
    fn few_slow_windows_do_not_raise_the_estimate() {
        let times = [900, 1, 2, 500, 2, 700].map(Duration::from_secs);
        assert_eq!(sum_without_outliers(times.to_vec()).as_secs(), 11);
        assert_eq!(sum_without_outliers(Vec::new()), Duration::ZERO);
    }
}
