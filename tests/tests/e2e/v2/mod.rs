//! Typical uses of the v2 keyspace, on clusters of real processes.

mod bridge;
mod debug_vars;
mod directory_ttl;
mod expiry;
mod listing;
mod migrate;
mod other_api;
mod queue;
mod reads;
mod subnets;
mod tree;
mod ttl_start;
mod users;
