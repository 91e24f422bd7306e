//! Locks, with one owner at a time.

use std::sync::Arc;

use api::{ApiError, Caller, Header, Member};
use bytes::Bytes;
use types::{DeleteRange, Key, KeyRange, LeaseId};

use crate::error::strip_grpc_code;
use crate::lock_waiter;

/// An acquired lock. It is held as long as its key exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockReply {
    /// The header for the response.
    pub header: Header,
    /// The key of the lock. Deleting it releases the lock.
    pub key: Bytes,
}

/// Waits until `lease` holds the lock `name`. Without a lease, grants one for a minute, which is not kept alive.
/// Locking again with the same lease has no effect. Fails with [`ApiError::SessionExpired`] if the lease ends while
/// waiting.
pub async fn lock(
    member: &Arc<dyn Member>,
    caller: &Caller,
    name: Bytes,
    lease: LeaseId,
) -> Result<LockReply, ApiError> {
    let owner = lock_waiter::acquire(member, caller, &name, lease, None).await.map_err(strip_grpc_code)?;
    let owner = owner.ok_or_else(|| strip_grpc_code(ApiError::SessionExpired))?;
    Ok(LockReply { header: owner.acquired, key: owner.key.as_bytes().clone() })
}

/// Releases a lock. Succeeds also if the lock is not held.
pub async fn unlock(member: &Arc<dyn Member>, caller: &Caller, key: Bytes) -> Result<Header, ApiError> {
    let key = Key::new(key).ok_or_else(|| strip_grpc_code(ApiError::EmptyKey))?;
    let delete = DeleteRange { range: KeyRange::single(key), prev_kv: false };
    Ok(member.delete_range(caller, delete).await.map_err(strip_grpc_code)?.header)
}
