//! The background threads of a member.

pub(crate) mod background;
pub(crate) mod control_file;
pub(crate) mod corrupt_check;
pub(crate) mod entry_limit;
pub(crate) mod gc;
pub(crate) mod initial_auth;
pub(crate) mod key_lookup;
pub(crate) mod lease_expiry;
pub(crate) mod member_comparison;
pub(crate) mod memory_capacity;
pub(crate) mod peer_monitor;
pub(crate) mod periodic;
pub(crate) mod quota;
pub(crate) mod recovery;
pub(crate) mod sites;
pub(crate) mod upgrade;
