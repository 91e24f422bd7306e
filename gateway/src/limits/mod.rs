//! The resource limits of connections and requests. The limits for single requests that operators can set
//! (`--max-request-bytes`, `--max-txn-ops`) belong to the member.

pub(crate) mod call_limit;
pub(crate) mod connection_limit;
pub(crate) mod memory;
pub(crate) mod value_count;

use std::time::Duration;

/// A body of up to this size waits only while memory is short. It is also what counts as progress.
pub(crate) const STEP_BYTES: usize = 64 * 1024;
/// A stream reuses smaller buffers. Larger ones are released with their data, because idle buffers are not counted.
pub(crate) const REUSED_BYTES_MAX: usize = 4 * 1024;

/// The gateway's limits. The program uses [`Limits::default`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of connections. Further ones wait in the listener's backlog.
    pub connections_max: usize,
    /// Maximum size of a request's head in bytes, at least 8 KiB. Above it: 431, or a refused stream in HTTP/2.
    pub header_bytes_max: u32,
    /// Maximum time from the first to the last byte of a head (HTTP/1). After that, the connection is closed.
    pub header_time_max: Duration,
    /// Maximum size of a body outside of gRPC in bytes, unless the member allows larger requests. Above it, v2 answers
    /// 400 with code 210, and JSON answers 429 with code 8.
    pub body_bytes_max: usize,
    /// Maximum time for the next 64 KiB of a body, or of the message of a gRPC call, to arrive. After that, the request is rejected.
    pub body_time_max: Duration,
    /// Maximum number of bytes to read of an unwanted body before its request is rejected. Reading it ensures that the
    /// client gets the response. Above it, the response is sent immediately.
    pub discard_bytes_max: usize,
    /// Maximum time for reading an unwanted body.
    pub discard_time_max: Duration,
    /// Maximum size of all large request bodies in bytes. Above it, they wait.
    pub arriving_bytes_max: usize,
    /// The time in which an incomplete request must receive another 64 KiB, if others wait for its memory.
    pub arriving_patience: Duration,
    /// Maximum number of calls and streams in progress, not counting the first one of each connection. Above it: "too
    /// many requests".
    pub calls_max: usize,
    /// Maximum size of the largest responses that clients have not received yet. Smaller ones have a half, a quarter and
    /// an eighth of it. Above it, requests wait.
    pub leaving_bytes_max: usize,
    /// The time in which a client must receive another 64 KiB of a response, if others wait for its memory.
    pub leaving_patience: Duration,
    /// Maximum size of everything else that waits for clients: requests and responses of streams, small responses, and
    /// the heads of running calls. Above it, the connection that holds most is closed.
    pub backlog_bytes_max: usize,
    /// Maximum number of watches on one stream. Further ones are rejected.
    pub watches_max: usize,
    /// Some HTTP/1 clients end their side of the connection after their request, and still wait for the response. If they
    /// get nothing for this time, they count as gone. Clients that have closed both sides do so at once.
    pub half_closed_time_max: Duration,
    /// Maximum time without traffic on an HTTP/1 connection without a request. After that, it is closed.
    /// A WebSocket whose call has ended gets as long to read the rest.
    pub idle_time_max: Duration,
    /// Maximum number of concurrent streams on an HTTP/2 connection. The client waits before it opens more.
    pub streams_max: u32,
    /// The number of bytes that a client can send in advance on one stream (HTTP/2). An upload that waits holds that many,
    /// and one from far away needs a round trip for that many.
    pub stream_window_bytes: u32,
    /// The number of bytes that a client can send in advance on a connection (HTTP/2). Its waiting uploads may
    /// use up at most three quarters, so that its other calls go on. The h2 crate closes a connection if too many small
    /// frames wait to be read, and that limit is proportional to this one.
    pub connection_window_bytes: u32,
    /// Maximum number of streams that a client canceled before they were accepted. Legitimate clients may cancel a
    /// thousand calls at once. More are treated as an attack (CVE-2023-44487), and the connection is closed.
    pub pending_resets_max: usize,
    /// Maximum number of streams with errors of the client, per connection. After that, the connection is closed.
    pub broken_streams_max: usize,
    /// The time after which an idle HTTP/2 connection is pinged, like etcd's `--grpc-keepalive-interval`.
    pub ping_after: Duration,
    /// Maximum time for the response to a ping. After that, the connection is closed.
    pub ping_time_max: Duration,
    /// Slower requests are logged, like with etcd's `--warning-unary-request-duration`.
    pub slow_after: Duration,
    /// Whether gRPC calls are timed by method, like with etcd's `--metrics=extensive`.
    pub times_by_method: bool,
    /// Whether no request is refused for a part that has no effect, as in etcd.
    pub is_lenient: bool,
    /// Maximum time for requests in progress to finish at shutdown. After that, their connections are closed.
    pub drain_time_max: Duration,
}

impl Limits {
    pub(crate) fn scheduler_config(&self) -> admission::Config {
        admission::Config {
            upload_bytes: self.arriving_bytes_max,
            // A connection gets half of this, and a waiter counts for at least what it leaves unread.
            upload_queued_bytes: self.connection_window_bytes as usize / 2 * 3,
            response_bytes: self.leaving_bytes_max,
            backlog_bytes: self.backlog_bytes_max,
            stall_timeout: self.leaving_patience,
        }
    }

    /// Maximum number of connections to the listeners for metrics, in addition to [`Self::connections_max`].
    pub fn metrics_connections_max(&self) -> usize {
        (self.connections_max / 16).clamp(8, 256)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 20_000,
            header_bytes_max: 128 * 1024,
            header_time_max: Duration::from_secs(30),
            body_bytes_max: 10 * 1024 * 1024,
            body_time_max: Duration::from_mins(1),
            arriving_bytes_max: 64 * 1024 * 1024,
            arriving_patience: Duration::from_secs(30),
            calls_max: 100_000,
            leaving_bytes_max: 256 * 1024 * 1024,
            leaving_patience: Duration::from_secs(30),
            backlog_bytes_max: 256 * 1024 * 1024,
            watches_max: 1_000_000,
            discard_bytes_max: 16 * 1024 * 1024,
            discard_time_max: Duration::from_secs(5),
            half_closed_time_max: Duration::from_secs(1),
            idle_time_max: Duration::from_mins(5),
            streams_max: 100_000,
            stream_window_bytes: 512 * 1024,
            connection_window_bytes: 384 * 1024 * 1024,
            pending_resets_max: 20_000,
            broken_streams_max: 1_000_000,
            ping_after: Duration::from_hours(2),
            ping_time_max: Duration::from_secs(20),
            slow_after: Duration::from_millis(300),
            times_by_method: false,
            is_lenient: false,
            drain_time_max: Duration::from_secs(5),
        }
    }
}
