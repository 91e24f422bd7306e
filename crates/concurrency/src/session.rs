//! The lease of a key, and the keys of a name.

use std::sync::Arc;

use api::{ApiError, Caller, Member};
use types::{Key, KeyRange, LeaseId, RangeQuery, SortOrder, SortTarget};

/// The TTL in seconds of a lease that is granted for a caller without one. Nobody keeps it alive.
const DEFAULT_TTL: i64 = 60;

/// The lease of the caller, or a new one.
pub(crate) async fn grant_lease_if_none(
    member: &Arc<dyn Member>,
    caller: &Caller,
    lease: LeaseId,
) -> Result<LeaseId, ApiError> {
    if lease.is_some() {
        return Ok(lease);
    }
    Ok(member.lease_grant(caller, LeaseId::NONE, DEFAULT_TTL).await?.body.id)
}

/// The key of a lease under a name. Like Go, formats a negative ID as a minus sign and its absolute value.
pub(crate) fn waiter_key(name: &[u8], lease: LeaseId) -> Key {
    let sign = if lease.0 < 0 { "-" } else { "" };
    let mut key = name.to_vec();
    key.extend_from_slice(format!("/{sign}{:x}", lease.0.unsigned_abs()).as_bytes());
    Key::new(key.into()).expect("it contains a slash")
}

/// All keys under a name.
pub(crate) fn prefix_range(name: &[u8]) -> KeyRange {
    KeyRange::with_prefix([name, b"/"].concat().into())
}

/// A query for the oldest key under a name, which is that of the owner.
pub(crate) fn lock_owner_query(name: &[u8]) -> RangeQuery {
    RangeQuery {
        order: SortOrder::Ascend,
        target: SortTarget::Create,
        limit: 1,
        ..RangeQuery::new(prefix_range(name))
    }
}
