//! The member: everything between the gateway and the storage crates.
//!
//! A write is encoded, admitted and proposed, and its ticket returns the outcome. A linearizable read gets a read
//! index from consensus and waits until this member has applied it. Neither holds a lock while it waits.
//!
//! INVARIANT: a waiting request is counted when it is admitted, and released when its ticket is dropped.
//! INVARIANT: a member that has failed does not answer any more requests.

mod alone;
mod begin;
mod config;
mod load;
mod start;

mod asking;
mod authenticated_member;
mod authenticator;
mod bridging;
mod changes;
mod defragment;
mod downgrade;
mod export;
mod leases;
mod lock_calls;
mod member;
mod member_api;
mod parts;
mod recent_durations;
mod replicated_state;
mod requests;
mod sending;
mod upgrade;
mod users;
mod v2auth;
mod write_space;

mod admission;
pub mod passwords;
mod request_timings;
mod shared;
mod ticket;
mod waits;

mod watch_guard;
mod watch_queue;
mod watching;

mod applier;
mod background_jobs;
mod databases;
mod fetch;
mod integrity;
mod inventory;
mod outgoing_snapshots;

mod archiver;
mod automatic_snapshots;
mod disks;
mod housekeeper;
mod lease_forwarding;
mod lessor;
mod peer_api;
mod raft_messages;
mod space_monitor;
mod timekeeper;
mod turns;

mod content_hash;
mod control;
mod counting;
mod measures;
mod operation_counters;
mod syncs;
mod weights;
mod work;

pub use alone::AloneError;
pub use config::{Backups, Beginning, Config};
pub use member::Member;
pub use quota::Retention;
pub use shared::End;
pub use start::StartError;

#[cfg(test)]
mod tests;
