//! The member: everything between the gateway and the storage crates.
//!
//! A write is encoded, admitted and proposed, and its ticket returns the outcome. A linearizable read gets a read
//! index from consensus and waits until this member has applied it. Neither holds a lock while it waits.
//!
//! INVARIANT: a waiting request is counted when it is admitted, and released when its ticket is dropped.
//! INVARIANT: a member that has failed does not answer any more requests.

// Each module uses only those above it.
mod config;

mod metrics;

mod state;

mod memory;

mod space;

mod storage;

mod auth;

mod lease;

mod watch;

mod raft;

mod node;

mod tasks;

mod backup;

mod member;

mod service;

mod start;

pub use auth::passwords;
pub use config::{
    ApiConfig, AuthConfig, BackupConfig, CheckConfig, ClusterConfig, Config, Handles, InitialCluster,
    InitialClusterState, InitialRootPassword, MemoryConfig, RaftConfig, StorageConfig,
};
pub use member::Member;
pub use start::StartError;
pub use start::force_new_cluster::ForceClusterError;
pub use start::stopped::stopped_member_status;
pub use state::status::StopReason;
pub use storage::log_auth::{StoredAuth, read_stored_auth};

#[cfg(test)]
mod tests;
