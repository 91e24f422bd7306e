//! A client for the v3 API that combines several endpoints into one.
//!
//! A [`Client`] uses its endpoints in turn and continues with the next one when one fails. Reads are always retried;
//! writes are only retried if they were certainly not sent. Watches resume after the last delivered event, and leases
//! are kept alive through any endpoint that responds.
//!
//! `examples/basics.rs` shows put, get, watch and leases: `cargo run -p client --example basics -- 127.0.0.1:2379`.
//!
//! The crate does not read the environment, files or arguments, and prints nothing.
//!
//! INVARIANT: a write that may have reached a member is never sent again.

mod call;
mod client;
mod codec;
mod config;
mod connection;
mod discovery;
mod endpoint;
mod error;
#[cfg(test)]
mod fake_dns;
mod http1;
mod lease;
mod progress_order;
mod race;
mod range;
mod renewer;
mod streaming;
mod token;
mod watch;

pub use call::Call;
pub use client::Client;
pub use codec::BytesCodec;
pub use config::{Config, Credentials, Tls, TlsFiles};
pub use connection::{Transport, is_listening, open_http1, open_http2, open_socket};
pub use discovery::{DiscoveryError, SrvRecord, discover, srv_records};
pub use endpoint::{Endpoint, EndpointError};
pub use error::{ClientError, EndpointFailure, Failure, FailureKind};
pub use http::Method;
pub use http1::{HttpRequest, HttpResponse, KeptConnection};
pub use lease::{KeepAlive, KeepAliveEvent, keep_alive_once};
pub use range::prefix_end;
pub use renewer::{LeaseRenewer, Renewal};
pub use streaming::{ResponseStream, StreamingCall};
pub use tonic::Code;
pub use watch::{Watch, WatchProgress};
