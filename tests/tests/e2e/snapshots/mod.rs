//! Disaster recovery with `kvorumctl snapshot save`, `status` and `restore`, on members that are real processes. The
//! data after a restore is compared with the data at the time of the snapshot.

mod after_start;
mod automatic;
mod bucket;
mod disaster_recovery;
mod history_ids;
mod interrupted_save;
mod live_backup;
mod member_restore;
mod mixed_sources;
mod recovery;
mod repeated;
mod restore_advice;
mod restore_errors;
mod state;
mod verify;
