//! The counts of the latest pages of paginated lists. Each page reports how many keys are left, and counting them again at
//! an old revision could make the whole list quadratic. With the count of the page before, only the keys that the client has
//! passed are counted, wherever it begins the next page, and in either direction.
//!
//! INVARIANT: the count of a range at a revision never changes, so an entry is never stale.

use std::collections::VecDeque;

use parking_lot::Mutex;
use types::{KeyRange, RangeEnd, Revision};

/// The number of pages that are remembered.
const PAGES_MAX: usize = 64;
/// The limit for the two keys of a range that is remembered, in bytes.
const RANGE_BYTES_MAX: usize = 8 << 10;

/// See the module documentation.
#[derive(Default)]
pub(crate) struct RangeCountCache(Mutex<VecDeque<(Revision, KeyRange, u64)>>);

impl RangeCountCache {
    /// The count of the latest range that extends `range` at one end, and the part by which it does.
    pub(crate) fn find_wider(&self, at: Revision, range: &KeyRange) -> Option<(u64, KeyRange)> {
        let pages = self.0.lock();
        let mut pages = pages.iter().filter(|(revision, ..)| *revision == at);
        pages.find_map(|(_, wider, count)| Some((*count, extension(wider, range)?)))
    }

    /// Remembers the count of a range with several keys.
    pub(crate) fn insert(&self, at: Revision, range: &KeyRange, count: u64) {
        let end = if let RangeEnd::Before(end) = &range.end { Some(end) } else { None };
        if range.start.len() + end.map_or(0, bytes::Bytes::len) > RANGE_BYTES_MAX {
            return;
        }
        // Copies, because the originals keep the whole request in memory.
        let end = end.map_or(range.end.clone(), |end| RangeEnd::Before(end.to_vec().into()));
        let range = KeyRange { start: range.start.to_vec().into(), end };
        let mut pages = self.0.lock();
        pages.truncate(PAGES_MAX - 1);
        pages.push_front((at, range, count));
    }
}

/// The keys of `wider` that are not in `range`, if both share one end and it is wider at the other.
fn extension(wider: &KeyRange, range: &KeyRange) -> Option<KeyRange> {
    let extension = match &range.end {
        RangeEnd::Single => return None,
        end if *end == wider.end => {
            KeyRange { start: wider.start.clone(), end: RangeEnd::Before(range.start.clone()) }
        }
        RangeEnd::Before(end) if range.start == wider.start => {
            KeyRange { start: end.clone(), end: wider.end.clone() }
        }
        _ => return None,
    };
    (!extension.is_empty() && extension.as_single().is_none()).then_some(extension)
}
