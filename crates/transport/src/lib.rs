//! Communication between members: ordered streams of frames on two channels, and the HTTP API of the peer port.
//!
//! Each member opens one HTTP/2 connection per [`Channel`] to every other member, and sends frames only on these. So large
//! messages do not delay urgent ones. Frames are sent and received in batches. This crate checks which members may
//! connect (ids, and a [`Proof`] of their key), and never interprets the payload.
//!
//! INVARIANT: the frames of a channel arrive in the order in which they were sent. If some are lost, the sender is
//! notified by [`Inbox::unreachable`].
//! INVARIANT: a slow peer never blocks the sender. Frames that do not fit into its queue are dropped.

mod authentication;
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
mod proof;
mod queue;
mod receiver;
mod remote_peer;
mod response_body;
mod route;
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
pub use handlers::{INQUIRY_BYTES_MAX, RouteResponse, members_json};
pub use interface::{Channel, Inbox, InquiryFuture, Peer, PeerApi, PeerHealth};
pub use join::{JoinRequest, JoinResult};
pub use peer_conn::{AddressError, set_local_address};
pub use peer_headers::HandshakeError;
pub use proof::{PROOF_LEVEL, PeerKey, Proof, PublicKey, Statement};
pub use route::{CONVERSION_PATH, Route, STATUS_PATH};
pub use transport::Transport;
