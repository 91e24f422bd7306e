//! Names of earlier releases.

use store::Batch;
use types::{MemberId, MemberRecord, MemberUrl, MembershipError};

use crate::{Change, InitialCluster, InitialClusterError, Members, PeerConnectivity, QuorumRisk};

#[deprecated(note = "use `PeerConnectivity`")]
pub type Reach = crate::PeerConnectivity;
#[deprecated(note = "use `QuorumRisk`")]
pub use crate::QuorumRisk as Risk;

#[doc(hidden)]
impl InitialCluster {
    #[deprecated(note = "use `check_bootstrap`")]
    pub fn check_founder(&self, name: &str, advertised: &[MemberUrl]) -> Result<(), InitialClusterError> {
        self.check_bootstrap(name, advertised)
    }
}

#[doc(hidden)]
impl Members {
    #[deprecated(note = "use `validate_change`")]
    pub fn judge(&self, change: &Change) -> Result<(), MembershipError> {
        self.validate_change(change)
    }

    #[deprecated(note = "use `remove_all_except`")]
    pub fn apply_solitude(&self, id: MemberId, batch: &mut Batch<'_>) -> Result<(), MembershipError> {
        self.remove_all_except(id, batch)
    }

    #[deprecated(note = "use `replace_all`")]
    pub fn apply_refounding(&self, members: &[MemberRecord], batch: &mut Batch<'_>) {
        self.replace_all(members, batch);
    }

    #[deprecated(note = "use `add_initial`")]
    pub fn apply_founder(&self, record: MemberRecord, batch: &mut Batch<'_>) {
        self.add_initial(record, batch);
    }

    #[deprecated(note = "use `mark_removed`")]
    pub fn apply_removed(&self, id: MemberId, batch: &mut Batch<'_>) {
        self.mark_removed(id, batch);
    }

    #[deprecated(note = "use `removed_ids`")]
    pub fn removed(&self) -> Vec<MemberId> {
        self.removed_ids()
    }
}

#[deprecated(note = "use `joining_member_id`")]
pub fn joining_id(peer_urls: &[String], unix_seconds: i64) -> MemberId {
    crate::joining_member_id(peer_urls, unix_seconds)
}
#[deprecated(note = "use `check_strict_reconfig`")]
pub fn check_strictly(
    members: &[MemberRecord],
    change: &Change,
    peers: &PeerConnectivity,
) -> Result<(), QuorumRisk> {
    crate::check_strict_reconfig(members, change, peers)
}
