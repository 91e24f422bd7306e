//! Elections: locks whose key has a value.

use std::sync::Arc;

use api::{ApiError, Caller, Consistency, Header, Member};
use bytes::Bytes;
use types::{CompareTarget, Key, KeyValue, LeaseId, Revision, Txn};

use crate::error::strip_grpc_code;
use crate::{lock_waiter, session};

/// The key that makes its owner the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderKey {
    /// The name of the election.
    pub name: Bytes,
    /// The key. The leadership lasts as long as it exists.
    pub key: Bytes,
    /// The create revision of the key.
    pub rev: Revision,
    /// The lease to which the key is attached.
    pub lease: LeaseId,
}

/// The result of a won campaign.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CampaignReply {
    /// The header for the response. As in etcd, its revision is from the start of the campaign.
    pub header: Header,
    /// The key of the leader.
    pub leader: LeaderKey,
}

/// Waits until `lease` leads the election, with the value `value`. Fails with [`ApiError::NotElected`] if the lease ends
/// while waiting.
pub async fn campaign(
    member: &Arc<dyn Member>,
    caller: &Caller,
    name: Bytes,
    lease: LeaseId,
    value: Bytes,
) -> Result<CampaignReply, ApiError> {
    let owner =
        lock_waiter::acquire(member, caller, &name, lease, Some(value)).await.map_err(strip_grpc_code)?;
    let owner = owner.ok_or_else(|| strip_grpc_code(ApiError::NotElected))?;
    let leader =
        LeaderKey { name, key: owner.key.as_bytes().clone(), rev: owner.created, lease: owner.lease };
    Ok(CampaignReply { header: owner.entered, leader })
}

/// Changes the value of the leader.
pub async fn proclaim(
    member: &Arc<dyn Member>,
    caller: &Caller,
    leader: &LeaderKey,
    value: Bytes,
) -> Result<Header, ApiError> {
    let key = Key::new(leader.key.clone()).ok_or_else(|| strip_grpc_code(ApiError::EmptyKey))?;
    let txn = Txn {
        compare: vec![lock_waiter::compare_equal(&key, CompareTarget::Create(leader.rev.to_wire()))],
        success: vec![lock_waiter::put_op(&key, value, leader.lease)],
        failure: Vec::new(),
    };
    let reply = member.txn(caller, txn, false).await.map_err(strip_grpc_code)?;
    if reply.body.succeeded { Ok(reply.header) } else { Err(strip_grpc_code(ApiError::NotElected)) }
}

/// The key and value of the current leader. Fails with [`ApiError::NoElectedLeader`] if there is none.
pub async fn leader(
    member: &Arc<dyn Member>,
    caller: &Caller,
    name: Bytes,
) -> Result<(Header, KeyValue), ApiError> {
    let found = member
        .range(caller, session::lock_owner_query(&name), Consistency::Linearizable)
        .await
        .map_err(strip_grpc_code)?;
    match found.body.kvs.into_iter().next() {
        Some(kv) => Ok((found.header, kv)),
        None => Err(ApiError::NoElectedLeader),
    }
}

/// Gives up the leadership. Succeeds also if it was already lost.
pub async fn resign(
    member: &Arc<dyn Member>,
    caller: &Caller,
    leader: &LeaderKey,
) -> Result<Header, ApiError> {
    let key = Key::new(leader.key.clone()).ok_or_else(|| strip_grpc_code(ApiError::EmptyKey))?;
    let removal = lock_waiter::conditional_delete_txn(&key, CompareTarget::Create(leader.rev.to_wire()));
    let reply = member.txn(caller, removal, false).await.map_err(strip_grpc_code)?;
    Ok(reply.header)
}
