//! The unpublished changes of a writer.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use types::{KeyRange, RangeEnd};

use crate::events::Change;
use crate::row::{ChangeKind, ChangePosition};

/// The newest change of a key.
struct NewestChange {
    change: usize,
    /// Whether the key is in the published index.
    published: bool,
}

/// The changes in the order in which they were made, and an index by key.
#[derive(Default)]
pub(crate) struct Overlay {
    changes: Vec<Change>,
    keys: BTreeMap<Bytes, NewestChange>,
    /// So many of the first changes have their values only in rows.
    without_values: usize,
}

impl Overlay {
    /// Returns all changes, oldest first.
    pub(crate) fn into_changes(self) -> Vec<Change> {
        self.changes
    }

    /// All changes, oldest first.
    pub(crate) fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// Adds a change that is newer than all others.
    pub(crate) fn push(&mut self, mut change: Change) {
        let at = self.changes.len();
        // A key that was not changed before is published if it exists.
        let published = change.kind != ChangeKind::Created;
        let newest = self.keys.entry(change.key.clone()).or_insert(NewestChange { change: at, published });
        change.previous = (newest.change != at).then_some(newest.change);
        newest.change = at;
        self.changes.push(change);
    }

    /// Drops the values of all changes so far, whose rows have been written.
    pub(crate) fn drop_values(&mut self) {
        for change in &mut self.changes[self.without_values..] {
            change.value = Bytes::new();
        }
        self.without_values = self.changes.len();
    }

    /// The value of one of the changes, unless it was dropped.
    pub(crate) fn value_of<'c>(&self, change: &'c Change) -> Option<&'c Bytes> {
        let first_kept = self.changes.get(self.without_values)?;
        (change.meta.modified >= first_kept.meta.modified).then_some(&change.value)
    }

    /// The newest change of a key at or before `until`. `None` means that the published state applies.
    pub(crate) fn get(&self, key: &[u8], until: ChangePosition) -> Option<&Change> {
        self.change_as_of(self.keys.get(key)?, until)
    }

    /// The change of a key at exactly this position.
    pub(crate) fn get_at_position(&self, key: &[u8], position: ChangePosition) -> Option<&Change> {
        self.get(key, position).filter(|change| change.meta.modified == position)
    }

    /// The keys of a range with a change at or before `until`: the newest such change, and whether the key is in the
    /// published index.
    pub(crate) fn range(
        &self,
        range: &KeyRange,
        until: ChangePosition,
    ) -> impl DoubleEndedIterator<Item = (&Change, bool)> {
        let lower = Bound::Included(range.start.as_ref());
        let upper = match &range.end {
            // `BTreeMap::range` panics if the bounds are reversed, so an empty range must not be passed to it.
            RangeEnd::Before(end) if *end <= range.start => Bound::Included(range.start.as_ref()),
            RangeEnd::Before(end) => Bound::Excluded(end.as_ref()),
            RangeEnd::Single => Bound::Included(range.start.as_ref()),
            RangeEnd::Unbounded => Bound::Unbounded,
        };
        let keys = self.keys.range::<[u8], _>((lower, upper));
        let is_empty = range.is_empty();
        keys.filter(move |_| !is_empty)
            .filter_map(move |(_, newest)| Some((self.change_as_of(newest, until)?, newest.published)))
    }

    /// The newest change of every key, in key order.
    pub(crate) fn newest_changes(&self) -> impl Iterator<Item = &Change> {
        self.keys.values().filter_map(|newest| self.changes.get(newest.change))
    }

    fn change_as_of(&self, newest: &NewestChange, until: ChangePosition) -> Option<&Change> {
        let mut change = self.changes.get(newest.change)?;
        while change.meta.modified > until {
            change = self.changes.get(change.previous?)?;
        }
        Some(change)
    }
}
