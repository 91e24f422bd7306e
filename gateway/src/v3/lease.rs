//! The v3 calls for leases.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use api::{ApiError, Member, Reply};
use proto::etcdserverpb as pb;
use tokio::time::Instant;
use types::LeaseId;

use crate::status::RpcError;
use crate::stream::{FINISH_TIMEOUT, RequestReader, StreamCall};
use crate::v3::convert;
use crate::v3::unary::require_voter;

pub(crate) async fn grant(
    member: &Arc<dyn Member>,
    request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, RpcError> {
    require_voter(member)?;
    let reply = member.lease_grant(LeaseId(request.id), request.ttl).await?;
    let header = Some(convert::header_to_proto(reply.header));
    Ok(pb::LeaseGrantResponse { header, id: reply.body.id.0, ttl: reply.body.ttl, error: String::new() })
}

pub(crate) async fn revoke(
    member: &Arc<dyn Member>,
    request: pb::LeaseRevokeRequest,
) -> Result<pb::LeaseRevokeResponse, RpcError> {
    require_voter(member)?;
    let reply = member.lease_revoke(LeaseId(request.id)).await?;
    Ok(pb::LeaseRevokeResponse { header: Some(convert::header_to_proto(reply.header)) })
}

pub(crate) async fn time_to_live(
    member: &Arc<dyn Member>,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, RpcError> {
    require_voter(member)?;
    let reply = member.lease_time_to_live(LeaseId(request.id), request.keys).await?;
    Ok(pb::LeaseTimeToLiveResponse {
        header: Some(convert::header_to_proto(reply.header)),
        id: reply.body.id.0,
        ttl: reply.body.ttl,
        granted_ttl: reply.body.granted_ttl,
        keys: reply.body.keys,
    })
}

pub(crate) async fn list(
    member: &Arc<dyn Member>,
    _request: pb::LeaseLeasesRequest,
) -> Result<pb::LeaseLeasesResponse, RpcError> {
    require_voter(member)?;
    let reply = member.leases().await?;
    let leases = reply.body.into_iter().map(|id| pb::LeaseStatus { id: id.0 }).collect();
    Ok(pb::LeaseLeasesResponse { header: Some(convert::header_to_proto(reply.header)), leases })
}

/// The maximum number of keep-alives of one stream that are forwarded together.
const KEEP_ALIVE_BATCH_MAX: usize = 1024;

/// Renews leases as long as the client sends requests. All requests that have arrived are forwarded together, and
/// answered in order. The TTL of a missing lease is 0. At a shutdown, the stream ends when it has nothing left to answer.
pub(crate) async fn keep_alive(mut call: StreamCall) -> Result<(), RpcError> {
    call.admit().await?;
    let member = Arc::clone(&call.member);
    let (mut is_denied, mut has_answered, opened) = (false, false, Instant::now());
    loop {
        let mut ids = Vec::new();
        if !is_denied {
            // The first request of a new stream may be on its way.
            let is_idle = || has_answered || opened.elapsed() >= FINISH_TIMEOUT;
            let next = poll_fn(|cx| match call.requests.poll_next::<pb::LeaseKeepAliveRequest>(cx) {
                Poll::Pending if call.shutdown.has_begun() && is_idle() => {
                    Poll::Ready(Err(ApiError::Stopped.into()))
                }
                poll => poll,
            });
            let Some(first) = next.await? else { return Ok(()) };
            ids.push(LeaseId(first.id));
        }
        let end = collect_buffered_keep_alives(&mut call.requests, &mut ids).await;
        // After a refusal, only the requests that have already arrived are served.
        if ids.is_empty() {
            return Err(ApiError::PermissionDenied.into());
        }
        match member.lease_keep_alive(ids.clone()).await {
            // One of them has a key that the user may not write. The stream ends, but the others must not end with it.
            Err(ApiError::PermissionDenied) => {
                for id in ids.iter().filter(|_| ids.len() > 1) {
                    match member.lease_keep_alive(vec![*id]).await {
                        Err(ApiError::PermissionDenied) => {}
                        reply => write_responses(&mut call, &[*id], reply?)?,
                    }
                }
                is_denied = true;
            }
            reply => write_responses(&mut call, &ids, reply?)?,
        }
        call.responses.flush().await;
        has_answered = true;
        if let Some(end) = end {
            return if is_denied { Err(ApiError::PermissionDenied.into()) } else { end };
        }
    }
}

fn write_responses(call: &mut StreamCall, ids: &[LeaseId], reply: Reply<Vec<i64>>) -> Result<(), RpcError> {
    let header = convert::header_to_proto(reply.header);
    for (id, ttl) in ids.iter().zip(reply.body) {
        call.responses.write(&pb::LeaseKeepAliveResponse { header: Some(header), id: id.0, ttl })?;
    }
    Ok(())
}

/// Adds the requests that have already arrived. Returns the end of the stream, if it was reached.
async fn collect_buffered_keep_alives(
    requests: &mut RequestReader,
    ids: &mut Vec<LeaseId>,
) -> Option<Result<(), RpcError>> {
    poll_fn(|cx| {
        while ids.len() < KEEP_ALIVE_BATCH_MAX {
            match requests.poll_next::<pb::LeaseKeepAliveRequest>(cx) {
                Poll::Ready(Ok(Some(request))) => ids.push(LeaseId(request.id)),
                Poll::Ready(Ok(None)) => return Poll::Ready(Some(Ok(()))),
                Poll::Ready(Err(error)) => return Poll::Ready(Some(Err(error))),
                Poll::Pending => break,
            }
        }
        Poll::Ready(None)
    })
    .await
}
