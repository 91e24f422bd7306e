//! Leases: which were granted, for how long, and which keys end with them.
//!
//! [`Leases`] is the replicated table, which is the same on every member after the same entry. It has no clock, and
//! never decides that a lease has expired. [`Lessor`] does this for the leader, which passes in the time. It is not
//! replicated, and starts anew with every leader. [`Expirer`] turns what is due into commands for the log.
//! [`Backlog`] knows what the unapplied entries may do to leases, so that renewals need not wait for them.
//!
//! INVARIANT: the rows and the table in memory always agree.
//! INVARIANT: a key is attached to a lease if and only if the live version of the key names the lease.

mod backlog;
mod expirer;
mod lessor;
mod row;
mod table;

#[cfg(test)]
mod tests;

pub use backlog::{Backlog, UnappliedChanges};
pub use expirer::{Expirer, ExpiryCommand, ExpiryObservation};
pub use lessor::{Checkpoint, ExpiryBatchLimit, LeaseRef, Lessor, RenewalResult, STALL_MS};
pub use table::{LEASES_MAX, LeaseError, LeaseInfo, Leases, OpenError, TTL_MAX_SECONDS};
