//! What is left of a request when its connection becomes a WebSocket.

use http::header::HeaderMap;
use hyper::upgrade::OnUpgrade;

/// The call that a connection serves after it has become a WebSocket.
#[derive(Debug)]
pub(crate) struct WebSocketUpgrade {
    /// The path without the version prefix.
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) upgrade: OnUpgrade,
}
