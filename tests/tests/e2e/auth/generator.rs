//! Random key names and ranges.

use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::auth::permissions::KeySpan;

/// One or two letters out of four.
pub(crate) fn random_name(rng: &mut StdRng) -> String {
    (0..rng.random_range(1..=2)).map(|_| rng.random_range('a'..='d')).collect()
}

pub(crate) fn random_range(rng: &mut StdRng) -> KeySpan {
    let end = match rng.random_range(0..4) {
        0 | 1 => String::new(),
        2 if rng.random_ratio(1, 3) => "\0".to_owned(),
        _ => random_name(rng),
    };
    KeySpan { key: random_name(rng), end }
}
