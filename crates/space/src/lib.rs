//! Decides who may write how much to the volumes of a member, and when dead rows are merged away.
//!
//! The member takes a [`Reading`] five times per second. It has a [`VolumePlan`] for each volume, which gives every kind of
//! writer a floor of free space ([`limits`]). Jobs that write much reserve their space in the [`Ledger`] first. The [`Policy`]
//! decides from the readings which job runs. This crate writes nothing and starts no thread, and the time is an argument.
//!
//! A nearly full disk affects the cluster as little as possible. First, the member rejects its clients' writes, and
//! omits what can wait. When almost nothing is left, it transfers the leadership if it has it, and accepts only
//! the entries that fit into the preallocated WAL and into memory. So deletes and compactions are still committed if all
//! disks are full. Otherwise the others continue, and it catches up when there is space again. It only stops if a write
//! fails.

mod ledger;
pub mod limits;
mod plan;
mod policy;
mod reading;

pub use ledger::{Ledger, Reservation, Reserved, Room, Volume, Writer};
pub use plan::{SpaceLevel, VolumePlan, entry_bytes};
pub use policy::flush::{FlushSchedule, ReplayEstimate, wal_release_end};
pub use policy::wal_retention::WalRetention;
pub use policy::{Event, Job, MergeResult, Policy, Step, Trigger, Verdict};
pub use reading::{Reading, Readings, V2Size};
