//! What is left of a request when its connection becomes a WebSocket.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::header::HeaderMap;
use hyper::upgrade::OnUpgrade;

/// The call that a connection serves after it has become a WebSocket.
#[derive(Debug)]
pub(crate) struct WebSocketUpgrade {
    /// The path without the version prefix.
    pub(crate) path: String,
    pub(crate) query: Option<String>,
    pub(crate) headers: HeaderMap,
    pub(crate) upgrade: OnUpgrade,
    pub(crate) next_frame_length: NextFrameLength,
}

/// Lets a call tell its WebSocket the length of a line that it will write in parts.
#[derive(Clone, Debug, Default)]
pub(crate) struct NextFrameLength(Arc<AtomicUsize>);

impl NextFrameLength {
    /// All earlier lines must have been taken by the connection. `bytes` does not count the line break.
    pub(crate) fn announce(&self, bytes: usize) {
        self.0.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn take(&self) -> Option<usize> {
        Some(self.0.swap(0, Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }
}
