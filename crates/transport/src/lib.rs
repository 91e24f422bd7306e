//! Communication between members: ordered streams of frames on two lanes, and the HTTP API of the peer port.
//!
//! Each member opens one HTTP/2 connection per [`Channel`] to every other member, and sends frames only on these. So large
//! messages do not delay urgent ones. Frames are sent and received in batches. This crate checks which members may
//! connect ([`Config`], cluster and member ids), and never interprets the payload.
//!
//! INVARIANT: the frames of a lane arrive in the order in which they were sent. If some are lost, the sender is
//! notified by [`Inbox::unreachable`].
//! INVARIANT: a slow peer never blocks the sender. Frames that do not fit into its queue are dropped.

mod clock_probe;
mod config;
mod fetch;
mod frame;
mod handlers;
mod peer_conn;
mod peer_headers;
mod pool;
mod port;
mod queue;
mod receiver;
mod remote_peer;
mod response_body;
mod sender;
mod socket;
mod transport;

#[cfg(test)]
mod tests;

use std::io;
use std::pin::Pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use types::{Index, MemberId, MemberRecord};

pub use config::Config;
pub use fetch::{FetchError, FullResponse, MemberList, Response, get_members, get_url};
pub use frame::{FRAME_BYTES_MAX, FrameDecoder, FrameEncoder, FrameError};
pub use handlers::{CONVERSION_PATH, INQUIRY_BYTES_MAX, members_json};
pub use peer_conn::{AddressError, set_local_address};
pub use peer_headers::HandshakeError;
pub use transport::Transport;

/// One of the two streams to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Channel {
    /// For urgent messages: votes, heartbeats, responses and small appends.
    Vital,
    /// For large messages.
    Bulk,
}

/// Another member and its URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The id of the member.
    pub id: MemberId,
    /// Its peer URLs, which are tried in turn.
    pub urls: Vec<String>,
}

/// Receives frames and events. All methods are called on the transport's own thread and must not block.
pub trait Inbox: Send + Sync + 'static {
    /// Frames have arrived from `from`: all that were available, in order within each lane.
    fn receive(&self, from: MemberId, frames: Vec<Bytes>);

    /// The vital lane to `peer` is connected. Called before anything is sent on it.
    fn reached(&self, peer: MemberId) {
        let _ = peer;
    }

    /// Frames to `peer` were lost, because its stream broke or its queue was full. Called once per incident. While
    /// frames continue to be dropped, it is called again, at most once per connection attempt.
    fn unreachable(&self, peer: MemberId);

    /// The stream to `peer` broke, and its port refuses connections: the process has ended, or is restarting. Called up
    /// to three times per broken stream, within a few heartbeats, because data that the peer sent before may be
    /// received after the first call. Not called if the machine or the network fails.
    fn peer_down(&self, peer: MemberId) {
        let _ = peer;
    }

    /// `by` reports that this member was removed from the cluster. Called at each connection attempt.
    fn removed(&self, by: MemberId);

    /// The measured round-trip time to `peer` on the vital lane.
    fn round_trip(&self, peer: MemberId, time: Duration) {
        let _ = (peer, time);
    }
}

/// The response to an inquiry, or `None` if this member cannot answer it at the moment.
pub type InquiryFuture = Pin<Box<dyn Future<Output = Option<Bytes>> + Send>>;

/// Provides the data for the HTTP API of the peer port.
pub trait PeerApi: Send + Sync + 'static {
    /// The body of `GET /version`.
    fn version(&self) -> String;

    /// The members of the cluster, for `GET /members`.
    fn members(&self) -> Vec<MemberRecord>;

    /// The last entry of etcd's log, if the data was converted from its data directory.
    fn converted(&self) -> Option<Index> {
        None
    }

    /// The id of that conversion, and the members that have not started since.
    fn conversion(&self) -> Option<(u64, Vec<MemberId>)> {
        None
    }

    /// Whether this id belongs to a removed member. Such ids are never reused.
    fn is_removed(&self, member: MemberId) -> bool;

    /// The rolling hash of everything applied up to `index`, if it is still available.
    fn fingerprint(&self, index: Index) -> Option<u64>;

    /// The hash of the stored content after the entry `index`, if it was computed and is still available.
    fn content_hash(&self, _index: Index) -> Option<u64> {
        None
    }

    /// The level that every member must support.
    fn cluster_level(&self) -> u32 {
        types::FIRST_LEVEL
    }

    /// Identifies the data that this member's cluster was restored from, or `None` while it has no data. Members with
    /// different hashes refuse each other.
    fn restore_hash(&self) -> Option<u64> {
        None
    }

    /// Answers an inquiry from another member, of at most [`INQUIRY_BYTES_MAX`] bytes.
    fn inquire(&self, question: Bytes) -> InquiryFuture;

    /// The encoded manifest of a snapshot that `visitor` may fetch, or `None` if it does not exist. May read files,
    /// because it is called on a thread where blocking is allowed.
    fn snapshot(&self, visitor: MemberId, id: &str) -> io::Result<Option<Bytes>>;

    /// Reads at most `length_max` bytes of a snapshot file from `offset` on. Empty at the end of the file, and `None`
    /// if the file does not exist. May read files, as above.
    fn snapshot_piece(
        &self,
        visitor: MemberId,
        id: &str,
        file: &str,
        offset: u64,
        length_max: usize,
    ) -> io::Result<Option<Bytes>>;
}

/// The connection status of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerHealth {
    /// The id of the peer.
    pub id: MemberId,
    /// When its vital lane was connected, if it still is.
    pub connected_since: Option<Instant>,
    /// The last round-trip time on the vital lane.
    pub round_trip: Option<Duration>,
    /// Total payload sent to it, in bytes.
    pub sent_bytes: u64,
    /// Total payload received from it, in bytes.
    pub received_bytes: u64,
    /// Total number of times that its vital lane broke.
    pub losses: u64,
    /// Total number of dropped frames to it.
    pub dropped_frames: u64,
}
