//! What Raft hands to a member: messages, committed entries and snapshots.

pub(crate) mod applier;
mod audit;
pub(crate) mod background_job;
pub(crate) mod components;
pub(crate) mod content_hash;
pub(crate) mod messages;
pub(crate) mod peer_version;
pub(crate) mod snapshot_recv;
pub(crate) mod snapshot_send;
