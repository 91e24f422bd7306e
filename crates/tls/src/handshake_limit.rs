//! Limits the number of concurrent handshakes. Above the limit, the oldest one is dropped.
//!
//! A normal handshake takes milliseconds, while an attacker's connection would occupy its slot until the time limit.
//! With many slots, normal handshakes complete even among thousands of such connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The slots for handshakes of one listener.
#[derive(Debug)]
pub(crate) struct HandshakeLimit {
    slots_max: usize,
    slots: Mutex<ActiveHandshakes>,
}

#[derive(Debug, Default)]
struct ActiveHandshakes {
    next: u64,
    taken: BTreeMap<u64, Arc<Notify>>,
}

/// The slot of one handshake, released on drop.
#[derive(Debug)]
pub(crate) struct HandshakeSlot<'a> {
    handshake_limit: &'a HandshakeLimit,
    number: u64,
    eviction: Arc<Notify>,
}

impl HandshakeLimit {
    pub(crate) fn new(places_max: usize) -> Self {
        Self { slots_max: places_max.max(1), slots: Mutex::default() }
    }

    /// Takes a slot. If all are taken, the oldest handshake loses its slot.
    pub(crate) fn acquire(&self) -> HandshakeSlot<'_> {
        let mut slots = self.slots.lock();
        if slots.taken.len() >= self.slots_max
            && let Some((_, oldest)) = slots.taken.pop_first()
        {
            oldest.notify_one();
        }
        let number = slots.next;
        slots.next += 1;
        let eviction = Arc::new(Notify::new());
        slots.taken.insert(number, Arc::clone(&eviction));
        drop(slots);
        HandshakeSlot { handshake_limit: self, number, eviction }
    }
}

impl HandshakeSlot<'_> {
    /// Completes when the slot is lost.
    pub(crate) async fn wait_evicted(&self) {
        self.eviction.notified().await;
    }
}

impl Drop for HandshakeSlot<'_> {
    fn drop(&mut self) {
        self.handshake_limit.slots.lock().taken.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn full_limit_evicts_oldest_handshake() {
        let handshake_limit = HandshakeLimit::new(2);
        let is_lost = |slot: &HandshakeSlot<'_>| {
            let lost = pin!(slot.wait_evicted());
            lost.poll(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        let (first, second) = (handshake_limit.acquire(), handshake_limit.acquire());
        assert!(!is_lost(&first) && !is_lost(&second));
        let third = handshake_limit.acquire();
        assert!(is_lost(&first) && !is_lost(&second) && !is_lost(&third));
        drop(second);
        let fourth = handshake_limit.acquire();
        assert!(!is_lost(&third) && !is_lost(&fourth));
        drop(first);
        assert_eq!(handshake_limit.slots.lock().taken.len(), 2);
    }
}
