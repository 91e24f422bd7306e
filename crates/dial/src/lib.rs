//! Looks up names and opens TCP connections, also with a slow name server and with addresses that do not answer.
//!
//! INVARIANT: a lookup outlives its caller's deadline, and serves the next attempt. One runs per name at a time.
//! INVARIANT: an address that does not answer does not keep the others of its name from being tried.

mod cache;
mod connect;
mod lookup;
mod srv;

pub use connect::{SYN_INTERVAL, connect, connect_from};
pub use lookup::{prefetch, resolve_host, reverse_lookup};
pub use srv::{lookup_srv, srv_resolver};
