//! A store that stays at one state of another, for readers that need a [`Store`].

use std::sync::Arc;

use rocksdb::{ReadOptions, Snapshot};
use self_cell::self_cell;

use crate::Store;

self_cell!(
    /// A snapshot, with the store that it keeps open.
    pub(crate) struct OwnedSnapshot {
        owner: Arc<Store>,
        #[covariant]
        dependent: Snapshot,
    }
);

impl Store {
    /// A read-only store whose rows stay as they are now, including those in memory. Unlike [`Self::checkpoint`], this
    /// writes nothing to the disk. But while it lives, compactions keep the rows that it can see.
    #[must_use]
    pub fn read_only_view(self: &Arc<Self>) -> Self {
        let snapshot = OwnedSnapshot::new(Arc::clone(self), |store| store.database().snapshot());
        let frozen = Self::from_db(Arc::clone(&self.db), self.options.clone(), self.budget.clone());
        Self { frozen: Some(snapshot), ..frozen }
    }

    /// The options of a read of the current rows, or of the frozen ones.
    pub(crate) fn read_options(&self) -> ReadOptions {
        let mut read = crate::read::cached::read_options();
        if let Some(frozen) = &self.frozen {
            read.set_snapshot(frozen.borrow_dependent());
            // It is read once from end to end, which must not displace what clients read.
            read.fill_cache(false);
        }
        read
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::{Direction, Family, Options, Span};

    #[test]
    fn read_only_view_sees_no_later_change() {
        let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("opens"));
        let set = |value: &[u8]| {
            let mut batch = store.batch();
            batch.put(Family::Keys, b"k", value);
            store.write(batch).expect("written");
        };
        set(b"old");
        let frozen = store.read_only_view();
        set(b"new");
        store.flush().expect("flushed");
        store.compact(Family::Keys, &Span::default());
        drop(store);
        let old = Some(&b"old"[..]);
        assert_eq!(frozen.get(Family::Keys, b"k").expect("readable").as_deref(), old);
        assert_eq!(frozen.snapshot().get(Family::Keys, b"k").expect("readable").as_deref(), old);
        let cursor = frozen.scan(Family::Keys, &Span::default(), Direction::Forward);
        assert_eq!(cursor.row().map(|(_, value)| value), old);
    }
}
