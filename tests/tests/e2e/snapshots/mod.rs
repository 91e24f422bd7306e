//! Disaster recovery with `kvorumctl snapshot save`, `status` and `restore`, on members that are real processes. The
//! data after a restore is compared with the data at the time of the snapshot.

mod by_itself;
mod disaster;
mod histories;
mod refused;
mod running;
mod separate;
mod state;
mod verified;
