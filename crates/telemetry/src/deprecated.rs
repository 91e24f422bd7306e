//! Names of earlier releases.

use crate::{Buckets, ProcessStats};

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
