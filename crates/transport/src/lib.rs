//! Communication between members: ordered streams of frames on two channels, and the HTTP API of the peer port.
//!
//! Each member opens one HTTP/2 connection per [`Channel`] to every other member, and sends frames only on these. So large
//! messages do not delay urgent ones. Frames are sent and received in batches. This crate checks which members may
//! connect ([`Config`], cluster and member ids), and never interprets the payload.
//!
//! INVARIANT: the frames of a channel arrive in the order in which they were sent. If some are lost, the sender is
//! notified by [`Inbox::unreachable`].
//! INVARIANT: a slow peer never blocks the sender. Frames that do not fit into its queue are dropped.

mod clock_probe;
mod config;
mod fetch;
mod frame;
mod handlers;
mod interface;
mod join;
mod peer_conn;
mod peer_headers;
mod pool;
mod port;
mod progress;
mod queue;
mod receiver;
mod remote_peer;
mod response_body;
mod sender;
mod state;
mod transport;

#[cfg(test)]
mod tests;

pub use config::Config;
pub use fetch::{
    DialFailure, FetchError, FullResponse, MemberList, Response, get_members, get_url, post_url,
};
pub use frame::{FRAME_BYTES_MAX, FrameDecoder, FrameEncoder, FrameError};
pub use handlers::{CONVERSION_PATH, INQUIRY_BYTES_MAX, RouteResponse, STATUS_PATH, members_json};
pub use interface::{Channel, Inbox, InquiryFuture, Peer, PeerApi, PeerHealth};
pub use join::{JoinRequest, JoinResult};
pub use peer_conn::{AddressError, set_local_address};
pub use peer_headers::HandshakeError;
pub use transport::Transport;
