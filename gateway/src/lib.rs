//! The gateway serves all client protocols on one port, and detects the protocol of each request.
//!
//! It accepts gRPC, its JSON form, the v2 API, health checks and metrics over HTTP/1.1 and HTTP/2. Each request is read
//! within limits, validated in the same order as in etcd, and converted to the typed requests of `api`. Responses have
//! the format that etcd's clients expect. The gateway has no cluster state, so it works with any [`api::Member`], in
//! tests with a fake one.
//!
//! INVARIANT: the member only gets parsed requests, and none that the gateway has rejected.
//! INVARIANT: a slow or malicious client uses no more resources than [`Limits`] allows, and delays no other client.

// Each group uses only those above it.
mod descriptors;
mod rpc;
mod shutdown;
mod status;

mod strict;

mod limits;

mod config;

mod metrics;

mod conn;

mod context;

mod body;

mod codec;

mod stream;

mod v3;

mod grpc;

mod json;

mod v2;

mod router;

mod server;

pub use config::GatewayConfig;
pub use context::Connection;
pub use limits::Limits;
pub use server::Gateway;

/// gRPC's framing and statuses, the repair of requests, and the console's paths, for the proxies.
pub mod wire {
    pub use crate::codec::grpc_frame::{Encoding, PREFIX_BYTES, Reader, decode, put_message, put_prefix};
    pub use crate::codec::grpc_status::{REASON, STATUS, status_headers};
    pub use crate::conn::authority::AuthorityFixer;
    pub use crate::conn::request_target::RequestLine;
    pub use crate::router::anonymous::{mark_anonymous, take_anonymous_mark};
    pub use crate::router::is_console_path;
    pub use crate::status::RpcError;
}
