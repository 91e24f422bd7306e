//! Reads that fail instead of waiting for the disk, for threads that must not block.

use std::cell::Cell;

use rocksdb::{ErrorKind, ReadOptions, ReadTier};

use crate::StoreError;

#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskReads {
    Allowed,
    Forbidden,
    /// They are forbidden, and a read has failed for that reason.
    Needed,
}

thread_local! {
    static DISK_READS: Cell<DiskReads> = const { Cell::new(DiskReads::Allowed) };
}

/// Restores the setting of the thread, also after a panic.
struct RestoreOnDrop(DiskReads);

impl Drop for RestoreOnDrop {
    fn drop(&mut self) {
        DISK_READS.set(self.0);
    }
}

/// Runs `read`, in which all stores answer only from their memtables and caches. `None` if one of them needed a file.
pub fn without_disk_reads<T>(read: impl FnOnce() -> T) -> Option<T> {
    let _restore = RestoreOnDrop(DISK_READS.replace(DiskReads::Forbidden));
    let result = read();
    (DISK_READS.get() == DiskReads::Forbidden).then_some(result)
}

pub(crate) fn are_disk_reads_allowed() -> bool {
    DISK_READS.get() == DiskReads::Allowed
}

pub(crate) fn read_options() -> ReadOptions {
    let mut read = ReadOptions::default();
    if !are_disk_reads_allowed() {
        read.set_read_tier(ReadTier::BlockCache);
    }
    read
}

pub(crate) fn read_error(error: rocksdb::Error) -> StoreError {
    if error.kind() == ErrorKind::Incomplete && DISK_READS.get() == DiskReads::Forbidden {
        DISK_READS.set(DiskReads::Needed);
    }
    StoreError::Read(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Direction, Family, Options, Span, Store};

    const ROWS: u32 = 30_000;

    /// Returns whether it has found the row.
    type ReadFn = fn(&Store, &[u8]) -> Result<bool, StoreError>;

    const READS: [ReadFn; 3] = [
        |store, key| Ok(store.get(Family::Keys, key)?.is_some_and(|value| *value == key.repeat(50))),
        |store, key| {
            let snapshot = store.snapshot();
            let values = snapshot.get_many(Family::Keys, &[key.to_vec()])?;
            Ok(values[0].as_deref() == Some(&key.repeat(50)))
        },
        |store, key| {
            let span = Span { lower: Some(key.to_vec()), upper: None };
            let cursor = store.scan(Family::Keys, &span, Direction::Forward);
            cursor.finish().map(|()| cursor.key() == Some(key))
        },
    ];

    #[test]
    fn row_in_a_file_is_found_only_once_it_is_cached_and_is_never_reported_absent() {
        let options = Options::in_memory();
        let store = Store::open_in_memory(&options).expect("opens");
        let mut batch = store.batch();
        for key in (0..ROWS).map(u32::to_be_bytes) {
            batch.put(Family::Keys, &key, &key.repeat(50));
        }
        store.write(batch).expect("written");
        store.flush().expect("flushed");
        store.compact(Family::Keys, &Span::default());
        drop(store);
        for read in READS {
            let store = Store::open_in_memory(&options).expect("opens");
            // At first, the parts of the index and of the filter are not cached either.
            for key in (0..ROWS).step_by(1000).map(u32::to_be_bytes) {
                let cached = || without_disk_reads(|| read(&store, &key).ok());
                assert_eq!(cached(), None);
                assert!(read(&store, &key).expect("readable"));
                assert_eq!(cached(), Some(Some(true)));
            }
        }
    }
}
