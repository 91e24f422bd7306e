//! The ways to read rows, and what a read costs.

pub(crate) mod cached;
pub(crate) mod cursor;
pub(crate) mod snapshot;
pub(crate) mod stats;
pub(crate) mod view;
