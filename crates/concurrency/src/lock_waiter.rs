//! A call's place in the queue of a name: how it gets there, becomes the owner, or is withdrawn.
//!
//! A client whose call was cut off repeats it with the same lease, perhaps at another member, while the first call is
//! not cleaned up yet. Both have the same key, so the one that wrote it last is responsible for it.
//!
//! INVARIANT: a call reports ownership only if it wrote the key last, or the call that did has reported it.
//! INVARIANT: a call removes the key only if it wrote it last, and nobody can have been told of its ownership before.

use std::sync::Arc;
use std::time::Duration;

use api::{ApiError, Caller, Code, Header, Member, Reply};
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use types::{
    Compare, CompareResult, CompareTarget, DeleteRange, Key, KeyRange, KeyValue, LeaseId, OpReply, Put,
    RangeQuery, Revision, Txn, TxnOp, TxnReply,
};

use crate::{session, wait};

/// The pause before a withdrawal that failed is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// After this time without a majority, the key is left to its lease.
const WITHDRAW_TIME_MAX: Duration = Duration::from_mins(10);

/// A key that is the oldest of its name.
pub(crate) struct LockOwner {
    pub(crate) key: Key,
    pub(crate) lease: LeaseId,
    pub(crate) created: Revision,
    /// The header when the call found its place in the queue.
    pub(crate) entered: Header,
    /// The header when its turn had come.
    pub(crate) acquired: Header,
}

/// Waits until the key of `lease` is the oldest under `name`. `None` if the lease ended or the key was deleted first.
/// Without a `value`, an existing key keeps its own.
pub(crate) async fn acquire(
    member: &Arc<dyn Member>,
    caller: &Caller,
    name: &[u8],
    lease: LeaseId,
    value: Option<Bytes>,
) -> Result<Option<LockOwner>, ApiError> {
    let can_repeat = lease.is_some();
    let lease = session::grant_lease_if_none(member, caller, lease).await?;
    let key = session::waiter_key(name, lease);
    let mut claim = LockWaiter {
        member,
        caller,
        name,
        key,
        lease,
        value,
        state: LockWaiterState::Finished,
        is_shared: false,
    };
    let mut is_first = true;
    loop {
        let acquired = tokio::select! {
            biased;
            acquired = claim.acquire() => acquired,
            () = member.draining() => Err(ApiError::Stopped),
        };
        match acquired {
            // Another call with this lease has withdrawn the key.
            Ok(None) if claim.is_shared => is_first = false,
            Err(ApiError::LeaseNotFound) if !is_first => return Ok(None),
            // The client repeats its call at another member, and finds its place.
            Err(ApiError::Stopped) if can_repeat => {
                claim.state = LockWaiterState::Finished;
                return acquired;
            }
            _ => return acquired,
        }
    }
}

/// Dropping it withdraws the key, even if the transaction that writes it is still running.
struct LockWaiter<'a> {
    member: &'a Arc<dyn Member>,
    caller: &'a Caller,
    name: &'a [u8],
    key: Key,
    lease: LeaseId,
    value: Option<Bytes>,
    state: LockWaiterState,
    /// Another call has written the key too.
    is_shared: bool,
}

enum LockWaiterState {
    /// A transaction is running. It continues if the claim is dropped, so that its outcome is known.
    Writing(JoinHandle<Result<Reply<TxnReply>, ApiError>>),
    /// This call wrote the key at this revision.
    Waiting(Revision),
    /// There is nothing to withdraw.
    Finished,
}

