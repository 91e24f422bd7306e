//! Locks and elections, built on transactions, ranges and watches of one member.
//!
//! The keys have the same layout as in Go's package `concurrency`: `<name>/<lease ID in hex>`, attached to the lease.
//! The key with the lowest create revision owns the name. All others wait for the newest key that is older than their
//! own. So Go clients, `etcdctl lock` and `elect`, and the gRPC services exclude each other.
//!
//! This crate has no state. A call that fails or is dropped withdraws its key, unless its member stops: then the client
//! can repeat it, and keeps its place.

mod election;
mod error;
mod lock;
mod lock_waiter;
mod observe;
mod session;
mod wait;

pub use election::{CampaignReply, LeaderKey, campaign, leader, proclaim, resign};
pub use lock::{LockReply, lock, unlock};
pub use observe::{Observer, observe};

#[cfg(test)]
mod tests;
