//! Leases as clients see them. All times are in seconds.

use bytes::Bytes;
use types::LeaseId;

/// A lease that was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantedLease {
    /// The id, chosen by the client or by the member.
    pub id: LeaseId,
    /// The TTL. It may be longer than requested, because there is a minimum that depends on the election timeout.
    pub ttl: i64,
}

/// The state of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The lease.
    pub id: LeaseId,
    /// The remaining TTL; -1 if the lease does not exist.
    pub ttl: i64,
    /// The granted TTL; 0 if the lease does not exist.
    pub granted_ttl: i64,
    /// The attached keys, sorted, if they were requested.
    pub keys: Vec<Bytes>,
}
