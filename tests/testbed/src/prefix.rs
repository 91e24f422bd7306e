//! The keys under one prefix: their drawn sizes, their values, and how they change in each round.

use rand::RngExt as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use rand::seq::index::sample;

const POOL_BYTES: usize = 2 << 20;
/// v2 also keeps its values in memory, so these must fit the smallest memory limit.
const V2_BYTES_MAX: u64 = 4 << 20;
const V2_KEYS_MAX: u64 = 200;
/// Keys get a lease in one of this many rounds, and are created again in the last of them.
const LEASE_ROUNDS: u64 = 8;

/// How the keys of a prefix change.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Churn {
    /// Keys do not change.
    Cold,
    /// Random keys get new values.
    Overwrite,
    /// Keys are deleted, and created again.
    Recreate,
    /// Keys get a lease, and are created again after it has ended.
    Expire,
    /// The oldest keys are deleted, and new ones are appended.
    Queue,
    /// Random keys of a v2 directory get new values.
    V2Overwrite,
    /// A v2 directory serves as a queue.
    V2Queue,
}

/// What is done to a list of keys.
#[derive(Clone, Copy, PartialEq)]
pub enum Change {
    /// They are written without a lease.
    Put,
    /// They are written with a lease.
    PutWithLease,
    /// They are deleted.
    Delete,
}

/// The keys under one prefix.
#[derive(Clone, Debug, PartialEq)]
pub struct Prefix {
    /// How they change.
    pub churn: Churn,
    /// Their number.
    pub keys: u64,
    /// The number of those that each round changes.
    pub keys_per_round: u64,
    /// The size of each value.
    pub value_bytes: u64,
    /// The factor by which its values compress.
    pub compression: u64,
}

impl Prefix {
    /// Its values take about `stored_bytes` together, if `keys_max` allows that.
    pub fn draw(
        random: &mut StdRng,
        churn: Churn,
        (smallest, largest): (f64, f64),
        stored_bytes: u64,
        keys_max: u64,
    ) -> Self {
        let value_bytes = random.random_range(smallest.ln()..largest.ln()).exp() as u64;
        let compression = choose(random, &[1, 1, 1, 2, 4]);
        let keys = (stored_bytes * compression / value_bytes).clamp(1, keys_max);
        Self { churn, keys, keys_per_round: 0, value_bytes, compression }
    }

    /// A directory of v2, of which each round changes a tenth.
    pub fn draw_v2(random: &mut StdRng, churn: Churn) -> Self {
        let prefix = Self::draw(random, churn, (50.0, 1e5), V2_BYTES_MAX, V2_KEYS_MAX);
        let keys = (V2_BYTES_MAX / prefix.value_bytes).min(V2_KEYS_MAX);
        Self { keys, keys_per_round: keys / 10, ..prefix }
    }

    /// Whether its keys belong to v2.
    pub fn is_v2(&self) -> bool {
        matches!(self.churn, Churn::V2Overwrite | Churn::V2Queue)
    }

    /// The size of all its values after compression.
    pub fn stored_bytes(&self) -> u64 {
        self.keys * self.value_bytes / self.compression
    }

    /// The numbers of all its keys, in random order.
    pub fn shuffled_keys(&self, random: &mut StdRng) -> Vec<usize> {
        sample(random, self.keys as usize, self.keys as usize).into_vec()
    }

    /// The changes of a `round`, which counts from zero, with the numbers of their keys.
    pub fn changes(&self, round: u64, random: &mut StdRng) -> Vec<(Change, Vec<usize>)> {
        let (all, count) = (self.keys as usize, self.keys_per_round as usize);
        let keys = sample(random, all, count).into_vec();
        let from = |first: usize| (first..first + count).collect();
        match (self.churn, round % LEASE_ROUNDS + 1) {
            (Churn::Cold, _) => Vec::new(),
            (Churn::Expire, 1) => vec![(Change::PutWithLease, from(0))],
            (Churn::Expire, LEASE_ROUNDS) => vec![(Change::Put, from(0))],
            (Churn::Overwrite | Churn::Expire | Churn::V2Overwrite | Churn::V2Queue, _) => {
                vec![(Change::Put, keys)]
            }
            (Churn::Recreate, _) => vec![(Change::Delete, keys.clone()), (Change::Put, keys)],
            (Churn::Queue, _) => {
                let oldest = round as usize * count;
                vec![(Change::Delete, from(oldest)), (Change::Put, from(oldest + all))]
            }
        }
    }

    /// A value that is cut from a [`text_pool`].
    pub fn value(&self, pool: &str, random: &mut StdRng) -> String {
        let noise = (self.value_bytes / self.compression) as usize;
        let start = random.random_range(0..pool.len() - noise);
        "a".repeat(self.value_bytes as usize - noise) + &pool[start..start + noise]
    }
}

/// Lets each round replace `round_bytes` of the stored values, as the same fraction of each prefix that changes.
pub fn divide_round(prefixes: &mut [Prefix], round_bytes: u64) {
    let is_hot = |prefix: &Prefix| prefix.churn != Churn::Cold;
    let hot: u64 = prefixes.iter().filter(|prefix| is_hot(prefix)).map(Prefix::stored_bytes).sum();
    for prefix in prefixes.iter_mut().filter(|prefix| is_hot(prefix)) {
        prefix.keys_per_round = prefix.keys * round_bytes / hot;
    }
}

/// Text that does not compress.
pub fn text_pool(random: &mut StdRng) -> String {
    Alphanumeric.sample_string(random, POOL_BYTES)
}

/// A random one of `choices`.
pub fn choose<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}
