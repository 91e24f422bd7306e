//! The counts for the next pages of paginated lists. Each page reports how many keys are left, and counting them again at
//! an old revision would make the whole list quadratic.
//!
//! INVARIANT: the count of a range at a revision never changes, so an entry is never stale.

use std::collections::VecDeque;

use parking_lot::Mutex;
use types::{KeyRange, RangeEnd, RangeReply, Revision};

/// The number of pages that are remembered.
const PAGES_MAX: usize = 64;
/// The limit for the two keys of a range that is remembered, in bytes.
const RANGE_BYTES_MAX: usize = 8 << 10;

/// See the module documentation.
#[derive(Default)]
pub(crate) struct RangeCountCache(Mutex<VecDeque<(Revision, KeyRange, u64)>>);

impl RangeCountCache {
    pub(crate) fn get(&self, at: Revision, range: &KeyRange) -> Option<u64> {
        let pages = self.0.lock();
        pages.iter().find(|(revision, rest, _)| *revision == at && rest == range).map(|(.., count)| *count)
    }

    /// Remembers what is left of a range after `page`, which has its first keys in ascending order.
    pub(crate) fn insert(&self, at: Revision, end: &RangeEnd, page: &RangeReply) {
        let Some(last) = page.kvs.last() else { return };
        let end_bytes = if let RangeEnd::Before(end) = end { end.len() } else { 0 };
        if last.key.len() + end_bytes > RANGE_BYTES_MAX {
            return;
        }
        // A copy, because the original keeps the whole request in memory.
        let end =
            if let RangeEnd::Before(end) = end { RangeEnd::Before(end.to_vec().into()) } else { end.clone() };
        let rest = KeyRange { start: [&last.key[..], b"\0"].concat().into(), end };
        let mut pages = self.0.lock();
        pages.truncate(PAGES_MAX - 1);
        pages.push_front((at, rest, page.count - page.kvs.len() as u64));
    }
}
