//! Requests for maintenance.

use async_trait::async_trait;
use bytes::Bytes;
use types::RangeReply;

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
