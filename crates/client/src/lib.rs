//! A client for the v3 API that combines several endpoints into one.
//!
//! A [`Client`] uses its endpoints in turn and continues with the next one when one fails. Reads are always retried;
//! writes are only retried if they were certainly not sent. Watches resume after the last delivered event, and leases
//! are kept alive through any endpoint that responds.
//!
//! The crate does not read the environment, files or arguments, and prints nothing.
//!
//! INVARIANT: a write that may have reached a member is never sent again.

mod answers;
mod call;
mod client;
mod config;
mod discovery;
mod endpoint;
mod fault;
mod lease;
mod link;
mod plain;
mod range;
mod token;
mod watch;

pub use answers::{Answers, Question};
pub use call::Call;
pub use client::Client;
pub use config::{Config, Credentials, Tls, TlsFiles};
pub use discovery::{DiscoveryError, SrvRecord, discover, srv_records};
pub use endpoint::{Endpoint, EndpointError};
pub use fault::{Failure, Fault};
pub use http::Method;
pub use lease::{Beat, KeepAlive, keep_once};
pub use link::{Transport, is_listening, open_http1, open_http2, open_socket};
pub use plain::{Page, PageRequest};
pub use range::prefix_end;
pub use tonic::Code;
pub use watch::{Watch, WatchProgress};
