//! Names of earlier releases.

use std::time::Duration;

use store::Batch;
use types::{MemberId, Revision};

use crate::{Alarms, Compactor, QuotaMonitor, QuotaStatus};

#[deprecated(note = "use `Compactor`")]
pub type Forgetting = Compactor;
#[deprecated(note = "use `Threshold`")]
pub use crate::Threshold as Mark;
#[deprecated(note = "use `QuotaStatus`")]
pub type Look = QuotaStatus;
#[deprecated(note = "use `QuotaMonitor`")]
pub type Level = QuotaMonitor;

#[doc(hidden)]
impl Alarms {
    #[deprecated(note = "use `disarm_member`")]
    pub fn apply_departure(&self, member: MemberId, batch: &mut Batch<'_>) {
        self.disarm_member(member, batch);
    }
}

#[doc(hidden)]
impl Compactor {
    #[deprecated(note = "use `check_size`")]
    pub fn look(&mut self, now: Duration, revision: Revision, leads: bool) -> Option<Revision> {
        self.revision_to_compact(now, revision, leads)
    }

    #[deprecated(note = "use `record_compaction`")]
    pub fn forgot(&mut self, now: Duration, revision: Revision) {
        self.record_compaction(now, revision);
    }

    #[deprecated(note = "use `time_until_check`")]
    pub fn due_in(&self, now: Duration) -> Duration {
        self.time_until_check(now)
    }
}

#[doc(hidden)]
impl QuotaMonitor {
    #[deprecated(note = "use `check_size`")]
    pub fn look(&mut self, bytes: u64) -> QuotaStatus {
        self.check_size(bytes)
    }
}
