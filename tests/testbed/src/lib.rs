//! What the tests and the benchmarks share: small disks and machines, the owners of sockets, and a random workload.
//!
//! INVARIANT: it uses none of Kvorum's crates, so that `bench` links neither the member nor RocksDB.

pub mod disk;
pub mod prefix;
pub mod small_machine;
pub mod sockets;
