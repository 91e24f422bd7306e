//! etcd's three proxies: [`V2Proxy`] forwards HTTP requests, [`TcpProxy`] forwards connections, and [`GrpcProxy`] forwards
//! v3 calls and shares watches. Each runs on a [`Server`]. None has a database, and none reads flags.
//!
//! INVARIANT: a write that may have reached a member is never sent again.
//! INVARIANT: a member that has failed is tried last, but it is tried. So a proxy works as soon as one member does.

// Each group uses only those above it.
mod body;
mod loop_detection;
mod members;
mod uri_escape;

mod discovery;
mod drain;
mod request_body;
mod scrape;

mod browsers;

mod server;

mod grpc;
mod tcp;
mod v2;

pub use discovery::{Endpoints, EndpointsError};
pub use grpc::{GrpcProxy, Registration};
pub use server::{Port, Server};
pub use tcp::TcpProxy;
pub use v2::{ClusterFile, ClusterFileError, V2Proxy};
