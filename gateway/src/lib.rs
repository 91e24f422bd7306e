//! The gateway serves all client protocols on one port, and detects the protocol of each request.
//!
//! It accepts gRPC, its JSON form, the v2 API, health checks and metrics over HTTP/1.1 and HTTP/2. Each request is read
//! within limits, validated in the same order as in etcd, and converted to the typed requests of `api`. Responses have
//! the format that etcd's clients expect. The gateway has no cluster state, so it works with any [`api::Member`], in
//! tests with a fake one.
//!
//! INVARIANT: the member only gets parsed requests, and none that the gateway has rejected.
//! INVARIANT: a slow or malicious client uses no more resources than [`Limits`] allows, and delays no other client.

mod gateway;
mod limits;

mod activity;
mod authority;
mod backlog;
mod body;
mod browsers;
mod budget;
mod call_limit;
mod compress;
mod connection_limit;
mod descriptors;
mod large;
mod leave;
mod measured_call;
mod metadata;
mod meters;
mod read_ahead;
mod refusal;
mod rpc;
mod slow;
mod socket;
mod startup;
mod stream;
mod streams;
mod txn_size;

mod auth;
mod calls;
mod contests;
mod convert;
mod health;
mod intervals;
mod leases;
mod membership;
mod reflection;
mod upkeep;
mod watches;

mod grpc;
mod json;
mod mux;
mod openapi;
mod plain;
mod v2;
mod variables;
mod websocket;

pub use browsers::Browsers;
pub use gateway::{Connection, Gateway};
pub use limits::Limits;
pub use socket::Listener;
