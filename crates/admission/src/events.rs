//! Lets watches take turns while memory is short, because one change can make thousands of them encode a copy at once.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use memory::MemoryPressure;
use parking_lot::Mutex;

use crate::backlog::{ChargeKind, ChargedChunk, MemoryCharge};
use crate::{Permit, QueueKind, Request};

/// What unsent events need beside their data, as measured for gRPC: a frame of HTTP/2, and the owners of its chunk, charge and permit.
/// That is many times the size of a small event.
const SEND_OVERHEAD_BYTES: usize = 1536;

/// Events that count for their connection, until this and all chunks that carry it are dropped.
pub struct UnsentEvents(Arc<Mutex<(MemoryCharge, Option<Permit>)>>);

impl Request {
    /// Whether so many bytes of events have to wait for their turn. A few never do, if the client has taken all earlier ones.
    pub fn must_wait_to_send(&self, bytes: usize) -> bool {
        self.scheduler().clients.pressure() >= MemoryPressure::Wait
            && self.account.bytes_of(ChargeKind::Events) + bytes > QueueKind::UNQUEUED_RESPONSE_BYTES_MAX
    }

    /// Counts events that need not wait.
    pub fn count_events(&self, bytes: usize) -> UnsentEvents {
        let charge = self.account.charge_unsent(ChargeKind::Events, bytes + SEND_OVERHEAD_BYTES);
        UnsentEvents(Arc::new(Mutex::new((charge, None))))
    }

    /// Waits until `bytes` of events may be encoded. Those that are still `on_disk` always take turns, because a measurement
    /// would see them only after all streams had asked for theirs.
    pub async fn admit_events(&self, bytes: usize, on_disk: bool) -> UnsentEvents {
        let mut turn =
            pin!(self.acquire_with_held_memory(QueueKind::Events, bytes + SEND_OVERHEAD_BYTES, |_| 0));
        let mut permit = None;
        while on_disk || self.must_wait_to_send(bytes) {
            tokio::select! {
                granted = &mut turn => {
                    // The queue has a place for every stream.
                    permit = granted.ok();
                    break;
                }
                () = self.scheduler().clients.relieved.notified() => {}
            }
        }
        if let Some(permit) = &mut permit {
            let connection = self.new_memory_charge();
            permit.set_stall_handler(move || connection.close_connection());
        }
        let events = self.count_events(bytes);
        events.0.lock().1 = permit;
        events
    }
}

impl UnsentEvents {
    /// Counts further events that need not wait.
    pub fn add(&self, bytes: usize) {
        let (charge, _) = &mut *self.0.lock();
        charge.resize(charge.bytes + bytes);
    }

    /// Keeps them counted until `chunk` is sent.
    pub fn attach_to(&self, chunk: Bytes) -> Bytes {
        let (charge, permit) = &mut *self.0.lock();
        permit.take_if(|_| {
            charge.account.as_ref().is_some_and(|account| account.pool().pressure() == MemoryPressure::None)
        });
        permit.iter().for_each(Permit::record_progress);
        Bytes::from_owner(ChargedChunk { chunk, _charge: Arc::clone(&self.0) })
    }
}
