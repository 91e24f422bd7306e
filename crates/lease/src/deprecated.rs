//! Names of earlier releases.

use types::{LeaseId, Term};

use crate::{BatchLimit, LeaseInfo, LeaseRef, Leases, Lessor, OpenError};

#[deprecated(note = "use `LeaseRef`")]
pub type Ending = LeaseRef;
#[deprecated(note = "use `BatchLimit`")]
pub type Portion = BatchLimit;
#[deprecated(note = "use `LeaseInfo`")]
pub type Terms = LeaseInfo;
#[deprecated(note = "use `LeaseError`")]
pub use crate::LeaseError as Refusal;

#[doc(hidden)]
impl LeaseInfo {
    #[deprecated(note = "use `remaining_ttl`")]
    pub fn to_live(&self) -> i64 {
        self.remaining_ttl()
    }
}

#[doc(hidden)]
impl Leases {
    #[deprecated(note = "use `attach_on_open`")]
    pub fn adopt(&self, lease: LeaseId, key: &[u8]) -> Result<(), OpenError> {
        self.attach_on_open(lease, key)
    }

    #[deprecated(note = "use `clear_ended`")]
    pub fn forget_ended(&self) {
        self.clear_ended();
    }
}

#[doc(hidden)]
impl Lessor {
    #[deprecated(note = "use `tick`")]
    pub fn round(
        &mut self,
        now_ms: u64,
        leads: Option<Term>,
        behind: bool,
        list: impl FnOnce() -> Vec<(LeaseId, LeaseInfo)>,
    ) {
        self.tick(now_ms, leads, behind, list);
    }

    #[deprecated(note = "use `take_expired`")]
    pub fn due(
        &mut self,
        now_ms: u64,
        limit: BatchLimit,
        keys: impl FnMut(LeaseId) -> usize,
    ) -> Vec<LeaseRef> {
        self.take_expired(now_ms, limit, keys)
    }

    #[deprecated(note = "use `requeue`")]
    pub fn take_back(&mut self, leases: &[LeaseRef]) {
        self.requeue(leases);
    }
}
