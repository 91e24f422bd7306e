//! Estimates what a read will cost, from the index and a few values, before memory is set aside for it.
//!
//! The current revision stands in for older ones. An estimate can be wrong in both directions, and never decides a result.

use types::{KeyRange, RangeQuery, SortOrder};

use crate::Mvcc;
use crate::read::range_query;

/// The number of pairs that are looked at, and how many of a range each stands for at least.
const SAMPLES_MAX: u64 = 16;
/// Sampling ends when it has read this many bytes.
const SAMPLED_BYTES_MAX: usize = 1 << 20;

/// The expected cost of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeCostEstimate {
    /// Keys that it visits.
    pub visited: u64,
    /// Pairs that it returns. 0 with a filter, which can leave any number.
    pub pairs: u64,
    /// The average size of their keys and values, in bytes.
    pub pair_bytes: usize,
}

impl Mvcc {
    /// Estimates a query, in a time that does not depend on its range.
    pub fn estimate_range_cost(&self, query: &RangeQuery) -> RangeCostEstimate {
        let count = self.count(&query.range);
        if query.count_only {
            return RangeCostEstimate {
                visited: if query.at.is_some() { count } else { 0 },
                ..RangeCostEstimate::default()
            };
        }
        if range_query::has_revision_filter(query) {
            return RangeCostEstimate { visited: count, ..RangeCostEstimate::default() };
        }
        let pairs = if query.limit == 0 { count } else { count.min(query.limit) };
        let is_by_key = query.target == types::SortTarget::Key;
        let visited = if is_by_key || query.order == SortOrder::None { pairs } else { count };
        let skipped = if is_by_key && query.order == SortOrder::Descend { count - pairs } else { 0 };
        RangeCostEstimate {
            visited,
            pairs,
            pair_bytes: self.sample_average_kv_bytes(&query.range, skipped, visited, query.keys_only),
        }
    }

    /// The average size of `count` pairs of a range, after its first `skipped`.
    fn sample_average_kv_bytes(&self, range: &KeyRange, skipped: u64, count: u64, keys_only: bool) -> usize {
        let samples = count.div_ceil(SAMPLES_MAX).min(SAMPLES_MAX);
        let chosen: Vec<_> = {
            let index = &self.state.read().index;
            let first = index.rank(&range.start) + skipped;
            // The middle of each of `samples` equal parts.
            let ranks = (0..samples).map(|part| first + (2 * part + 1) * count / (2 * samples));
            ranks
                .filter_map(|rank| index.select(rank))
                .map(|(key, meta)| (key.to_vec(), meta.modified))
                .collect()
        };
        let (mut bytes, mut taken) = (0, 0);
        for (key, position) in chosen {
            // A row that is gone counts as empty. Damage is reported by the read itself.
            let value = if keys_only { None } else { self.current_value(&key, position).ok().flatten() };
            bytes += key.len() + value.map_or(0, |value| value.len());
            taken += 1;
            if bytes >= SAMPLED_BYTES_MAX {
                break;
            }
        }
        bytes.checked_div(taken).unwrap_or(0)
    }
}
