//! The handlers of requests, from clients and from other members.
//!
//! Each trait of [`api::Member`] is implemented in the file of its subject.

pub(crate) mod admission_control;
pub(crate) mod auth;
mod authorize;
pub(crate) mod cluster;
mod console;
pub(crate) mod downgrade;
pub(crate) mod error;
pub(crate) mod join;
pub(crate) mod kv;
pub(crate) mod lease;
mod lock;
mod loopback_check;
pub(crate) mod maintenance;
pub(crate) mod metrics;
pub(crate) mod peer;
pub(crate) mod propose;
pub(crate) mod range_stream;
pub(crate) mod read;
mod records;
pub(crate) mod sites;
mod status;
pub(crate) mod v2;
pub(crate) mod watch;
pub(crate) mod watch_auth;
mod write_checks;

impl api::Member for crate::member::Member {}
