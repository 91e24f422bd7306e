//! The v3 keyspace with its history: range, put, delete, transactions, compaction, hashes.
//!
//! Every version of every key is a row in the store. The live keys are also in a counted in-memory index, which knows
//! the position of each key's newest row. Reads at the current revision find the rows and the number of keys in the
//! index, and fetch only these rows, or find their values in a cache. Reads at an old revision take their keys from the
//! index and from the deletions since then, and read the rows of the versions that have been replaced.
//!
//! One [`Writer`] at a time collects the changes of many requests, invisible to readers. It stages them into one batch
//! of the store, and publishes them together after the batch has been written. If they outgrow its budget, it writes their
//! rows before that batch.
//!
//! Publishing returns the changes, and they can also be read from the rows later: both are [`Change`]s.
//!
//! This crate knows nothing about watches, and a lease is only a number attached to a key. It uses no clock, no random
//! numbers, and no threads.
//!
//! INVARIANT: readers never see a part of a request, or a row whose batch has not been written.
//! INVARIANT: the revision never decreases, and is never less than the compacted revision.
//! INVARIANT: the result of a request depends only on rows that a compaction keeps, never on the progress of a sweep.

mod check;
mod error;
mod events;
mod export;
mod hash;
mod history;
mod import;
mod index;
mod key_index_cache;
mod keyspace;
mod physical_compaction;
mod read;
mod row;
mod txn;
mod uncommitted;
mod version;
mod writer;

pub use check::{CheckReport, check};
pub use error::{Damage, OpenError, PhysicalCompactionError, ReadError, RequestError, WriteError};
pub use events::{Change, Changes, HistoryChunk};
pub use export::{estimate_lookup_time, for_each_version, for_each_version_by_key};
pub use hash::{HashKv, hash_stored_keyspace, hash_visible_versions};
pub use import::BulkImporter;
pub use import::unordered::Importer;
pub use key_index_cache::KeyIndexLoader;
pub use keyspace::{IndexPart, LoadedIndexPart, Mvcc};
pub use physical_compaction::CompactionStepResult;
pub use read::budget::with_memory_check;
pub use read::estimate::RangeCostEstimate;
pub use read::page::{Page, PageLimits};
pub use read::prefix_sample::{PrefixSample, SpaceUsage};
pub use row::ChangeTag;
pub use uncommitted::remove_uncommitted_rows;
pub use version::{RevisionState, Version, VersionData, read_revision_state, stored_revision};
pub use writer::{KeyEdit, LeaseMove, Writer};
