//! Passes applied changes to watches of v3 and waits of v2.

pub(crate) mod dispatcher;
pub(crate) mod v2;
pub(crate) mod v2_bridge;
