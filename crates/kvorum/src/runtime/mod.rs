//! A running member: its start, its listeners and threads, and the service manager.

pub(crate) mod allocator;
pub mod bootstrap_peer;
pub(crate) mod clients;
pub(crate) mod condition;
mod etcd_package;
pub(crate) mod failpoint;
pub(crate) mod launch;
pub mod listen;
pub(crate) mod listener_plan;
pub(crate) mod lost_directory;
mod memory_limit;
pub(crate) mod preflight;
pub(crate) mod rlimit;
pub(crate) mod root_password;
pub mod systemd;
mod tls_configs;
pub mod workers;
