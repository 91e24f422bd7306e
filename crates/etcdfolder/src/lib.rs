//! Imports the data directory of a stopped etcd: its database, its newest snapshot, which contains the v2 tree, and the
//! log entries after them.
//!
//! The directory is not changed. Log entries are converted into commands, which Kvorum's own state machine executes if
//! etcd's appliers would.
//!
//! INVARIANT: entries are applied in order, each exactly once. A log with a gap or a wrong checksum is rejected.

mod applier;
mod clock;
mod digest;
mod folder;
mod log;
mod messages;
mod permission;
mod request;
mod snapshot;
mod summary;
mod take;
mod tree;
mod users;
mod version;

pub use digest::Digest;
pub use folder::{EtcdFolder, FolderError};
pub use summary::{Summary, log_end, summarize};
pub use take::{Import, TakeError, take};
