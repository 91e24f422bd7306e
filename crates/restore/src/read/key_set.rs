//! A set of keys in bounded memory, which may also contain keys that were never added.
//!
//! INVARIANT: a key that it contains stays in it, and it changes only when something is added.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::ops::Bound::{Included, Unbounded};

use types::{KeyRange, RangeEnd};

/// The size of the Bloom filter for single keys. With a million of them, it contains one in 4,000 other keys.
const FILTER_WORDS: usize = 1 << 21;
/// If the ranges need more memory than this, they become one that has all keys.
const RANGES_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 8 << 20 };
/// The memory of a range besides its two keys.
const RANGE_OVERHEAD_BYTES: usize = 96;

/// The exclusive end of a range.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Vec<u8>),
    Unbounded,
}

#[derive(Default)]
pub(super) struct KeySet {
    /// Empty until the first single key is added.
    filter: Vec<u64>,
    /// By their first keys. They do not overlap.
    ranges: BTreeMap<Vec<u8>, End>,
    ranges_bytes: usize,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < end.as_slice(),
            Self::Unbounded => true,
        }
    }
}

impl KeySet {
    pub(super) fn insert(&mut self, key: &[u8]) {
        if self.filter.is_empty() {
            self.filter = vec![0; FILTER_WORDS];
        }
        for (word, bit) in filter_bits(key) {
            self.filter[word] |= bit;
        }
    }

    pub(super) fn insert_range(&mut self, range: &KeyRange) {
        let mut end = match &range.end {
            RangeEnd::Single => return self.insert(&range.start),
            RangeEnd::Before(_) if range.is_empty() => return,
            RangeEnd::Before(end) => End::Before(end.to_vec()),
            RangeEnd::Unbounded => End::Unbounded,
        };
        let start = self.start_of_range_with(&range.start).unwrap_or(&range.start).to_vec();
        while let Some(overlapping) = self
            .ranges
            .range(start.clone()..)
            .next()
            .map(|(first, _)| first.clone())
            .filter(|first| end.is_after(first))
            && let Some(its_end) = self.ranges.remove(&overlapping)
        {
            self.ranges_bytes -= range_bytes(&overlapping, &its_end);
            end = end.max(its_end);
        }
        self.ranges_bytes += range_bytes(&start, &end);
        self.ranges.insert(start, end);
        if self.ranges_bytes > RANGES_BYTES_MAX {
            self.insert_range(&KeyRange::all());
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.start_of_range_with(key).is_some()
            || !self.filter.is_empty()
                && filter_bits(key).iter().all(|(word, bit)| self.filter[*word] & bit != 0)
    }

    fn start_of_range_with(&self, key: &[u8]) -> Option<&[u8]> {
        let (start, end) = self.ranges.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        end.is_after(key).then_some(start.as_slice())
    }
}

fn range_bytes(start: &[u8], end: &End) -> usize {
    RANGE_OVERHEAD_BYTES + start.len() + if let End::Before(end) = end { end.len() } else { 0 }
}

/// The two bits of a key, each as the number of a word and a mask.
fn filter_bits(key: &[u8]) -> [(usize, u64); 2] {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    let hash = hasher.finish();
    [hash as u32, (hash >> 32) as u32].map(|half| ((half >> 6) as usize % FILTER_WORDS, 1 << (half % 64)))
}
