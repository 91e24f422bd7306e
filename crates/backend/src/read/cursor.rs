//! Iteration over rows in key order.

use rocksdb::{ColumnFamily, DB, DBRawIterator, ErrorKind, ReadOptions};

use crate::StoreError;

/// A range of keys from `lower` (inclusive) to `upper` (exclusive). `None` means unbounded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// The smallest key of the span.
    pub lower: Option<Vec<u8>>,
    /// The end of the span, exclusive.
    pub upper: Option<Vec<u8>>,
}

/// The direction in which a cursor moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending keys.
    Forward,
    /// Descending keys.
    Backward,
}

/// An iterator over the rows of a span. It is positioned on a row until it has moved past the last one.
///
/// A cursor that met an error or its skip limit looks as if it had reached the end: call [`Cursor::finish`] to find out.
pub struct Cursor<'a> {
    inner: DBRawIterator<'a>,
    direction: Direction,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(
        db: &'a DB,
        family: &ColumnFamily,
        span: &Span,
        direction: Direction,
        mut read: ReadOptions,
    ) -> Self {
        if let Some(lower) = &span.lower {
            read.set_iterate_lower_bound(lower.clone());
        }
        if let Some(upper) = &span.upper {
            read.set_iterate_upper_bound(upper.clone());
        }
        let mut inner = db.raw_iterator_cf_opt(family, read);
        match direction {
            Direction::Forward => inner.seek_to_first(),
            Direction::Backward => inner.seek_to_last(),
        }
        Self { inner, direction }
    }

    /// The current row: key and value.
    pub fn row(&self) -> Option<(&[u8], &[u8])> {
        self.inner.item()
    }

    /// The key of the current row.
    pub fn key(&self) -> Option<&[u8]> {
        self.inner.key()
    }

    /// Moves to the next row.
    pub fn step(&mut self) {
        if self.inner.valid() {
            match self.direction {
                Direction::Forward => self.inner.next(),
                Direction::Backward => self.inner.prev(),
            }
        }
    }

    /// Moves to the first row at or after `key`, in the cursor's direction.
    pub fn seek(&mut self, key: &[u8]) {
        match self.direction {
            Direction::Forward => self.inner.seek(key),
            Direction::Backward => self.inner.seek_for_prev(key),
        }
    }

    /// Whether the cursor stopped because it met too many removed rows ([`crate::ReadSnapshot::scan_with_tombstone_limit`]).
    pub fn hit_skip_limit(&self) -> bool {
        self.inner.status().is_err_and(|error| error.kind() == ErrorKind::Incomplete)
    }

    /// Returns the error that stopped the cursor, if any. Hitting the skip limit counts as an error.
    pub fn finish(&self) -> Result<(), StoreError> {
        self.inner.status().map_err(crate::read::cached::read_error)
    }
}
