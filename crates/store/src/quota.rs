//! The size of the v3 keyspace that counts towards the quota.
//!
//! Files and memtables also grow by maintenance: removed history leaves tombstones, and rows exist twice while they are
//! flushed.
//!
//! INVARIANT: the counted size is at most that of files and memtables, and rises only when rows are set.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use crate::{Family, Store};

/// The families of the v3 keyspace.
pub(crate) const COUNTED: [Family; 2] = [Family::Keys, Family::Revisions];

/// A row takes at most this many times the bytes of its key and value, which for a v3 row are 30 at least.
const GROWTH_MAX: u64 = 2;

/// The last counted size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counted {
    bytes: u64,
    /// [`Store::put_bytes`] at that time.
    put_bytes: u64,
}

impl Store {
    /// Bytes of keys and values that were set in the v3 keyspace since the store was opened.
    pub fn put_bytes(&self) -> u64 {
        self.put.load(Ordering::Acquire)
    }

    /// The size of the v3 keyspace in bytes, without what maintenance adds for a while. Cheap.
    pub fn counted_bytes(&self) -> u64 {
        let mut last = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        // Read first, so that everything it includes is in the measured size.
        let put_bytes = self.put_bytes();
        let measured = COUNTED.into_iter().map(|family| self.family_bytes(family)).sum::<u64>();
        let bytes = last
            .map_or(measured, |last| measured.min(last.bytes + GROWTH_MAX * (put_bytes - last.put_bytes)));
        *last = Some(Counted { bytes, put_bytes });
        bytes
    }

    /// The part of [`Self::counted_bytes`] that live rows use. Reads the list of all files.
    pub fn counted_bytes_in_use(&self) -> u64 {
        self.usage_of(&COUNTED).in_use.min(self.counted_bytes())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{Options, Span};

    #[test]
    fn maintenance_and_v2_never_raise_the_counted_size() {
        let store = Store::open(Path::new("/quota"), &Options::in_memory()).expect("opens");
        let change = |act: fn(&mut crate::Batch<'_>, &[u8])| {
            let mut batch = store.batch();
            (0..10_000_u32).for_each(|row| act(&mut batch, &row.to_be_bytes()));
            store.write(batch).expect("written");
        };
        assert!(store.counted_bytes() < 10_000);
        change(|batch, key| batch.put(Family::Keys, key, &[7; 60]));
        assert!(store.counted_bytes() >= 640_000);
        store.flush().expect("flushed");
        let (counted, size) = (store.counted_bytes(), store.size_bytes());
        change(|batch, key| batch.delete(Family::Keys, key));
        assert!(store.size_bytes() > size, "tombstones take space");
        change(|batch, key| batch.put(Family::V2, key, &[7; 60]));
        assert_eq!(store.counted_bytes(), counted);
        store.flush().expect("flushed");
        store.compact(Family::Keys, &Span::default());
        assert!(store.counted_bytes() < counted / 10);
    }
}
