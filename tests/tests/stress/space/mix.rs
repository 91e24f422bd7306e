//! Draws the data of a seed, and the limits of its member.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

/// A round replaces this fraction of the live data.
pub(super) const ROUND_DIVISOR: u64 = 20;
/// All prefixes together must fit the smallest memory limit.
const KEYS_MAX: u64 = 40_000;
/// The same for v2, which also keeps its values in memory.
const V2_BYTES_MAX: u64 = 4 << 20;
const V2_KEYS_MAX: u64 = 200;

/// How the keys of a prefix change.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Churn {
    Cold,
    Overwrite,
    /// Keys are deleted, and created again.
    Recreate,
    /// Keys get a short lease, and are created again after it has expired.
    Expire,
    /// The oldest keys are deleted, and new ones are appended.
    Queue,
    V2Overwrite,
    V2Queue,
}

#[derive(Debug)]
pub(super) struct Prefix {
    pub(super) churn: Churn,
    pub(super) keys: u64,
    pub(super) keys_per_round: u64,
    pub(super) value_bytes: u64,
    /// The factor by which its values compress.
    pub(super) compression: u64,
}

impl Prefix {
    /// Its values take about `stored_bytes` together, if the number of keys allows that.
    fn draw(random: &mut StdRng, churn: Churn, (smallest, largest): (f64, f64), stored_bytes: u64) -> Self {
        let value_bytes = random.random_range(smallest.ln()..largest.ln()).exp() as u64;
        let compression = choose(random, &[1, 1, 1, 2, 4]);
        let keys = (stored_bytes * compression / value_bytes).clamp(1, KEYS_MAX);
        Self { churn, keys, keys_per_round: 0, value_bytes, compression }
    }

    fn stored_bytes(&self) -> u64 {
        self.keys * self.value_bytes / self.compression
    }
}

#[derive(Debug)]
pub(super) struct Mix {
    pub(super) memory_mib: u64,
    pub(super) is_quota_tight: bool,
    pub(super) is_volume_tight: bool,
    /// In the order of their names.
    pub(super) prefixes: Vec<Prefix>,
}

fn choose<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}

impl Mix {
    pub(super) fn draw(random: &mut StdRng) -> Self {
        use Churn::{Cold, Expire, Overwrite, Queue, Recreate, V2Overwrite, V2Queue};
        let stored: u64 = random.random_range(256..320) << 20;
        let mut prefixes = Vec::new();
        for sizes in [(50.0, 300.0), (50.0, 1e6), (50.0, 1e6)] {
            let churn = choose(random, &[Cold, Cold, Cold, Cold, Overwrite, Recreate, Expire, Queue]);
            let bytes = random.random_range(stored / 20..stored / 3);
            prefixes.push(Prefix::draw(random, churn, sizes, bytes));
        }
        let rest = stored - prefixes.iter().map(Prefix::stored_bytes).sum::<u64>();
        let churn = choose(random, &[Overwrite, Overwrite, Overwrite, Recreate, Expire, Queue]);
        prefixes.push(Prefix::draw(random, churn, (30e3, 1e6), rest));
        let hot: u64 = prefixes.iter().filter(|prefix| prefix.churn != Cold).map(Prefix::stored_bytes).sum();
        for prefix in prefixes.iter_mut().filter(|prefix| prefix.churn != Cold) {
            prefix.keys_per_round = prefix.keys * (stored / ROUND_DIVISOR) / hot;
        }
        for churn in [V2Overwrite, V2Queue] {
            let prefix = Prefix::draw(random, churn, (50.0, 1e5), V2_BYTES_MAX);
            let keys = (V2_BYTES_MAX / prefix.value_bytes).min(V2_KEYS_MAX);
            prefixes.extend(random.random::<bool>().then_some(Prefix {
                keys,
                keys_per_round: keys / 10,
                ..prefix
            }));
        }
        prefixes.shuffle(random);
        let (is_quota_tight, is_volume_tight) = choose(random, &[(true, false), (false, true), (true, true)]);
        Self {
            memory_mib: choose(random, &[128, 256, 1024, 4096]),
            is_quota_tight,
            is_volume_tight,
            prefixes,
        }
    }
}
