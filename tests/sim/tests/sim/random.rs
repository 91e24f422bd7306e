//! Random choices. All randomness in the simulator comes from generators that depend only on the run's seed.

use rand::RngExt as _;
use rand::distr::weighted::WeightedIndex;
use rand::rngs::StdRng;

/// Returns one of `choices`, which must not be empty.
pub(crate) fn pick_one<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}

/// Returns an index into `weights`, with a probability according to its weight.
pub(crate) fn weighted_index(rng: &mut StdRng, weights: &[u64]) -> usize {
    rng.sample(WeightedIndex::new(weights).expect("some weight is not zero"))
}
