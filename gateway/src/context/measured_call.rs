//! Counts and times unary calls, also those whose clients give up: they are the slow ones.

use std::time::{Duration, Instant};

use api::Code;
use http::StatusCode;

use crate::context::GatewayState;
use crate::rpc::Rpc;

/// A v3 call in progress. If it is dropped without [`MeasuredCall::end`], its client has disconnected.
pub(crate) struct MeasuredCall<'a> {
    shared: &'a GatewayState,
    rpc: Rpc,
    began: Instant,
    /// A client that leaves after this time has given up on the member.
    deadline_after: Duration,
    code: Option<usize>,
}

impl<'a> MeasuredCall<'a> {
    pub(crate) fn start(shared: &'a GatewayState, rpc: Rpc, time_left: Option<Duration>) -> Self {
        shared.metrics.for_rpc(rpc).count_started_call();
        // The client's timer started earlier than this one.
        let deadline_after = time_left.map_or(Duration::MAX, |left| left / 2).min(shared.limits.slow_after);
        Self { shared, rpc, began: Instant::now(), deadline_after, code: None }
    }

    /// Reports the code with which the call ended; `None` is OK.
    pub(crate) fn end(mut self, code: Option<Code>) {
        self.code = Some(code.map_or(0, |code| code as usize));
    }
}

impl Drop for MeasuredCall<'_> {
    fn drop(&mut self) {
        let (metrics, took) = (self.shared.metrics.for_rpc(self.rpc), self.began.elapsed());
        let left = if took >= self.deadline_after && !self.rpc.is_blocking() {
            Code::DeadlineExceeded
        } else {
            Code::Canceled
        };
        metrics.count_handled_call(self.code.unwrap_or(left as usize));
        metrics.record_duration(took);
        self.shared.log_if_slow(&metrics.method, took);
    }
}

/// A v2 request in progress, other than a wait. If it is dropped without a status, it has failed.
pub(crate) struct MeasuredV2Call<'a> {
    shared: &'a GatewayState,
    method: &'a str,
    began: Instant,
    status: StatusCode,
}

impl<'a> MeasuredV2Call<'a> {
    pub(crate) fn start(shared: &'a GatewayState, method: &'a str) -> Self {
        Self { shared, method, began: Instant::now(), status: StatusCode::INTERNAL_SERVER_ERROR }
    }

    pub(crate) fn end(mut self, status: StatusCode) {
        self.status = status;
    }
}

impl Drop for MeasuredV2Call<'_> {
    fn drop(&mut self) {
        let took = self.began.elapsed();
        self.shared.log_if_slow(self.method, took);
        if self.status.is_success() {
            self.shared.metrics.v2.record_success(self.method, took.as_secs_f64());
        } else {
            self.shared.metrics.v2.count_failure(self.method, self.status);
        }
    }
}
