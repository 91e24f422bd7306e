//! Names of earlier releases.

use std::sync::Arc;

use mvcc::{Mvcc, ReadError};

use crate::{CloseReason, FetchedHistory, HistoryFetch, Hub, Outbox, StreamId};

#[deprecated(note = "use `HistoryFetch`")]
pub type Fetch = HistoryFetch;
#[deprecated(note = "use `FetchedHistory`")]
pub type Fetched = crate::FetchedHistory;
#[deprecated(note = "use `CloseReason`")]
pub use crate::CloseReason as End;
#[deprecated(note = "use `TakeResult`")]
pub use crate::TakeResult as Taken;

#[doc(hidden)]
impl Hub {
    #[deprecated(note = "use `on_changes_dropped`")]
    pub fn lost(&mut self) {
        self.on_changes_dropped();
    }

    #[deprecated(note = "use `end_streams`")]
    pub fn end(&mut self, end: CloseReason, all: bool) {
        self.end_streams(end, all);
    }

    #[deprecated(note = "use `wake_readers`")]
    pub fn rouse(&self) {
        self.wake_readers();
    }

    #[deprecated(note = "use `unblock`")]
    pub fn room(&mut self, stream: StreamId) {
        self.unblock(stream);
    }

    #[deprecated(note = "use `next_fetch`")]
    pub fn wanted(&mut self) -> Option<HistoryFetch> {
        self.next_fetch()
    }

    #[deprecated(note = "use `replace_mvcc`")]
    pub fn replace(&mut self, mvcc: Arc<Mvcc>) {
        self.replace_mvcc(mvcc);
    }

    #[deprecated(note = "use `request_progress`")]
    pub fn progress(&mut self, stream: StreamId) {
        self.request_progress(stream);
    }

    #[deprecated(note = "use `flush_progress`")]
    pub fn settle(&mut self) {
        self.flush_progress();
    }

    #[deprecated(note = "use `pending_event_totals`")]
    pub fn events_pending(&self) -> (usize, usize) {
        self.pending_event_totals()
    }

    #[deprecated(note = "use `on_history_fetched`")]
    pub fn fetched(&mut self, fetched: FetchedHistory) -> Result<(), ReadError> {
        self.on_history_fetched(fetched)
    }
}

#[doc(hidden)]
impl Outbox {
    #[deprecated(note = "use `for_current_thread`")]
    pub fn here() -> Self {
        Self::for_current_thread()
    }
}

#[deprecated(note = "use `HubCounts`")]
pub type Counts = crate::HubCounts;
