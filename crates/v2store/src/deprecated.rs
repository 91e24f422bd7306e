//! Names of earlier releases.

use types::v2::{Event, Watch};

use crate::V2Store;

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

#[deprecated(note = "use `PastEvents`")]
pub type Missed = crate::PastEvents;

#[doc(hidden)]
impl V2Store {
    #[deprecated(note = "use `skip_indexes`")]
    pub fn pass(&self, indexes: u64) {
        self.skip_indexes(indexes);
    }
}
