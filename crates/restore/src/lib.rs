//! Creates the data directory of a new member from a snapshot of Kvorum or etcd, and summarizes the content of
//! snapshots.
//!
//! The files are installed like a snapshot received from another member: they become the live database, and a new log
//! continues after them. The difference is the membership, which is replaced by that of the plan. This crate does not
//! use the network and does not parse flags.
//!
//! INVARIANT: the whole snapshot file is read and checked before anything is written.
//! INVARIANT: the directory `member` is created by a rename, complete and durable, or not at all. Existing files are
//! not changed. Only a [`Conversion`] takes the place of an existing `member`.

mod base;
mod bolt_file;
mod convert;
mod defragment;
mod digest;
mod founding;
mod hash;
mod live_copy;
mod own_folder;
mod plan;
mod rehearsal;
mod replay;
mod source;

pub use convert::{Conversion, ConvertError, Draft, Owner, Placement, repair_log_link, space_needed};
pub use defragment::{Defragmented, defragment};
pub use digest::{Digest, DigestError, digest};
pub use founding::{Origin, RestoreError, Restored, restore, restore_folder};
pub use hash::{FileHash, HashError, hash_file};
pub use own_folder::{check_folder, is_own, member_of};
pub use plan::{Plan, PlanError};
pub use rehearsal::{EtcdSnapshot, RehearsalError, Rehearsed};
pub use replay::{Archive, ArchiveError, Goal, Replayed};
pub use source::{Sight, Source, SourceError};
