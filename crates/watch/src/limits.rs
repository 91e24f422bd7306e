//! Resource limits of watches.

use std::time::Duration;

/// The limits. Each field describes what happens when its limit is reached.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Replies with events in the outbox of a stream. At the limit, the watches concerned start to lag.
    pub replies_max: usize,
    /// The size of these replies in bytes, counting shared events once. At the limit, the watches concerned start to
    /// lag. One more reply of any size may exceed it. A reader takes all replies at once, so a stream can hold twice
    /// this size.
    pub bytes_max: usize,
    /// Other replies in the outbox of a stream. If the client does not read them, its stream is closed at the limit.
    pub controls_max: usize,
    /// Watches per stream. Further watches are refused.
    pub watches_per_stream_max: usize,
    /// Watches of all streams. Further watches are refused.
    pub watches_max: usize,
    /// Bytes in the keys of all watches, without the first 512 of each. Further watches with long keys are refused.
    pub long_key_bytes_max: usize,
    /// Changes per read of the history and per reply. The last revision is always completed.
    pub piece_changes_max: usize,
    /// Bytes of keys and values per read of the history and per reply. The last revision is always completed. A synced
    /// watch that needs more bytes of previous values at once gets them from the history.
    pub piece_bytes_max: usize,
    /// A lagging cohort at most this many revisions behind the synced watches catches up immediately.
    pub join_revisions_max: u64,
    /// The interval of progress notifications, for watches that request them.
    pub progress_every: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            replies_max: 16_384,
            bytes_max: 4 << 20,
            controls_max: 1 << 20,
            watches_per_stream_max: 500_000,
            watches_max: 2_000_000,
            long_key_bytes_max: 64 << 20,
            piece_changes_max: 1_000,
            piece_bytes_max: 1 << 20,
            join_revisions_max: 1_000,
            progress_every: Duration::from_mins(10),
        }
    }
}
