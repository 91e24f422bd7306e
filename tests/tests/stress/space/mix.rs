//! Draws the data of a seed, and the limits of its member.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use testbed::prefix::{Churn, Prefix, choose, divide_round};

/// A round replaces this fraction of the live data.
pub(super) const ROUND_DIVISOR: u64 = 20;
/// All prefixes together must fit the smallest memory limit.
const KEYS_MAX: u64 = 40_000;

#[derive(Debug)]
pub(super) struct Mix {
    pub(super) memory_mib: u64,
    pub(super) is_quota_tight: bool,
    pub(super) is_volume_tight: bool,
    /// In the order of their names.
    pub(super) prefixes: Vec<Prefix>,
}

impl Mix {
    pub(super) fn draw(random: &mut StdRng) -> Self {
        use Churn::{Cold, Expire, Overwrite, Queue, Recreate, V2Overwrite, V2Queue};
        let stored: u64 = random.random_range(256..320) << 20;
        let mut prefixes = Vec::new();
        for sizes in [(50.0, 300.0), (50.0, 1e6), (50.0, 1e6)] {
            let churn = choose(random, &[Cold, Cold, Cold, Cold, Overwrite, Recreate, Expire, Queue]);
            let bytes = random.random_range(stored / 20..stored / 3);
            prefixes.push(Prefix::draw(random, churn, sizes, bytes, KEYS_MAX));
        }
        let rest = stored - prefixes.iter().map(Prefix::stored_bytes).sum::<u64>();
        let churn = choose(random, &[Overwrite, Overwrite, Overwrite, Recreate, Expire, Queue]);
        prefixes.push(Prefix::draw(random, churn, (30e3, 1e6), rest, KEYS_MAX));
        divide_round(&mut prefixes, stored / ROUND_DIVISOR);
        for churn in [V2Overwrite, V2Queue] {
            let prefix = Prefix::draw_v2(random, churn);
            prefixes.extend(random.random::<bool>().then_some(prefix));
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
