//! Elections: locks whose key has a value.

use std::sync::Arc;

use api::{Consistency, Fault, Header, Member};
use bytes::Bytes;
use types::{CompareTarget, Key, KeyValue, LeaseId, Revision, Txn};

use crate::fault::passed_on;
use crate::{claim, session};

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
pub struct Elected {
    /// The header for the response. As in etcd, its revision is from the start of the campaign.
    pub header: Header,
    /// The key of the leader.
    pub leader: LeaderKey,
}

/// Waits until `lease` leads the election, with the value `value`. Fails with [`Fault::NotElected`] if the lease ends
/// while waiting.
pub async fn campaign(
    member: &Arc<dyn Member>,
    name: Bytes,
    lease: LeaseId,
    value: Bytes,
) -> Result<Elected, Fault> {
    let owner = claim::acquire(member, &name, lease, Some(value)).await.map_err(passed_on)?;
    let owner = owner.ok_or_else(|| passed_on(Fault::NotElected))?;
    let leader =
        LeaderKey { name, key: owner.key.as_bytes().clone(), rev: owner.created, lease: owner.lease };
    Ok(Elected { header: owner.entered, leader })
}

/// Changes the value of the leader.
pub async fn proclaim(member: &Arc<dyn Member>, leader: &LeaderKey, value: Bytes) -> Result<Header, Fault> {
    let key = Key::new(leader.key.clone()).ok_or_else(|| passed_on(Fault::EmptyKey))?;
    let txn = Txn {
        compare: vec![claim::equals(&key, CompareTarget::Create(leader.rev.to_wire()))],
        success: vec![claim::put(&key, value, leader.lease)],
        failure: Vec::new(),
    };
    let reply = member.txn(txn, false).await.map_err(passed_on)?;
    if reply.body.succeeded { Ok(reply.header) } else { Err(passed_on(Fault::NotElected)) }
}

/// The key and value of the current leader. Fails with [`Fault::NoElectedLeader`] if there is none.
pub async fn leader(member: &Arc<dyn Member>, name: Bytes) -> Result<(Header, KeyValue), Fault> {
    let found = member.range(session::first(&name), Consistency::Linearizable).await.map_err(passed_on)?;
    match found.body.kvs.into_iter().next() {
        Some(kv) => Ok((found.header, kv)),
        None => Err(Fault::NoElectedLeader),
    }
}

/// Gives up the leadership. Succeeds also if it was already lost.
pub async fn resign(member: &Arc<dyn Member>, leader: &LeaderKey) -> Result<Header, Fault> {
    let key = Key::new(leader.key.clone()).ok_or_else(|| passed_on(Fault::EmptyKey))?;
    let removal = claim::removal(&key, CompareTarget::Create(leader.rev.to_wire()));
    let reply = member.txn(removal, false).await.map_err(passed_on)?;
    Ok(reply.header)
}
