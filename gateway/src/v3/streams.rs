//! Selects the future that runs a streaming call, and does what all of them need at the start.

use std::sync::Arc;

use admission::Request;
use api::{ApiError, Caller, Code, WatchStream};
use prost::Message;

use crate::rpc::Rpc;
use crate::status::RpcError;
use crate::stream::{CallFuture, StreamCall};
use crate::v3::audit::{Audited, end_call};
use crate::v3::{health, lease, lock, maintenance, reflection, watch};

/// The future that runs a call.
pub(crate) fn start_call(call: StreamCall) -> CallFuture {
    // Watches check for a leader themselves.
    let needs_leader = call.metadata.requires_leader() && call.rpc != Rpc::Watch;
    let running = if needs_leader { require_leader(call) } else { dispatch_stream_call(call) };
    let Some(record) = audit::current() else { return running };
    Box::pin(record.scope(async move {
        let outcome = running.await;
        end_call(outcome.as_ref().err());
        outcome
    }))
}

/// Ends the call if there is no leader. A watch stream without watches reports this.
fn require_leader(call: StreamCall) -> CallFuture {
    let shared = Arc::clone(&call.shared);
    let running = dispatch_stream_call(call);
    Box::pin(async move {
        shared.member.wait_for_election().await;
        let mut leader = shared.member.watch(Caller::PUBLIC, true)?;
        tokio::select! {
            biased;
            outcome = running => outcome,
            lost = wait_leader_lost(leader.as_mut()) => Err(lost.into()),
        }
    })
}

async fn wait_leader_lost(leader: &mut dyn WatchStream) -> ApiError {
    loop {
        if let Err(error) = leader.next().await {
            return error;
        }
    }
}

/// Each future has a box of its own size, because there can be very many calls of one kind.
fn dispatch_stream_call(call: StreamCall) -> CallFuture {
    match call.rpc {
        Rpc::Watch => Box::pin(watch::serve(call)),
        Rpc::LeaseKeepAlive => Box::pin(lease::keep_alive(call)),
        Rpc::Observe => in_request_scope(lock::observe(call)),
        Rpc::RangeStream => in_request_scope(maintenance::range_stream(call)),
        Rpc::Snapshot => in_request_scope(maintenance::snapshot(call)),
        Rpc::HealthWatch => Box::pin(health::watch(call)),
        Rpc::Reflection | Rpc::OldReflection => Box::pin(reflection::serve(call)),
        other => Box::pin(async move { Err(RpcError::unimplemented(other.service_and_method().1)) }),
    }
}

/// Keeps a call that needs the scheduler within its request, after the head of its response has been sent.
fn in_request_scope(call: impl Future<Output = Result<(), RpcError>> + Send + 'static) -> CallFuture {
    match Request::current() {
        Some(request) => Box::pin(request.scope(call)),
        None => Box::pin(call),
    }
}

impl StreamCall {
    /// Checks whether the call can start. Drops its metadata, since a stream lives long and needs little of it.
    pub(crate) async fn admit(&mut self) -> Result<(), RpcError> {
        let metadata = std::mem::take(&mut self.metadata);
        let member = self.shared.member.as_ref();
        // A learner only supports snapshots.
        if member.is_learner() && self.rpc != Rpc::Snapshot {
            return Err(ApiError::LearnerUnsupported.into());
        }
        self.shared.metrics.count_stream_start(metadata.api_version());
        member.wait_for_token(&self.caller).await;
        if metadata.requires_leader() {
            // The clients of a leader that has gone arrive during the election, and Go's would give up their watches.
            member.wait_for_election().await;
        }
        metadata.check_api_version_and_leader(member)
    }

    /// The request of a call that has exactly one.
    pub(crate) async fn single_request<Q: Message + Default + Audited>(&mut self) -> Result<Q, RpcError> {
        self.requests.next().await?.inspect(Q::record).ok_or_else(|| RpcError::new(Code::Internal, "EOF"))
    }
}
