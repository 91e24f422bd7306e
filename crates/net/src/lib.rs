//! Name lookups and sockets that tolerate a slow name server, addresses that do not answer, and slow links.
//!
//! [`connect`] opens a TCP connection, and [`Socket`] is the common type of all connections. Two wrappers add what hyper lacks on a
//! slow link: pings that spare a connection on which data moves, and a close that loses no response.
//!
//! INVARIANT: a lookup outlives its caller's deadline, and serves the next attempt. One runs per name at a time.
//! INVARIANT: an address that does not answer does not keep the others of its name from being tried.
//! INVARIANT: what runs for each request is generic or `#[inline]`, so it is compiled and optimized with its caller. `make run`
//! does not optimize this crate, because most of its code is the resolver.

mod cache;
mod connect;
mod keepalive;
mod linger;
mod lookup;
mod send_queue;
mod socket;
mod srv;

pub use connect::{SYN_INTERVAL, connect, connect_from};
pub use keepalive::{ProgressSocket, ProgressTimer};
pub use linger::{LingeringSocket, time_on_slowest_link};
pub use lookup::{prefetch, resolve_host, reverse_lookup};
pub use send_queue::has_unsent_data;
pub use socket::Socket;
pub use srv::{lookup_srv, srv_resolver};
