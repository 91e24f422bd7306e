//! Memory for a response of a stream that has to be handed to its connection in one piece.
//!
//! It waits in the queues for responses, as a range of that size does. But nothing of it is freed before all of it is sent, and one
//! change makes all watches wait at once. So a client that takes nothing is closed much sooner than one with a range.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::backlog::{ChargeKind, ChargedChunk, MemoryAccount};
use crate::{Permit, QueueKind, Request};

/// With the time to build the response and to notice the stall, others wait for less than five seconds.
const STALL_TIMEOUT: Duration = Duration::from_millis(3500);
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The memory plan has room for a response of this size, if it fits into its queue.
const PLANNED_BYTES_MAX: usize = 16 << 20;
/// A larger one leaves so many steps of the memory free, as a large range does.
const FREE_STEPS_MIN: usize = 3;

/// The memory for one response, until the client has all of it.
#[derive(Debug)]
#[non_exhaustive]
pub struct WholeResponse {
    account: Arc<MemoryAccount>,
    permit: Permit,
}

impl Request {
    /// Waits until a response of `bytes` may be built in one piece. `None` if the member cannot hold it.
    pub async fn reserve_whole_response(&self, bytes: usize) -> Option<WholeResponse> {
        let scheduler = self.scheduler();
        if bytes > scheduler.response_bytes() {
            return None;
        }
        let queue = QueueKind::for_response(bytes).unwrap_or(QueueKind::SmallResponses);
        let mut permit = self.acquire_with_held_memory(queue, bytes, |_| 0).await.ok()?;
        let planned = scheduler.permit_pool(queue).stats().capacity;
        if bytes > planned.clamp(QueueKind::MEDIUM_RESPONSE_BYTES_MAX, PLANNED_BYTES_MAX)
            && !scheduler.clients.leaves_steps_free(bytes, FREE_STEPS_MIN)
        {
            return None;
        }
        permit.charge = self.account.charge(ChargeKind::Reserved, bytes);
        Some(WholeResponse { account: Arc::clone(&self.account), permit })
    }
}

impl WholeResponse {
    /// Keeps the memory reserved until `response` is sent.
    pub fn attach_to(mut self, response: Bytes) -> Bytes {
        self.permit.charge = self.account.charge_unsent(ChargeKind::Responses, self.permit.amount());
        let reservation = Arc::new(self);
        tokio::spawn(close_when_stalled(Arc::downgrade(&reservation)));
        Bytes::from_owner(ChargedChunk { chunk: response, _charge: reservation })
    }
}

async fn close_when_stalled(reservation: Weak<WholeResponse>) {
    loop {
        tokio::time::sleep(STALL_CHECK_INTERVAL).await;
        let Some(reservation) = reservation.upgrade() else { return };
        let WholeResponse { account, permit } = &*reservation;
        if account.stalled_for(Instant::now()) >= STALL_TIMEOUT && permit.has_waiters() {
            tracing::warn!(
                client = %account.address,
                bytes = permit.amount(),
                "disconnected a client that does not read a large watch response, because others wait for its memory"
            );
            return account.close();
        }
    }
}
