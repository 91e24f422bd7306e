//! Names of earlier releases.

use crate::{Cursor, Family, ReadSnapshot, ReadStats, Span, Store, StoreError};

#[deprecated(note = "use `ReadStats`")]
pub type Effort = ReadStats;
#[deprecated(note = "use `ReadSnapshot`")]
pub type Moment<'a> = ReadSnapshot<'a>;

#[doc(hidden)]
impl ReadStats {
    #[deprecated(note = "use `measure`")]
    pub fn of<T>(work: impl FnOnce() -> T) -> (T, Self) {
        Self::measure(work)
    }
}

#[doc(hidden)]
impl Store {
    #[deprecated(note = "use `has_space_to_compact`")]
    pub fn has_room_to_compact(&self, family: Family, free_bytes: u64) -> bool {
        self.has_space_to_compact(family, free_bytes)
    }

    #[deprecated(note = "use `live_rows_fit`")]
    pub fn fits(&self, family: Family, span: &Span, free_bytes: u64) -> Result<bool, StoreError> {
        self.live_rows_fit(family, span, free_bytes)
    }

    #[deprecated(note = "use `snapshot`")]
    pub fn moment(&self) -> ReadSnapshot<'_> {
        self.snapshot()
    }

    #[deprecated(note = "use `split_points`")]
    pub fn divide(&self, family: Family, parts_max: usize) -> Result<Vec<Vec<u8>>, StoreError> {
        self.split_points(family, parts_max)
    }

    #[deprecated(note = "use `pending_compaction_bytes`")]
    pub fn debt_bytes(&self) -> u64 {
        self.pending_compaction_bytes()
    }
}

#[doc(hidden)]
impl Cursor<'_> {
    #[deprecated(note = "use `hit_skip_limit`")]
    pub fn gave_up(&self) -> bool {
        self.hit_skip_limit()
    }
}

#[doc(hidden)]
impl ReadSnapshot<'_> {
    #[deprecated(note = "use `scan_bulk`")]
    pub fn walk(&self, family: Family, span: &Span) -> Cursor<'_> {
        self.scan_bulk(family, span)
    }
}
