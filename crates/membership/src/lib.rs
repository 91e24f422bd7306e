//! Cluster membership: the members with their names and URLs, the ids derived from them, and the rules for changes.
//!
//! This crate also parses `--initial-cluster`. It never resolves a host name or opens a socket.
//!
//! INVARIANT: ids are derived from peer URLs and token exactly as in etcd, on every machine.
//! INVARIANT: the id of a removed member is never used again.
//! INVARIANT: the rows on disk and the list in memory contain the same members.

mod id;
mod initial;
mod loopback;
mod member_list;
mod rejoin;
mod row;
mod rules;
mod sites;
mod strict_reconfig;

pub use id::{cluster_id, joining_member_id, member_id};
pub use initial::{InitialCluster, InitialClusterError};
pub use loopback::{
    Location, LoopbackConflict, changed_voter, check_loopback, is_loopback, is_wildcard, routable_urls,
};
pub use member_list::{Members, OpenError};
pub use rejoin::{RejoinContext, RejoinDenial, is_rejoined_member_id, rejoined_member_id};
pub use row::Damage;
pub use rules::{Change, LEARNERS_MAX};
pub use sites::{SiteRefusal, SiteStep, check_site_hashes, check_site_promotion, next_site_step};
pub use strict_reconfig::{HEALTH_INTERVAL, PeerConnectivity, QuorumRisk, check_strict_reconfig};
