//! Converts between Kvorum's database and etcd's database files, in both directions.
//!
//! Files written by this crate can be read by etcd. Data that etcd does not have is stored in a separate bucket, which
//! etcd ignores, so the file is also a complete Kvorum snapshot. docs/FORMATS.md specifies the content.
//!
//! INVARIANT: the separate bucket is only used if nothing was written to the file since this crate created it.

mod buckets;
mod digest;
mod hash;
mod intake;
mod messages;
mod outgo;
mod revision;
mod sealed;

pub use digest::{Digest, digest, storage_version};
pub use hash::{BucketHash, HistoryHash, hash_etcd, hash_history};
pub use intake::{IntakeError, Taken, cluster_version_in, index_in, take_etcd};
pub use outgo::{OutgoError, write, write_in_history};
pub use sealed::{head, history, take_sealed};
