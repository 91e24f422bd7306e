//! Clusters of real processes, and what operators, machines and networks do to them.
//!
//! Each test follows the steps in docs/operations. `CLUSTER_OF=etcd` runs the same tests with etcd 3.4.23, which
//! shows that they require nothing that etcd does not do.

mod abandoned_calls;
mod availability;
mod damage;
mod divergence;
mod failures;
mod forged_wal;
mod full_disk;
mod leader_streams;
mod learners;
mod leases;
mod levels;
mod loopback;
mod membership;
mod misconfiguration;
mod paused_leader;
mod peer_port;
mod rejoin;
mod restart;
pub(crate) mod sites;
mod slow_disk;
mod slow_dns_and_logging;
mod snapshot_install;
mod snapshot_transfer;
pub(crate) mod startup;
mod streamed_lists;
