//! Commands for leases, locks and elections.

pub(crate) mod elect;
pub(crate) mod lease;
pub(crate) mod lock;
