//! Backups and restores, on members that are real processes. The data after a restore is compared with the data at the
//! time of the backup.

mod after_start;
mod automatic;
mod bucket;
mod difficult_restores;
mod disaster_recovery;
mod empty_start;
mod history_ids;
mod import;
mod interrupted_save;
mod live_backup;
mod member_restore;
mod mixed_sources;
mod move_aside;
mod repeated;
mod restore_advice;
mod restore_errors;
mod revisions;
mod sites;
mod stale_snapshots;
mod start_during_restore;
mod state;
mod verify;
