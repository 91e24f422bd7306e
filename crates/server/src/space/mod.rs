//! The space on the volumes of a member, and within its quota.
//!
//! The thread `disk` ([`monitor`]) takes a [`reading`] five times per second. It has a [`plan`] for each volume, which gives
//! every kind of writer a floor of free space ([`limits`]). Jobs that write much reserve their space in the [`ledger`]
//! first. The [`policy`] decides from the readings which job runs, and the [`worker`] runs it. Requests check only the
//! flags of the [`budget`].
//!
//! A nearly full disk affects the cluster as little as possible. First, this member rejects its clients' writes, and
//! omits what can wait. When almost nothing is left, it transfers the leadership if it has it, and accepts only
//! the entries that fit into the preallocated WAL and into memory. So deletes and compactions are still committed if all
//! disks are full. Otherwise the others continue, and it catches up when there is space again. It only stops if a write
//! fails.

pub(crate) mod budget;
pub(crate) mod ledger;
pub(crate) mod limits;
pub(crate) mod log_disk;
pub(crate) mod merge;
pub(crate) mod monitor;
pub(crate) mod plan;
pub(crate) mod policy;
pub(crate) mod reading;
pub(crate) mod worker;
