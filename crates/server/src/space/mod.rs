//! Measures the space of a member, and carries out what the crate `space` decides.
//!
//! The thread `disk` ([`monitor`]) takes the readings, and the thread `space` ([`worker`]) runs the scans and merges. Requests
//! check only the flags of the [`disk_state`] and the [`quota_state`].

pub(crate) mod disk_state;
pub(crate) mod log_disk;
pub(crate) mod merge;
pub(crate) mod monitor;
pub(crate) mod quota_state;
pub(crate) mod worker;
