//! Names of earlier releases.

use types::v2::Timestamp;
use types::v2::{Event, Get, Page, V2Error, Watch};

use crate::{EventHistoryChunk, ListingSize, V2Store};

#[deprecated(note = "use `matches_watch`")]
pub fn concerns(watch: &Watch, event: &Event) -> bool {
    crate::matches_watch(watch, event)
}

#[deprecated(note = "use `removes_directory`")]
pub fn ends_directory(event: &Event) -> bool {
    crate::removes_directory(event)
}

#[deprecated(note = "use `ancestor_paths`")]
pub fn lineage(path: &str) -> impl Iterator<Item = &str> {
    crate::ancestor_paths(path)
}

#[deprecated(note = "use `EventHistoryChunk`")]
pub type Missed = crate::EventHistoryChunk;

#[doc(hidden)]
impl V2Store {
    #[deprecated(note = "use `get_page`")]
    pub fn get_with_byte_limit(
        &self,
        get: &Get,
        now: Timestamp,
        bytes_max: usize,
    ) -> Option<Result<Event, V2Error>> {
        Some(self.get_page(get, &Page::ALL, now, ListingSize::at_most(bytes_max))?.map(|(event, _)| event))
    }

    #[deprecated(note = "use `page_size`")]
    pub fn response_bytes(&self, get: &Get, bytes_max: usize) -> Option<usize> {
        Some(self.page_size(get, &Page::ALL, ListingSize::at_most(bytes_max))?.total_bytes)
    }

    #[deprecated(note = "use `skip_indexes`")]
    pub fn pass(&self, indexes: u64) {
        self.skip_indexes(indexes);
    }

    #[deprecated(note = "use `count_expired`")]
    pub fn count_due(&self, now: Timestamp, nodes_max: usize) -> usize {
        self.count_expired(now, nodes_max)
    }

    #[deprecated(note = "use `events_since`")]
    pub fn seek(&self, watch: &Watch, since: u64, events_max: usize) -> Result<EventHistoryChunk, V2Error> {
        self.events_since(watch, since, events_max)
    }
}
