//! The configuration of the transport, and the time limits that are derived from it.

use std::sync::Arc;
use std::time::Duration;

use types::{ClusterId, MemberId};

use crate::PeerKey;

/// Minimum interval of pings. It is frequent enough even if heartbeats are slow.
const PING_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Maximum interval of pings.
const PING_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A connection is never closed after less than this time without a response.
const PEER_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// After this many heartbeat intervals without a response a connection is closed, but see [`PEER_TIMEOUT_MIN`].
const PEER_TIMEOUT_HEARTBEATS: u32 = 10;
/// Maximum pause between connection attempts.
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The round trips of a request on a new connection: TCP to a proxy and from it, TLS, the request, and two for the peer to ask a quorum.
pub(crate) const REQUEST_ROUND_TRIPS: u32 = 6;
/// The share of one transfer in a link of 512 kbit/s that carries four.
const BYTES_PER_SECOND_MIN: f64 = 16_000.0;

/// The time that so many bytes need on the slowest link.
pub(crate) fn transfer_time_max(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND_MIN)
}

/// Time limit for the TLS handshake, and again for the first response. Each takes up to two round trips, because a TCP proxy
/// accepts a connection before it has opened its own.
pub(crate) fn handshake_timeout(dial_timeout: Duration) -> Duration {
    2 * dial_timeout
}

/// The configuration of the transport.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster. Only its members are accepted.
    pub cluster: ClusterId,
    /// The id of this member.
    pub member: MemberId,
    /// The key by which it proves that id.
    pub key: PeerKey,
    /// The server version that this member reports, in etcd's numbering, such as `3.5.0`.
    pub version: String,
    /// The peer URLs of this member, for peers that do not know it yet.
    pub peer_urls: Vec<String>,
    /// The heartbeat interval. Other intervals are derived from it.
    pub heartbeat: Duration,
    /// Maximum size of the send queue per peer and channel, in bytes. A single larger frame is also accepted.
    pub queue_bytes_max: usize,
    /// The TLS configuration for https URLs. Without it, connections to them fail.
    pub tls: Option<Arc<tls::Client>>,
}

impl Config {
    /// The default of `queue_bytes_max`.
    pub const QUEUE_BYTES_MAX: usize = 64 << 20;

    /// A connection is closed after this time without a response.
    pub(crate) fn peer_timeout(&self) -> Duration {
        (self.heartbeat * PEER_TIMEOUT_HEARTBEATS).max(PEER_TIMEOUT_MIN)
    }

    /// The interval of pings.
    pub(crate) fn ping_interval(&self) -> Duration {
        (self.heartbeat * 5).clamp(PING_INTERVAL_MIN, PING_INTERVAL_MAX)
    }

    /// The pause after the first failed connection attempt. It doubles up to [`BACKOFF_MAX`].
    pub(crate) fn backoff_min(&self) -> Duration {
        self.heartbeat.min(BACKOFF_MAX)
    }

    /// Time limit for a TCP connection, which takes one round trip.
    pub(crate) fn dial_timeout(&self) -> Duration {
        (self.heartbeat * PEER_TIMEOUT_HEARTBEATS).clamp(BACKOFF_MAX, Duration::from_secs(5))
    }
}
