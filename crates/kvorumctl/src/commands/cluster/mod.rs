//! Commands that change the members of a cluster, or their version.

pub(crate) mod downgrade;
pub(crate) mod member;
pub(crate) mod migrate;
pub(crate) mod move_leader;
pub(crate) mod site;
