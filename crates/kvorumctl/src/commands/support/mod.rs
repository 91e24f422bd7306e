//! What several commands share.

pub(crate) mod batches;
pub(crate) mod blocking;
pub(crate) mod child;
pub(crate) mod common;
pub(crate) mod confirm;
pub(crate) mod keyboard;
pub(crate) mod metrics;
pub(crate) mod pages;
pub(crate) mod progress;
pub(crate) mod signal;
pub(crate) mod slips;
pub(crate) mod stream;
pub(crate) mod v2_auth;
pub(crate) mod v2_client;
pub(crate) mod v2_stats;
