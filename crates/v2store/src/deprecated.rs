//! Names of earlier releases.

use types::v2::Timestamp;
use types::v2::{Event, V2Error, Watch};

use crate::{EventHistoryChunk, V2Store};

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
