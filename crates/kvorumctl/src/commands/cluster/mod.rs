//! Commands that set up a cluster, or change its members or their version.

pub(crate) mod deploy;
pub(crate) mod downgrade;
pub(crate) mod member;
pub(crate) mod migrate;
pub(crate) mod move_leader;
pub(crate) mod raise_level;
pub(crate) mod site;
