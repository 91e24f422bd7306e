//! The handlers of requests, from clients and from other members.

pub(crate) mod admission_control;
pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod downgrade;
pub(crate) mod error;
pub(crate) mod join;
pub(crate) mod kv;
pub(crate) mod lease;
mod loopback_check;
pub(crate) mod maintenance;
pub(crate) mod member_api;
mod member_reports;
pub(crate) mod metrics;
pub(crate) mod peer;
pub(crate) mod propose;
pub(crate) mod range_stream;
pub(crate) mod read;
mod records;
pub(crate) mod sites;
mod stats;
pub(crate) mod v2;
pub(crate) mod v2_auth;
pub(crate) mod v2_bridge;
mod v2_v3_users;
pub(crate) mod watch;
pub(crate) mod watch_auth;
mod write_checks;