impl LockWaiter<'_> {
    async fn acquire(&mut self) -> Result<Option<LockOwner>, ApiError> {
        let mut reply = self.write_key(Revision(0), self.value.clone().unwrap_or_default()).await?;
        let entered = reply.header;
        self.is_shared = !reply.body.succeeded;
        let mut created = entered.revision;
        if !reply.body.succeeded {
            let own = first_kv_of_range_op(&reply, 0).ok_or_else(unexpected_reply)?.clone();
            created = own.create_revision;
            let is_unchanged = self.value.as_ref().is_none_or(|value| *value == own.value);
            if is_unchanged && self.member.has_reported_owner(own.mod_revision) {
                return Ok(Some(self.owner(created, entered, entered)));
            }
            reply = self.write_key(created, self.value.clone().unwrap_or(own.value)).await?;
        }
        while reply.body.succeeded {
            let mut acquired = reply.header;
            if first_kv_of_range_op(&reply, 1).is_some_and(|oldest| oldest.create_revision != created) {
                let key = self.key.as_bytes();
                let turn = wait::wait_until_oldest_key(
                    self.member,
                    self.caller,
                    self.name,
                    key,
                    created,
                    &mut self.is_shared,
                )
                .await?;
                let Some((header, own)) = turn else { break };
                if own.mod_revision != reply.header.revision {
                    reply = self.write_key(created, own.value).await?;
                    continue;
                }
                acquired = header;
            }
            self.state = LockWaiterState::Finished;
            self.member.report_owner(reply.header.revision);
            return Ok(Some(self.owner(created, entered, acquired)));
        }
        self.state = LockWaiterState::Finished;
        Ok(None)
    }

    /// Writes the key if it has this create revision, or else reads it. Then reads the oldest key.
    async fn write_key(&mut self, created: Revision, value: Bytes) -> Result<Reply<TxnReply>, ApiError> {
        let oldest = TxnOp::Range(session::lock_owner_query(self.name));
        let txn = Txn {
            compare: vec![compare_equal(&self.key, CompareTarget::Create(created.to_wire()))],
            success: vec![put_op(&self.key, value, self.lease), oldest.clone()],
            failure: vec![TxnOp::Range(RangeQuery::new(KeyRange::single(self.key.clone()))), oldest],
        };
        let (member, caller) = (Arc::clone(self.member), self.caller.clone());
        let writing = audit::in_current_scope(async move { member.txn(&caller, txn, false).await });
        self.state = LockWaiterState::Writing(tokio::spawn(writing));
        let LockWaiterState::Writing(writing) = &mut self.state else { return Err(unexpected_reply()) };
        let reply = writing.await.unwrap_or(Err(ApiError::Stopped));
        let written = reply.as_ref().ok().and_then(|reply| waiter_key_revision(&self.key, reply));
        self.state = written.map_or(LockWaiterState::Finished, LockWaiterState::Waiting);
        reply
    }

    fn owner(&self, created: Revision, entered: Header, acquired: Header) -> LockOwner {
        LockOwner { key: self.key.clone(), lease: self.lease, created, entered, acquired }
    }
}

impl Drop for LockWaiter<'_> {
    fn drop(&mut self) {
        let stage = std::mem::replace(&mut self.state, LockWaiterState::Finished);
        // Without a runtime the process is ending, and the lease will expire.
        if let (LockWaiterState::Writing(_) | LockWaiterState::Waiting(_), Ok(runtime)) =
            (&stage, Handle::try_current())
        {
            runtime.spawn(audit::in_current_scope(delete_waiter_key(
                Arc::clone(self.member),
                self.caller.clone(),
                self.key.clone(),
                stage,
            )));
        }
    }
}

async fn delete_waiter_key(member: Arc<dyn Member>, caller: Caller, key: Key, stage: LockWaiterState) {
    let written = match stage {
        LockWaiterState::Writing(writing) => {
            writing.await.ok().and_then(Result::ok).and_then(|reply| waiter_key_revision(&key, &reply))
        }
        LockWaiterState::Waiting(written) => Some(written),
        LockWaiterState::Finished => None,
    };
    let Some(written) = written else { return };
    let deadline = Instant::now() + WITHDRAW_TIME_MAX;
    while let Err(error) =
        member.txn(&caller, conditional_delete_txn(&key, CompareTarget::Mod(written.to_wire())), false).await
        && (error.code() == Code::Unavailable || error == ApiError::TooManyRequests)
        && error != ApiError::Stopped
        && Instant::now() < deadline
    {
        sleep(RETRY_PAUSE).await;
    }
}

/// The revision at which [`LockWaiter::write_key`] wrote the key, unless it was the owner's before.
fn waiter_key_revision(key: &Key, reply: &Reply<TxnReply>) -> Option<Revision> {
    let written = reply.header.revision;
    let was_owner = first_kv_of_range_op(reply, 1)
        .is_some_and(|oldest| oldest.key == key.as_bytes() && oldest.create_revision != written);
    (reply.body.succeeded && !was_owner).then_some(written)
}

/// The key that the operation with this number has read.
fn first_kv_of_range_op(reply: &Reply<TxnReply>, operation: usize) -> Option<&KeyValue> {
    match &reply.body.responses.get(operation)?.reply {
        OpReply::Range(range) => range.kvs.first(),
        _ => None,
    }
}

/// A transaction that removes `key` if it still has this revision.
pub(crate) fn conditional_delete_txn(key: &Key, revision: CompareTarget) -> Txn {
    let range = KeyRange::single(key.clone());
    Txn {
        compare: vec![compare_equal(key, revision)],
        success: vec![TxnOp::Delete(DeleteRange { range, prev_kv: false })],
        failure: Vec::new(),
    }
}

/// Compares a revision of a key; 0 means that the key does not exist.
pub(crate) fn compare_equal(key: &Key, target: CompareTarget) -> Compare {
    Compare { range: KeyRange::single(key.clone()), result: CompareResult::Equal, target }
}

pub(crate) fn put_op(key: &Key, value: Bytes, lease: LeaseId) -> TxnOp {
    TxnOp::Put(Put {
        key: key.clone(),
        value,
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

pub(crate) fn unexpected_reply() -> ApiError {
    ApiError::Internal("kvorum: unexpected response to a transaction".to_owned())
}
