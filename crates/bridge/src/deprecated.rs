//! Names of earlier releases.

use bytes::Bytes;
use mvcc::ReadError;
use types::KeyRange;
use types::v2::{Event, Path, V2Error};

use crate::{EventBuilder, EventHistoryChunk, Layout};

#[deprecated(note = "use `WriteOutcome`")]
pub type Written = crate::WriteOutcome;
#[deprecated(note = "use `GrantedLease`")]
pub type Granted = crate::GrantedLease;
#[deprecated(note = "use `RevokedLease`")]
pub type Ended = crate::RevokedLease;
#[deprecated(note = "use `EventBuilder`")]
pub type News<'a> = crate::EventBuilder<'a>;
#[deprecated(note = "use `EventHistoryChunk`")]
pub type Missed = crate::EventHistoryChunk;

#[doc(hidden)]
impl Layout {
    #[deprecated(note = "use `directory_range`")]
    pub fn below(&self, path: &Path) -> KeyRange {
        self.directory_range(path)
    }

    #[deprecated(note = "use `file_key`")]
    pub fn file(&self, path: &Path) -> Bytes {
        self.file_key(path)
    }

    #[deprecated(note = "use `dir_marker_key`")]
    pub fn marker(&self, path: &Path) -> Bytes {
        self.dir_marker_key(path)
    }
}

#[doc(hidden)]
impl EventBuilder<'_> {
    #[deprecated(note = "use `read_history`")]
    pub fn seek(
        &self,
        since: u64,
        told: usize,
        events_max: usize,
        wanted: &dyn Fn(&Event) -> bool,
    ) -> Result<Result<EventHistoryChunk, V2Error>, ReadError> {
        self.read_history(since, told, events_max, wanted)
    }

    #[deprecated(note = "use `read_history_from_change`")]
    pub fn seek_from(
        &self,
        since: u64,
        first: u32,
        told: usize,
        events_max: usize,
        wanted: &dyn Fn(&Event) -> bool,
    ) -> Result<Result<(EventHistoryChunk, u32), V2Error>, ReadError> {
        self.read_history_from_change(since, first, told, events_max, wanted)
    }
}
