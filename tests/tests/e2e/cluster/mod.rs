//! Clusters of real processes, and what operators, machines and networks do to them.
//!
//! Each test follows the steps in docs/operations. `CLUSTER_OF=etcd` runs the same tests with etcd 3.4.23, which
//! shows that they require nothing that etcd does not do.

mod damage;
mod departed;
mod differing;
mod disk;
mod environment;
mod failures;
mod forged;
mod installing;
mod leases;
mod membership;
mod mistakes;
mod paused;
mod restart;
mod serving;
mod slow;
mod transfer;
