//! The space on the disks of a member, and within its quota.
//!
//! A nearly full disk affects the cluster as little as possible. First, this member rejects its clients' writes, and
//! omits what can wait. When almost nothing is left, it transfers the leadership if it has it, and accepts only
//! the entries that fit into the preallocated WAL and into memory. So deletes and compactions are still committed if all
//! disks are full. Otherwise the others continue, and it catches up when there is space again. It only stops if a write
//! fails.

pub(crate) mod budget;
pub(crate) mod gc_schedule;
pub(crate) mod monitor;
pub(crate) mod plan;
pub(crate) mod reclaim_schedule;
pub(crate) mod v2_compaction;
pub(crate) mod wal_retention;
