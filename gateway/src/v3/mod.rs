//! The calls of v3, whatever their encoding.

pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod convert;
pub(crate) mod dispatch;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod ignored;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub(crate) mod prefix_stats;
pub(crate) mod reflection;
pub(crate) mod sites;
pub(crate) mod streams;
pub(crate) mod txn_check;
pub(crate) mod unary;
pub(crate) mod usage;
pub(crate) mod watch;
