//! Limits for requests, which an operator can set, and the parts of the quota that members and clients must judge alike.

/// Below this percentage of its quota, a member has room again, and `--auto-disarm` ends its alarm.
pub const QUOTA_ROOM_PERCENT: u64 = 90;
/// From this percentage on, a member counts as full, because a write raises the alarm by an estimate.
pub const QUOTA_FULL_PERCENT: u64 = 98;

/// The limits for a single request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of a request in bytes, as encoded for the log.
    pub request_bytes_max: usize,
    /// The maximum number of compares in a transaction, and of operations in each branch.
    pub txn_ops_max: usize,
    /// The maximum size of the keys and values that a v3 read returns, in bytes.
    pub response_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { request_bytes_max: 1_572_864, txn_ops_max: 128, response_bytes_max: 256 << 20 }
    }
}
