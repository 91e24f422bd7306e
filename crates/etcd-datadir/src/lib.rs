//! Imports the data directory of a stopped etcd: its database, its newest snapshot, which contains the v2 tree, and the
//! log entries after them.
//!
//! The directory is not changed. Log entries are converted into commands, which Kvorum's own state machine executes if
//! etcd's appliers would.
//!
//! INVARIANT: entries are applied in order, each exactly once. A WAL with a gap or a wrong checksum is rejected.

mod applier;
mod data_dir;
mod database;
mod digest;
mod error;
mod go_time;
mod import;
mod log;
mod membership;
mod messages;
mod permission;
mod request;
mod scan;
mod snapshot;
mod summary;
mod v2_tree;
mod v2_users;
mod version;

pub use data_dir::{DataDirError, EtcdDataDir};
pub use digest::StateDigest;
pub use error::DirImportError;
pub use import::{DataDirImport, import_dir};
pub use summary::{Summary, read_wal_owner_and_last_index, summarize};
pub use version::{VersionError, check_version};
