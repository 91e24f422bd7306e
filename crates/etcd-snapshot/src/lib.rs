//! Converts between Kvorum's database and etcd's database files, in both directions.
//!
//! Files written by this crate can be read by etcd. Data that etcd does not have is stored in a separate bucket, which
//! etcd ignores, so the file is also a complete Kvorum snapshot. docs/FORMATS.md specifies the content.
//!
//! INVARIANT: the separate bucket is only used if nothing was written to the file since this crate created it.

mod buckets;
mod digest;
mod export;
mod external_sort;
mod hash;
mod import;
mod key_bucket;
mod kvorum_bucket;
mod messages;
mod pipeline;
mod revision;

pub use digest::{Digest, digest, storage_version};
pub use export::{ExportError, PreparedExport, Provenance};
pub use external_sort::{SortedRows, Sorter};
pub use hash::{BucketHash, HistoryHash, hash_etcd, hash_history};
pub use import::{
    BatchWriter, ImportError, ImportReport, cluster_version, compacted_revision, consistent_index,
    for_each_lease, for_each_version, import_etcd,
};
pub use kvorum_bucket::{for_each_row, import_bucket, read_header, read_history, read_time};
