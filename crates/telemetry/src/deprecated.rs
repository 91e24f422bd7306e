//! Names of earlier releases.

use crate::{Buckets, ProcessStats, RequestSpan, Tracer};

#[deprecated(note = "use `ProcessStats`")]
pub type ProcessFacts = ProcessStats;
#[deprecated(note = "use `RequestSpan`")]
pub type Request = crate::RequestSpan;

#[doc(hidden)]
impl Buckets {
    #[deprecated(note = "use `FULL_SCAN`")]
    pub const WALK: Self = Self::FULL_SCAN;
}

#[doc(hidden)]
impl ProcessStats {
    #[deprecated(note = "use `read`")]
    pub fn look() -> Self {
        Self::read()
    }
}

#[doc(hidden)]
impl Tracer {
    #[deprecated(note = "use `start_request_span`")]
    pub fn request(&self, name: &str, parent: Option<&str>) -> Option<RequestSpan> {
        self.start_request_span(name, parent)
    }
}

#[doc(hidden)]
impl RequestSpan {
    #[deprecated(note = "use `set_http_status`")]
    pub fn status(&mut self, status: u16) {
        self.set_http_status(status);
    }
}
