//! The v3 calls for leases.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use api::{ApiError, Caller, Member};
use proto::etcdserverpb as pb;
use tokio::time::Instant;
use types::LeaseId;

use crate::status::RpcError;
use crate::stream::{FINISH_TIMEOUT, RequestReader, StreamCall};
use crate::v3::convert;
use crate::v3::unary::require_voter;

pub(crate) async fn grant(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, RpcError> {
    require_voter(member)?;
    let reply = member.lease_grant(caller, LeaseId(request.id), request.ttl).await?;
    let header = Some(convert::header_to_proto(reply.header));
    Ok(pb::LeaseGrantResponse { header, id: reply.body.id.0, ttl: reply.body.ttl, error: String::new() })
}

pub(crate) async fn revoke(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::LeaseRevokeRequest,
) -> Result<pb::LeaseRevokeResponse, RpcError> {
    require_voter(member)?;
    let reply = member.lease_revoke(caller, LeaseId(request.id)).await?;
    Ok(pb::LeaseRevokeResponse { header: Some(convert::header_to_proto(reply.header)) })
}

pub(crate) async fn time_to_live(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, RpcError> {
    require_voter(member)?;
    let reply = member.lease_time_to_live(caller, LeaseId(request.id), request.keys).await?;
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
    caller: &Caller,
    _request: pb::LeaseLeasesRequest,
) -> Result<pb::LeaseLeasesResponse, RpcError> {
    require_voter(member)?;
    let reply = member.leases(caller).await?;
    let leases = reply.body.into_iter().map(|id| pb::LeaseStatus { id: id.0 }).collect();
    Ok(pb::LeaseLeasesResponse { header: Some(convert::header_to_proto(reply.header)), leases })
}

/// The maximum number of keep-alives that are read from one stream at a time.
const KEEP_ALIVE_BATCH_MAX: usize = 1024;
/// With this many unanswered keep-alives, no more are read from the stream.
const UNANSWERED_MAX: usize = 8 * KEEP_ALIVE_BATCH_MAX;
/// The pause before asking again for a lease that waits for a log entry.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long such a lease holds back later responses. Some clients match responses to requests by their order.
const OVERTAKE_AFTER: Duration = Duration::from_secs(1);
/// How long it waits before the stream fails. This is the default timeout of a request.
const WAIT_TIMEOUT: Duration = Duration::from_secs(7);

/// The lease of a keep-alive, and its response unless the lease waits for a log entry.
type Renewal = (LeaseId, Option<pb::LeaseKeepAliveResponse>);

/// The keep-alives of a stream that have no response yet.
#[derive(Default)]
struct Unanswered {
    /// In the order of the requests.
    ids: Vec<LeaseId>,
    /// By lease, not by request, because Go's client repeats an unanswered keep-alive twice per second.
    waiting_since: HashMap<LeaseId, Instant>,
}

impl Unanswered {
    /// Returns the responses that may be sent, and keeps the other requests. One that is held back is renewed again, because
    /// clients count the TTL from the arrival of the response.
    fn settle(
        &mut self,
        renewals: Vec<Renewal>,
        now: Instant,
    ) -> Result<Vec<pb::LeaseKeepAliveResponse>, ApiError> {
        let before = std::mem::take(self);
        let (mut responses, mut is_held) = (Vec::new(), false);
        for (id, response) in renewals {
            match response {
                Some(response) if !is_held => responses.push(response),
                Some(_) => self.ids.push(id),
                None => {
                    let since = before.waiting_since.get(&id).copied().unwrap_or(now);
                    if now >= since + WAIT_TIMEOUT {
                        return Err(ApiError::TimedOut);
                    }
                    is_held |= now < since + OVERTAKE_AFTER;
                    self.waiting_since.insert(id, since);
                    self.ids.push(id);
                }
            }
        }
        Ok(responses)
    }
}

/// Renews leases as long as the client sends requests. All requests that have arrived are forwarded together, and
/// answered in order, except behind a lease that waits for long. The TTL of a missing lease is 0. At a shutdown, the stream
/// ends when it has nothing left to answer.
pub(crate) async fn keep_alive(mut call: StreamCall) -> Result<(), RpcError> {
    call.admit().await?;
    let (mut is_denied, mut has_answered, opened) = (false, false, Instant::now());
    let (mut unanswered, mut end) = (Unanswered::default(), None);
    loop {
        if !unanswered.ids.is_empty() {
            tokio::time::sleep(RETRY_PAUSE).await;
        } else if let Some(end) = end.take() {
            return if is_denied { Err(ApiError::PermissionDenied.into()) } else { end };
        } else if !is_denied {
            // The first request of a new stream may be on its way.
            let is_idle = || has_answered || opened.elapsed() >= FINISH_TIMEOUT;
            let next = poll_fn(|cx| match call.requests.poll_next::<pb::LeaseKeepAliveRequest>(cx) {
                Poll::Pending if call.shutdown.has_begun() && is_idle() => {
                    Poll::Ready(Err(ApiError::Stopped.into()))
                }
                poll => poll,
            });
            let Some(first) = next.await? else { return Ok(()) };
            unanswered.ids.push(LeaseId(first.id));
        }
        if end.is_none() {
            end = collect_buffered_keep_alives(&mut call.requests, &mut unanswered.ids).await;
        }
        let ids = &unanswered.ids;
        // After a refusal, only the requests that have already arrived are served.
        if ids.is_empty() {
            return Err(ApiError::PermissionDenied.into());
        }
        let renewals = match renew(call.shared.member.as_ref(), &call.caller, ids).await {
            // One of them has a key that the user may not write. The stream ends, but the others must not end with it.
            Err(ApiError::PermissionDenied) => {
                is_denied = true;
                let mut permitted = Vec::new();
                for id in ids.iter().filter(|_| ids.len() > 1) {
                    match renew(call.shared.member.as_ref(), &call.caller, &[*id]).await {
                        Err(ApiError::PermissionDenied) => {}
                        renewals => permitted.extend(renewals?),
                    }
                }
                permitted
            }
            renewals => renewals?,
        };
        for response in unanswered.settle(renewals, Instant::now())? {
            call.responses.write(&response)?;
        }
        call.responses.flush().await;
        has_answered = true;
    }
}

async fn renew(member: &dyn Member, caller: &Caller, ids: &[LeaseId]) -> Result<Vec<Renewal>, ApiError> {
    let reply = member.lease_keep_alive(caller, ids.to_vec()).await?;
    let header = Some(convert::header_to_proto(reply.header));
    let renewals = ids.iter().zip(reply.body);
    Ok(renewals
        .map(|(id, ttl)| (*id, ttl.map(|ttl| pb::LeaseKeepAliveResponse { header, id: id.0, ttl })))
        .collect())
}

/// Adds the requests that have already arrived. Returns the end of the stream, if it was reached.
async fn collect_buffered_keep_alives(
    requests: &mut RequestReader,
    ids: &mut Vec<LeaseId>,
) -> Option<Result<(), RpcError>> {
    let count_max = (ids.len() + KEEP_ALIVE_BATCH_MAX).min(UNANSWERED_MAX);
    poll_fn(|cx| {
        while ids.len() < count_max {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_overtake_only_a_lease_that_has_waited_for_long() {
        let (mut unanswered, start) = (Unanswered::default(), Instant::now());
        let mut round = |ms: u64, new: &[i64], waiting: &[i64]| {
            let ids = unanswered.ids.iter().map(|id| id.0).chain(new.iter().copied());
            let response = |id| pb::LeaseKeepAliveResponse { header: None, id, ttl: 10 };
            let renewals =
                ids.map(|id| (LeaseId(id), (!waiting.contains(&id)).then(|| response(id)))).collect();
            let responses = unanswered.settle(renewals, start + Duration::from_millis(ms));
            responses.map(|responses| responses.iter().map(|response| response.id).collect::<Vec<_>>())
        };
        assert_eq!(round(0, &[1, 2, 3], &[2]), Ok(vec![1]));
        assert_eq!(round(900, &[4], &[]), Ok(vec![2, 3, 4]));
        assert_eq!(round(2000, &[2, 3], &[2]), Ok(vec![]));
        assert_eq!(round(3000, &[2, 4], &[2]), Ok(vec![3, 4]));
        assert_eq!(round(3020, &[2, 5], &[2]), Ok(vec![5]));
        assert_eq!(round(9000, &[], &[2]), Err(ApiError::TimedOut));
    }
}
