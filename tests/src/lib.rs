//! The test harness: real processes, real sockets, and unmodified responses.
//!
//! It does not depend on Kvorum's internals. Tests get all information over the network, from the command line, or
//! from files that operators can read too.

#![allow(clippy::missing_panics_doc, reason = "a test that uses the harness incorrectly should panic")]

mod markdown;
mod port;
mod process;
mod programs;
mod transport;
mod wait;

pub mod allowed_differences;
pub mod browser;
pub mod client;
pub mod cluster;
pub mod comparable_response;
pub mod etcdctl;
pub mod files;
pub mod grpc;
pub mod http1;
pub mod http2;
pub mod json;
pub mod keep_alive;
pub mod metrics;
pub mod node;
pub mod object_store;
pub mod operator_actions;
pub mod peer_port;
pub mod rehearsal;
pub mod revision_clock;
pub mod text;
pub mod v2;

pub use client::Client;
pub use cluster::Cluster;
pub use markdown::{Table, table_after};
pub use node::{EtcdRelease, ServerBinary, StandaloneServer};
pub use port::free_port;
pub use process::Process;
pub use transport::Transport;
pub use wait::until;

use std::path::PathBuf;

/// The root of the repository. It is read when a test runs, because checkouts share their test programs.
pub fn repository_root() -> PathBuf {
    let mut path = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs the tests"));
    path.pop();
    path
}
