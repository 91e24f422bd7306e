//! Leases outside the replicated state.

pub(crate) mod forward;
pub(crate) mod lessor;
