//! The HTTP/2 connections to one member. Another one is opened when all are full.
//!
//! A call beyond a server's limit of streams would wait until another ends, which keep-alives and locks may never do.

use std::sync::{Arc, Weak};

use hyper::client::conn::http2::SendRequest;
use parking_lot::Mutex;

use crate::body::Body;
use crate::grpc::leader_stream::LeaderStream;

/// The calls on one connection: the least that RFC 9113 recommends to allow. nginx allows 128.
const STREAMS_MAX: usize = 100;

#[derive(Default)]
pub(super) struct Pool {
    connections: Mutex<Vec<Connection>>,
    /// Held while a connection is opened.
    pub(super) dialing: tokio::sync::Mutex<()>,
    pub(super) leader_stream: Mutex<Weak<LeaderStream>>,
}

struct Connection {
    sender: SendRequest<Body>,
    /// Each call has a copy.
    active_calls: StreamSlot,
    is_used: bool,
}

/// The slot of a call on a connection.
#[derive(Clone, Default)]
pub(super) struct StreamSlot(Arc<()>);

impl Connection {
    fn active_calls(&self) -> usize {
        Arc::strong_count(&self.active_calls.0) - 1
    }
}

impl Pool {
    /// A slot on the first connection that has one.
    pub(super) fn take_slot(&self) -> Option<(SendRequest<Body>, StreamSlot)> {
        let mut connections = self.connections.lock();
        let free = connections
            .iter_mut()
            .find(|open| open.active_calls() < STREAMS_MAX && !open.sender.is_closed())?;
        free.is_used = true;
        Some((free.sender.clone(), free.active_calls.clone()))
    }

    /// Adds a connection, and returns a slot on it.
    pub(super) fn add_connection(&self, sender: SendRequest<Body>) -> StreamSlot {
        let calls = StreamSlot::default();
        self.connections.lock().push(Connection { sender, active_calls: calls.clone(), is_used: true });
        calls
    }

    /// Gives the connection of `slot` no further calls. It closes after its last one.
    pub(super) fn retire_connection(&self, slot: &StreamSlot) {
        self.connections.lock().retain(|open| !Arc::ptr_eq(&open.active_calls.0, &slot.0));
    }

    /// Like [`Self::retire_connection`], for all connections.
    pub(super) fn retire_all(&self) {
        self.connections.lock().clear();
    }

    /// Closes the connections that have had no call since the last time.
    pub(super) fn close_unused(&self) {
        let is_needed = |open: &mut Connection| std::mem::take(&mut open.is_used) || open.active_calls() > 0;
        self.connections.lock().retain_mut(|open| is_needed(open) && !open.sender.is_closed());
    }
}
