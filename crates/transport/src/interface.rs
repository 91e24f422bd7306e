//! What the transport and its owner exchange: peers, their health, and the callbacks that the owner implements.

use std::io;
use std::pin::Pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::watch;
use types::{Index, MemberId, MemberRecord};

use crate::Proof;
use crate::join::{JoinRequest, JoinResult};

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
    /// Frames have arrived from `from`: all that were available, in order within each channel.
    fn receive(&self, from: MemberId, frames: Vec<Bytes>);

    /// A channel to `peer` is connected. Called before anything is sent on it.
    fn reached(&self, peer: MemberId) {
        let _ = peer;
    }

    /// Frames to `peer` were lost, because its stream broke or its queue was full. Called once per incident. While
    /// frames continue to be dropped, it is called again, at most once per connection attempt.
    fn unreachable(&self, peer: MemberId);

    /// The stream to `peer` broke, and its port refuses connections: the process has ended, or is restarting. Called up
    /// to three times per broken stream, within a few heartbeats, because data that the peer sent before may be
    /// received after the first call. Not called if the machine or the network fails.
    fn peer_down(&self, _peer: MemberId) {}

    /// `by` reports that this member was removed from the cluster. Called at each connection attempt.
    fn removed(&self, by: MemberId);

    /// The measured round-trip time to `peer` on the vital channel.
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
    fn converted(&self) -> Option<Index>;

    /// The id of that conversion, and the members that have not started since.
    fn etcd_conversion_status(&self) -> Option<(u64, Vec<MemberId>)>;

    /// Whether this id belongs to a removed member. Such ids are never reused.
    fn is_removed(&self, member: MemberId) -> bool;

    /// Whether `proof` is by the key of `member`, or without a proof, whether that member has no key. If not, its key is fetched
    /// again. Must not block.
    fn authenticate(&self, member: MemberId, proof: Option<&Proof>) -> bool;

    /// Changes when [`Self::authenticate`] may have another result.
    fn key_changes(&self) -> watch::Receiver<()>;

    /// The rolling hash of everything applied up to `index`, if it is still available.
    fn fingerprint(&self, index: Index) -> Option<u64>;

    /// The hash of the stored content after the entry `index`, if it was computed and is still available.
    fn content_hash(&self, index: Index) -> Option<u64>;

    /// The page of the hashes of simple tokens that a query string asks for, if there is one. Must not block.
    fn token_hashes(&self, query: &str) -> Option<Bytes>;

    /// The level that every member must support.
    fn cluster_level(&self) -> u32;

    /// Identifies the data that this member's cluster was restored from, or `None` while it has no data. Members with
    /// different hashes refuse each other.
    fn restore_hash(&self) -> Option<u64>;

    /// This member's history. Members whose histories conflict refuse each other.
    fn history(&self) -> Option<types::HistoryState>;

    /// The JSON at [`crate::STATUS_PATH`].
    fn status(&self) -> Option<String>;

    /// Somebody has sent this status to [`crate::STATUS_PATH`], perhaps with a signature. Must not block.
    fn receive_announcement(&self, status: &[u8], signature: &str);

    /// What this member tells the other end of each stream. It must fit into a header.
    fn handshake(&self) -> Option<String>;

    /// Has the last word on a stream from or to `peer`, whose history and [`Self::handshake`] these are. Must not block.
    fn admit_stream(
        &self,
        peer: MemberId,
        history: Option<types::HistoryState>,
        handshake: Option<&str>,
    ) -> Result<(), Box<dyn std::error::Error>>;

    /// A stream with this handshake was refused, because `peer`, which has proven its key, is a removed member.
    fn removed_peer_connected(&self, peer: MemberId, handshake: &str);

    /// Adds a member without data. Nothing but the connection proves who asks. `None` if that is not enabled.
    fn join(&self, request: JoinRequest) -> Option<Pin<Box<dyn Future<Output = JoinResult> + Send>>>;

    /// Answers an inquiry from another member, of at most [`crate::INQUIRY_BYTES_MAX`] bytes.
    fn inquire(&self, inquiry: Bytes) -> InquiryFuture;

    /// The encoded manifest of a snapshot that `member` may fetch, or `None` if it does not exist. May read files,
    /// because it is called on a thread where blocking is allowed.
    fn snapshot(&self, member: MemberId, id: &str) -> io::Result<Option<Bytes>>;

    /// Reads at most `length_max` bytes of a snapshot file from `offset` on. Empty at the end of the file, and `None`
    /// if the file does not exist. May read files, as above.
    fn snapshot_piece(
        &self,
        member: MemberId,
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
    /// When its vital channel was connected, if it still is.
    pub connected_since: Option<Instant>,
    /// The last round-trip time on the vital channel.
    pub round_trip: Option<Duration>,
    /// Total payload sent to it, in bytes.
    pub sent_bytes: u64,
    /// Total payload received from it, in bytes.
    pub received_bytes: u64,
    /// Total number of times that its vital channel broke.
    pub losses: u64,
    /// Total number of dropped frames to it.
    pub dropped_frames: u64,
}
