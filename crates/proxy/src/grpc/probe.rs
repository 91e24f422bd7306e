//! Finds out whether a member works, by a linearizable read.
//!
//! A member that was just cut off still names a leader, but cannot answer that. A serializable read tells it from one that
//! hangs. A refusal of the anonymous caller comes after the read index, so it counts as an answer.

use std::pin::pin;
use std::sync::Arc;

use api::Code;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use proto::etcdserverpb::RangeRequest;
use tokio::time::{Instant, timeout, timeout_at};

use crate::grpc::pool::Pool;
use crate::grpc::relay::encode_frame;
use crate::grpc::upstream::{self, HAS_LEADER, Upstream};
use crate::loop_detection::LOOP_ERROR;
use crate::members::{Health, Member, PROBE_TIME_MAX, ProbeResult};

pub(super) async fn probe_member(upstream: &Upstream, member: &Arc<Member<Pool>>) -> ProbeResult {
    member.connections.close_unused();
    // Before the probe's timeout, so that the cause can be reported.
    let began = Instant::now();
    let end = began + PROBE_TIME_MAX * 9 / 10;
    upstream.acquire_stream_slot(member).await.map_err(|reason| (Health::Unreachable, reason))?;
    // A new connection has taken at least two round trips, and the read gets as long. Otherwise it would be retired unused.
    let end = end.max(Instant::now() + began.elapsed().max(PROBE_TIME_MAX / 2));
    let mut linearizable = pin!(probe_with_range(upstream, member, false));
    if let Ok(probed) = timeout(PROBE_TIME_MAX / 4, &mut linearizable).await {
        return probed;
    }
    let mut is_reachable = false;
    let serializable = async {
        is_reachable =
            !matches!(probe_with_range(upstream, member, true).await, Err((Health::Unreachable, _)));
        std::future::pending().await
    };
    let either = async {
        tokio::select! {
            probed = linearizable => probed,
            never = serializable => never,
        }
    };
    if let Ok(probed) = timeout_at(end, either).await {
        return probed;
    }
    if is_reachable {
        return Err((Health::Slow, "it does not answer linearizable reads".to_owned()));
    }
    // If its machine comes back, TCP would take long to notice on these.
    member.connections.retire_all();
    Err((Health::Unreachable, "it does not answer".to_owned()))
}

async fn probe_with_range(
    upstream: &Upstream,
    member: &Arc<Member<Pool>>,
    serializable: bool,
) -> ProbeResult {
    let method = upstream::find_method("/etcdserverpb.KV/Range").expect("it is in the .proto files");
    // A member's audit log leaves out an empty range without a token.
    let key = Bytes::from_static(b"a");
    let request =
        RangeRequest { range_end: key.clone(), key, count_only: true, serializable, ..Default::default() };
    let mut headers = HeaderMap::new();
    if !serializable {
        headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
    }
    // Nobody sees the response, so it does not matter whom the member takes the proxy for.
    let reply = upstream.send_unary(member, method, headers, encode_frame(&request), |_| false).await;
    match reply.map_err(|error| (Health::Unreachable, error.reason))?.error() {
        None => Ok(()),
        Some(error) if error.text == LOOP_ERROR => Err((Health::Loop, LOOP_ERROR.to_owned())),
        Some(error)
            if matches!(
                error.code,
                Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated
            ) =>
        {
            Ok(())
        }
        Some(error) => Err((Health::NoLeader, error.text.into_owned())),
    }
}
