//! Reads of ranges and of single versions: the consistent view, the queries on it, their memory, and their caches.

pub(crate) mod budget;
pub(crate) mod cache;
pub(crate) mod count_cache;
pub(crate) mod deletions;
pub(crate) mod estimate;
mod key_versions;
mod old_revision;
pub(crate) mod page;
pub(crate) mod prefix_sample;
mod prefix_stats;
pub(crate) mod range_query;
pub(crate) mod view;
