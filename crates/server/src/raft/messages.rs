//! Sends and receives Raft messages, as frames of the transport.
//!
//! INVARIANT: nothing here waits. What cannot be sent immediately is dropped, and Raft sends it again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_node::{Envelope, ReplicaHandle};
use telemetry::{Buckets, Counter, Histogram, Registry};
use transport::{Inbox, Transport};
use types::{MemberId, Term};

use crate::state::peer_registry::PeerRegistry;
use crate::state::status::SharedStatus;
use crate::state::ticket::{ReadTicket, WriteTicket};

/// Sends messages, one frame for each.
pub(crate) struct RaftSender {
    transport: Arc<Transport>,
    shared: Arc<SharedStatus>,
    heartbeat: Duration,
    last_heartbeat: parking_lot::Mutex<Option<(Term, Instant)>>,
    late_heartbeats: Counter,
}

impl RaftSender {
    pub(crate) fn new(
        transport: Arc<Transport>,
        shared: Arc<SharedStatus>,
        heartbeat: Duration,
        registry: &Registry,
    ) -> Self {
        let late_heartbeats = registry.counter(
            "etcd_server_heartbeat_send_failures_total",
            "Heartbeats that the leader sent more than two intervals after the previous one.",
            &[],
        );
        Self { transport, shared, heartbeat, last_heartbeat: parking_lot::Mutex::default(), late_heartbeats }
    }

    pub(crate) fn send(&self, messages: Vec<Envelope>) {
        let heartbeats = messages.iter().filter(|message| message.is_heartbeat()).count();
        if heartbeats > 0 {
            let (term, now) = (self.shared.term(), Instant::now());
            let last = self.last_heartbeat.lock().replace((term, now));
            if last.is_some_and(|(last_term, at)| last_term == term && now - at > 2 * self.heartbeat) {
                self.late_heartbeats.increment(heartbeats as u64);
            }
        }
        for message in messages {
            if message.is_append() {
                self.shared.v2_stats.count_append_sent(message.bytes());
            }
            let channel = match message.channel() {
                raft_node::PeerChannel::Vital => transport::Channel::Vital,
                raft_node::PeerChannel::Bulk => transport::Channel::Bulk,
            };
            self.transport.send(message.to, channel, message.encode());
        }
    }
}

/// Receives messages on the transport's thread, which then steps Raft.
pub(crate) struct RaftReceiver {
    me: MemberId,
    replica_handle: ReplicaHandle<WriteTicket, ReadTicket>,
    peers: Arc<PeerRegistry>,
    registry: Registry,
    round_trips: parking_lot::Mutex<Vec<(MemberId, Histogram)>>,
}

impl RaftReceiver {
    pub(crate) fn new(
        me: MemberId,
        replica_handle: ReplicaHandle<WriteTicket, ReadTicket>,
        peers: Arc<PeerRegistry>,
        registry: &Registry,
    ) -> Self {
        let (registry, round_trips) = (registry.clone(), parking_lot::Mutex::default());
        Self { me, replica_handle, peers, registry, round_trips }
    }
}

impl Inbox for RaftReceiver {
    fn receive(&self, from: MemberId, frames: Vec<Bytes>) {
        let mut messages = Vec::with_capacity(frames.len());
        for frame in frames {
            match Envelope::decode(from, self.me, frame) {
                Ok(message) => {
                    if message.is_append() {
                        self.peers.shared.v2_stats.count_append_received(message.bytes());
                    }
                    messages.push(message);
                }
                Err(error) => tracing::warn!(%from, %error, "ignored an unreadable message from a peer"),
            }
        }
        self.replica_handle.receive(messages);
    }

    fn reached(&self, peer: MemberId) {
        self.replica_handle.report_reached(peer);
    }

    fn unreachable(&self, peer: MemberId) {
        self.replica_handle.report_unreachable(peer);
        self.peers.changed.notify_one();
    }

    fn peer_down(&self, peer: MemberId) {
        self.replica_handle.report_peer_down(peer);
    }

    fn removed(&self, by: MemberId) {
        self.peers.report(lifecycle::state_machine::RunEvent::RemovalReported(by));
    }

    fn round_trip(&self, peer: MemberId, time: Duration) {
        self.peers.shared.v2_stats.record_round_trip(peer, time);
        let mut known = self.round_trips.lock();
        let at = known.iter().position(|(id, _)| *id == peer).unwrap_or_else(|| {
            let to = peer.to_string();
            let histogram = self.registry.histogram(
                "etcd_network_peer_round_trip_time_seconds",
                "Round-Trip-Time histogram between peers",
                &[("To", to.as_str())],
                Buckets::exponential(0.0001, 2.0, 16),
            );
            known.push((peer, histogram));
            known.len() - 1
        });
        if let Some((_, histogram)) = known.get(at) {
            histogram.record(time);
        }
    }
}
