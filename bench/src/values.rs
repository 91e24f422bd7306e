//! Pools of bytes from which values are cut, so that creating a value costs at most a copy.

use crate::workload::Rng;

/// A compressible pool consists of runs of `RUN_BYTES` in which `RANDOM_BYTES` repeat. LZ4 needs five more bytes per run.
/// Both are multiples of four, so that a pool of letters also compresses after it is decoded as base64.
const RUN_BYTES: usize = 64;
const RANDOM_BYTES: usize = 28;

/// At least `bytes` random bytes. If they are `compressible`, LZ4 reduces any part of 256 bytes or more to about half.
pub(crate) fn value_pool(rng: &mut Rng, bytes: usize, compressible: bool) -> Vec<u8> {
    let mut pool = Vec::with_capacity(bytes + RUN_BYTES);
    while pool.len() < bytes {
        let start = pool.len();
        let random_end = start + if compressible { RANDOM_BYTES } else { RUN_BYTES };
        while pool.len() < random_end {
            pool.extend_from_slice(&rng.next_below(u64::MAX).to_le_bytes());
        }
        pool.truncate(random_end);
        while pool.len() < start + RUN_BYTES {
            pool.extend_from_within(start..random_end);
        }
        pool.truncate(start + RUN_BYTES);
    }
    pool
}
