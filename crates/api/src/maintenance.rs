//! Requests for maintenance.

use std::fmt;

use async_trait::async_trait;
use bytes::Bytes;
use types::{RangeReply, Secret};

use crate::{ApiError, Reply};

/// A downgrade request, with the target version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Downgrade {
    /// Check whether the downgrade is possible.
    Validate(String),
    /// Start the downgrade.
    Enable(String),
    /// Cancel the downgrade.
    Cancel,
}

/// What a client says about the snapshot that it asks for.
#[derive(Clone, Debug, Default)]
pub struct SnapshotOptions {
    /// Whether it takes what the member has, even if that lacks acknowledged writes.
    pub allows_stale: bool,
    /// Root's name and password, in the form of HTTP's basic authentication. They replace a login, which needs a quorum.
    pub credentials: Option<Secret>,
}

/// A snapshot for a client.
pub struct Snapshot {
    /// Whether a quorum has confirmed that it has every write that was acknowledged before the call.
    pub is_confirmed: bool,
    /// The content.
    pub chunks: Box<dyn SnapshotStream>,
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("is_confirmed", &self.is_confirmed).finish_non_exhaustive()
    }
}

/// A chunk of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The number of bytes after this chunk, without the 32 bytes of the checksum, as in etcd.
    pub remaining: u64,
    /// The content.
    pub bytes: Bytes,
}

/// A snapshot that is being sent to a client.
#[async_trait]
pub trait SnapshotStream: Send {
    /// The next chunk; `None` after the last. The last 32 bytes are the SHA-256 checksum of everything before them.
    async fn next(&mut self) -> Result<Option<Reply<SnapshotChunk>>, ApiError>;
}

/// A range response in chunks of limited size.
#[async_trait]
pub trait RangeStream: Send {
    /// The next chunk; `None` after the last. All chunks are of one revision; their headers have the revision at which
    /// the stream started. Only the last chunk has `count` and `more`.
    async fn next(&mut self) -> Result<Option<Reply<RangeReply>>, ApiError>;
}
