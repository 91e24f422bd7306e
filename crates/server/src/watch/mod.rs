//! Passes applied changes to the watches of v3 and v2.

pub(crate) mod dispatcher;
pub(crate) mod history_demand;
pub(crate) mod v2;
pub(crate) mod v2_bridge;
