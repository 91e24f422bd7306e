//! The v3 calls for locks and elections.

use std::sync::Arc;

use api::{ApiError, Caller, Member};
use concurrency::LeaderKey;
use proto::{v3electionpb as election, v3lockpb as pb};
use types::{LeaseId, Revision};

use crate::status::RpcError;
use crate::stream::StreamCall;
use crate::v3::convert;
use crate::v3::unary::require_voter;

pub(crate) async fn lock(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::LockRequest,
) -> Result<pb::LockResponse, RpcError> {
    require_voter(member)?;
    mark_request_blocking();
    let held = concurrency::lock(member, caller, request.name, LeaseId(request.lease)).await?;
    Ok(pb::LockResponse { header: Some(convert::header_to_proto(held.header)), key: held.key })
}

pub(crate) async fn unlock(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::UnlockRequest,
) -> Result<pb::UnlockResponse, RpcError> {
    require_voter(member)?;
    let header = concurrency::unlock(member, caller, request.key).await?;
    Ok(pb::UnlockResponse { header: Some(convert::header_to_proto(header)) })
}

pub(crate) async fn campaign(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: election::CampaignRequest,
) -> Result<election::CampaignResponse, RpcError> {
    require_voter(member)?;
    let lease = LeaseId(request.lease);
    mark_request_blocking();
    let elected = concurrency::campaign(member, caller, request.name, lease, request.value).await?;
    let LeaderKey { name, key, rev, lease } = elected.leader;
    let leader = election::LeaderKey { name, key, rev: rev.to_wire(), lease: lease.0 };
    Ok(election::CampaignResponse {
        header: Some(convert::header_to_proto(elected.header)),
        leader: Some(leader),
    })
}

pub(crate) async fn proclaim(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: election::ProclaimRequest,
) -> Result<election::ProclaimResponse, RpcError> {
    require_voter(member)?;
    let header =
        concurrency::proclaim(member, caller, &leader_key_from_proto(request.leader)?, request.value).await?;
    Ok(election::ProclaimResponse { header: Some(convert::header_to_proto(header)) })
}

pub(crate) async fn leader(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: election::LeaderRequest,
) -> Result<election::LeaderResponse, RpcError> {
    require_voter(member)?;
    let (header, kv) = concurrency::leader(member, caller, request.name).await?;
    Ok(election::LeaderResponse {
        header: Some(convert::header_to_proto(header)),
        kv: Some(convert::key_value_to_proto(kv)),
    })
}

pub(crate) async fn resign(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: election::ResignRequest,
) -> Result<election::ResignResponse, RpcError> {
    require_voter(member)?;
    let header = concurrency::resign(member, caller, &leader_key_from_proto(request.leader)?).await?;
    Ok(election::ResignResponse { header: Some(convert::header_to_proto(header)) })
}

/// Sends the leader and its value, and every change, until the client disconnects.
pub(crate) async fn observe(mut call: StreamCall) -> Result<(), RpcError> {
    call.admit().await?;
    let request: election::LeaderRequest = call.single_request().await?;
    mark_request_blocking();
    let mut observer = concurrency::observe(Arc::clone(&call.shared.member), call.caller, request.name);
    loop {
        let (header, kv) = observer.next().await?;
        let header = Some(convert::header_to_proto(header));
        call.responses
            .write(&election::LeaderResponse { header, kv: Some(convert::key_value_to_proto(kv)) })?;
        call.responses.flush().await;
    }
}

/// Tells the scheduler that this call may wait forever.
fn mark_request_blocking() {
    admission::Request::with_current(admission::Request::mark_long_blocking);
}

/// An invalid revision is treated like that of a deleted key.
fn leader_key_from_proto(leader: Option<election::LeaderKey>) -> Result<LeaderKey, RpcError> {
    let election::LeaderKey { name, key, rev, lease } = leader.ok_or(ApiError::MissingLeaderKey)?;
    let rev = Revision::from_wire(rev).unwrap_or_default();
    Ok(LeaderKey { name, key, rev, lease: LeaseId(lease) })
}
