//! What has changed in a range since an old revision. With it, the index answers reads at that revision: the keys that
//! existed then are those that were not modified since, and those whose version at that revision was replaced since.

use std::collections::BTreeMap;

use backend::{Direction, Family, ReadSnapshot, Span};
use bytes::Bytes;
use types::{KeyRange, Revision};

use crate::ReadError;
use crate::row::{ChangeKind, ChangePosition, EventRecord};

/// The limit for the keys in [`RangeDelta::replaced`], in bytes, unless that is more than an eighth of the store's memory.
const BYTES_MAX: usize = 16 << 20;
/// The memory of an entry besides its key.
const ENTRY_BYTES: usize = 64;

/// The changes of a range after `at`, up to `until`.
pub(crate) struct RangeDelta {
    range: KeyRange,
    at: Revision,
    until: Revision,
    changes_left: u64,
    bytes: usize,
    /// The versions that were current at `at`, and no longer are.
    pub(crate) replaced: BTreeMap<Bytes, ChangePosition>,
    /// How many more keys were created than deleted.
    pub(crate) growth: i64,
}

impl RangeDelta {
    /// At most `changes_max` changes will be read, in the range or outside of it.
    pub(crate) fn new(range: &KeyRange, at: Revision, changes_max: u64) -> Self {
        let (range, replaced) = (range.clone(), BTreeMap::new());
        Self { range, at, until: at, changes_left: changes_max, bytes: 0, replaced, growth: 0 }
    }

    /// Whether `range` is what is left of this range after some pages.
    pub(crate) fn covers(&self, range: &KeyRange) -> bool {
        self.range.end == range.end && self.range.start <= range.start
    }

    /// Reads the changes up to `until`, all of which `snapshot` has. `None` if they are too many.
    pub(crate) fn advance_to_revision(
        mut self,
        snapshot: &ReadSnapshot<'_>,
        until: Revision,
    ) -> Result<Option<Self>, ReadError> {
        if until == self.until {
            return Ok(Some(self));
        }
        let after =
            |revision: Revision| Some(ChangePosition::new(revision.next().0, 0).to_row_key().to_vec());
        let span = Span { lower: after(self.until), upper: after(until) };
        let mut cursor = snapshot.scan(Family::Revisions, &span, Direction::Forward);
        while let Some((row_key, record)) = cursor.row() {
            if self.changes_left == 0 || self.bytes > BYTES_MAX.min(snapshot.memory_bytes() / 8) {
                return Ok(None);
            }
            self.changes_left -= 1;
            let (_, event) = EventRecord::decode(row_key, record)?;
            if self.range.contains(event.key) {
                self.add_event(&event);
            }
            cursor.step();
        }
        cursor.finish()?;
        self.until = until;
        Ok(Some(self))
    }

    fn add_event(&mut self, event: &EventRecord<'_>) {
        self.growth +=
            i64::from(event.kind == ChangeKind::Created) - i64::from(event.kind == ChangeKind::Deleted);
        if event.replaced != ChangePosition::default() && event.replaced.revision() <= self.at {
            self.bytes += ENTRY_BYTES + event.key.len();
            self.replaced.insert(Bytes::copy_from_slice(event.key), event.replaced);
        }
    }
}
