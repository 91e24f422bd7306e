//! Names of earlier releases.

use types::v2::Timestamp;
use types::{LeaseId, Term};

use crate::{Checkpoint, ExpiryBatchLimit, LeaseInfo, LeaseRef, Leases, Lessor, OpenError};

#[deprecated(note = "use `LeaseRef`")]
pub type Ending = LeaseRef;
#[deprecated(note = "use `ExpiryBatchLimit`")]
pub type Portion = ExpiryBatchLimit;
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
    #[deprecated(note = "use `attach_recovered_key`")]
    pub fn adopt(&self, lease: LeaseId, key: &[u8]) -> Result<(), OpenError> {
        self.attach_recovered_key(lease, key)
    }

    #[deprecated(note = "use `drop_revoked`")]
    pub fn forget_ended(&self) {
        self.drop_revoked();
    }

    #[deprecated(note = "use `all_attached_keys_match`")]
    pub fn all_attached(&self, predicate: impl FnMut(&[u8]) -> bool) -> bool {
        self.all_attached_keys_match(predicate)
    }

    #[deprecated(note = "use `all_lease_keys_match`")]
    pub fn all_keys(&self, id: LeaseId, predicate: impl FnMut(&[u8]) -> bool) -> bool {
        self.all_lease_keys_match(id, predicate)
    }

    #[deprecated(note = "use `apply_key_move`")]
    pub fn apply_move(&self, key: &[u8], source: LeaseId, target: LeaseId) {
        self.apply_key_move(key, source, target);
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
        limit: ExpiryBatchLimit,
        keys: impl FnMut(LeaseId) -> usize,
    ) -> Vec<LeaseRef> {
        self.take_expired(now_ms, limit, keys)
    }

    #[deprecated(note = "use `requeue`")]
    pub fn take_back(&mut self, leases: &[LeaseRef]) {
        self.requeue(leases);
    }

    #[deprecated(note = "use `on_checkpoint_applied`")]
    pub fn checkpointed(&mut self, checkpoint: &Checkpoint) {
        self.on_checkpoint_applied(checkpoint);
    }

    #[deprecated(note = "use `take_due_checkpoints`")]
    pub fn checkpoints(&mut self, now_ms: u64, count_max: usize) -> Vec<Checkpoint> {
        self.take_due_checkpoints(now_ms, count_max)
    }

    #[deprecated(note = "use `on_lease_revoked`")]
    pub fn ended(&mut self, lease: LeaseRef) {
        self.on_lease_revoked(lease);
    }

    #[deprecated(note = "use `on_lease_granted`")]
    pub fn granted(&mut self, id: LeaseId, info: &LeaseInfo, now_ms: u64) {
        self.on_lease_granted(id, info, now_ms);
    }

    #[deprecated(note = "use `set_wall_clock`")]
    pub fn set_wall(&mut self, now_ms: u64, wall: Timestamp) {
        self.set_wall_clock(now_ms, wall);
    }
}

#[deprecated(note = "use `RenewalResult`")]
pub use crate::RenewalResult as Renewal;
