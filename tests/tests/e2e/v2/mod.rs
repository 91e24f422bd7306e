//! Typical uses of the v2 keyspace, on clusters of real processes.

mod bridge;
mod debug_vars;
mod expiry;
mod listing;
mod migrate;
mod queue;
mod subnets;
mod tree;
mod users;
