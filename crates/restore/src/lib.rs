//! Creates the data directory of a new member from a snapshot of Kvorum or etcd, summarizes the content of
//! snapshots, and reads selected keys from any backup.
//!
//! The files are installed like a snapshot received from another member: they become the live database, and a new WAL
//! continues after them. The difference is the membership, which is replaced by that of the plan. This crate does not
//! parse flags, and uses the network only to read backups from a bucket.
//!
//! INVARIANT: the whole snapshot file is checked before an archive is replayed on it, or its data is put in place.
//! INVARIANT: the directory `member` is created by a rename, complete and durable, or not at all. Existing files are
//! not changed. Only a [`Conversion`] takes the place of an existing `member`, and the caller of
//! [`MemberSpec::stage`] may do so with its result.

mod backup_source;
mod backups;
mod bolt_file;
mod bump;
mod convert;
mod create;
mod defragment;
mod from_data_dir;
mod hash;
mod live_copy;
mod locate;
mod old_data;
mod plan;
mod read;
mod rehearsal;
mod replay;
mod restored_auth;
mod snapshot_cluster;
mod source;
mod stage;
mod timestamp;
mod v2_notes;

pub use backup_source::BackupSource;
pub use backups::{Backups, RecoveryError, RestorePoint};
pub use bolt_file::Digest;
pub use bump::{BumpOptions, NO_CLOCK_NEEDS_BUMP, REVISION_BUMP_MAX};
pub use convert::{
    Conversion, ConvertError, DirLayout, MemberIdentity, StagingDir, repair_wal_link, space_needed,
};
pub use create::{Origin, RestoreError, RestoreReport, restore, restore_data_dir, unfinished_restore};
pub use datadir::{create_data_dir_as_owner, create_files_as_owner_of, data_dir_format};
pub use defragment::{DefragReport, defragment};
pub use from_data_dir::{check_data_dir, data_dir_owner, is_kvorum_dir};
pub use hash::{FileHash, HashError, hash_file};
pub use locate::{LocateError, MANUAL_PREFIX};
pub use old_data::OldData;
pub use plan::{PlanError, RestorePlan};
pub use read::{
    BackupContent, BackupFacts, BackupKey, BackupKeys, BackupNode, BackupNodes, ReadError, Selection,
    read_data_dir,
};
pub use rehearsal::{EtcdSnapshot, RehearsalError, RehearsalReport};
pub use replay::{ArchiveError, ReplayReport};
pub use restored_auth::{AuthState, RestoredAuth};
pub use snapshot_cluster::SnapshotCluster;
pub use source::{Progress, SnapshotSource, SourceError, begins_like_snapshot};
pub use stage::{MemberSpec, StageError, StagedRestore};
pub use timestamp::{format_time, format_time_ns, parse_time};
