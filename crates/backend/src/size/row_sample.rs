//! A sample of the rows of [`crate::Family::Keys`], which tells how many bytes a removal frees without reading the row.
//!
//! A row is sampled when it is written or scanned, with a probability that is proportional to its size. Rows above a threshold
//! are all sampled, and a smaller one stands for as many bytes as the threshold. So neither the order of the removals nor the
//! mix of sizes biases their sum.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// The threshold doubles when the sample has more rows. A tenth of the bytes is then still estimated to within a few percent.
const ROWS_MAX: usize = 4096;
const THRESHOLD_BYTES_MIN: u64 = 1 << 10;

/// Identifies a row, and decides whether it is sampled. It is the same for a write and for each scan.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct RowHash(u64);

impl RowHash {
    pub(crate) fn of(key: &[u8]) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::new().hash_one(key))
    }

    fn is_sampled(self, row_bytes: u64, threshold: u64) -> bool {
        // A row that is not sampled stays so at a higher threshold.
        (u128::from(self.0) * u128::from(threshold)) >> u64::BITS < row_bytes.into()
    }
}

struct SampledRow {
    bytes: u64,
    /// The bytes that it stands for.
    weight: u64,
}

#[derive(Default)]
pub(crate) struct RowSample {
    rows: Mutex<HashMap<RowHash, SampledRow>>,
    /// How often the threshold has doubled.
    doublings: AtomicU64,
}

impl RowSample {
    fn threshold(&self) -> u64 {
        THRESHOLD_BYTES_MIN << self.doublings.load(Ordering::Relaxed)
    }

    /// Call it for each row that is written or scanned.
    pub(crate) fn offer(&self, key: &[u8], bytes: u64) {
        let (hash, threshold) = (RowHash::of(key), self.threshold());
        if !hash.is_sampled(bytes, threshold) {
            return;
        }
        let mut rows = self.rows.lock();
        rows.insert(hash, SampledRow { bytes, weight: bytes.max(threshold) });
        while rows.len() > ROWS_MAX {
            self.doublings.fetch_add(1, Ordering::Relaxed);
            let threshold = self.threshold();
            rows.retain(|hash, row| {
                row.weight = row.weight.max(threshold);
                hash.is_sampled(row.bytes, threshold)
            });
        }
    }

    /// Call it before a scan, because the rows may have become fewer. Rows that the scan does not reach keep their weights.
    pub(crate) fn reset_threshold(&self) {
        self.doublings.store(0, Ordering::Relaxed);
    }

    /// Returns the estimated bytes of these rows.
    pub(crate) fn remove(&self, removed: &[RowHash]) -> u64 {
        let mut rows = self.rows.lock();
        removed.iter().filter_map(|hash| rows.remove(hash)).map(|row| row.weight).sum()
    }
}
