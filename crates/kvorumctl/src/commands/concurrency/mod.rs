//! Commands for leases, locks and elections.

mod deadline;
pub(crate) mod elect;
pub(crate) mod lease;
mod lease_session;
pub(crate) mod lock;
mod process_tree;
mod supervised;
pub(crate) mod supervisor;
