//! The variables of steps, and the seeded data behind them.
//!
//! INVARIANT: two systems that run the same steps with the same seed get the same keys and values.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;

use crate::values::value_pool;
use crate::workload::Rng;

/// The number that is the size of values. It is never scaled, because the size of a request is limited.
const VALUE_BYTES: &str = "bytes";
/// The seed makes each number of an input up to this many percent smaller or larger.
const VARIATION_PERCENT: u64 = 10;
/// Values start at any of this many places in the pool.
const VALUE_OFFSETS: u64 = 4 << 20;
const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
/// The number of different values of `$bucket`.
const BUCKETS: u64 = 50;

/// The numbers that describe the size of an input.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Input(BTreeMap<String, u64>);

impl Input {
    /// Multiplies all numbers but the size of values.
    pub(super) fn scaled(&self, factor: f64) -> Self {
        self.multiplied(|name| if name == VALUE_BYTES { 1.0 } else { factor })
    }

    /// All counts change by the same factor, so that they keep their proportions.
    fn varied(&self, rng: &mut Rng) -> Self {
        let [bytes, counts] = [(); 2]
            .map(|()| (100 - VARIATION_PERCENT + rng.next_below(2 * VARIATION_PERCENT + 1)) as f64 / 100.0);
        self.multiplied(|name| if name == VALUE_BYTES { bytes } else { counts })
    }

    fn multiplied(&self, factor: impl Fn(&str) -> f64) -> Self {
        let multiply = |name: &str, number: u64| ((number as f64 * factor(name)).round() as u64).max(1);
        Self(self.0.iter().map(|(name, &number)| (name.clone(), multiply(name, number))).collect())
    }
}

/// The variables of one system.
#[derive(Clone, Default)]
pub(super) struct Variables {
    named: BTreeMap<String, String>,
    seed: u64,
    value_bytes: usize,
    pool: Rc<str>,
    /// `$i`: the number of the operation.
    pub(super) operation: u64,
}

impl Variables {
    /// Only the numbers of `input`.
    pub(super) fn of_numbers(input: &Input) -> Self {
        let named = input.0.iter().map(|(name, number)| (name.clone(), number.to_string())).collect();
        Self { named, ..Self::default() }
    }

    /// The numbers of `input` as the `seed` varies them, and values that compress to about half.
    pub(super) fn new(input: &Input, seed: u64) -> Self {
        let mut rng = Rng(seed);
        let input = input.varied(&mut rng);
        let value_bytes = input.0.get(VALUE_BYTES).map_or(0, |&bytes| bytes as usize);
        let pool = value_pool(&mut rng, VALUE_OFFSETS as usize + value_bytes, true);
        let pool: String =
            pool.iter().map(|&byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()])).collect();
        Self { seed: rng.next_below(u64::MAX), value_bytes, pool: pool.into(), ..Self::of_numbers(&input) }
    }

    pub(super) fn set(&mut self, name: &str, value: String) {
        self.named.insert(name.to_owned(), value);
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.named.get(name).map(String::as_str)
    }

    /// The random numbers of the current operation and this `repetition`.
    pub(super) fn rng(&self, repetition: u64) -> Rng {
        Rng(self.seed ^ (self.operation << 32) ^ repetition)
    }

    /// The value with this `number`.
    pub(super) fn value(&self, number: u64) -> &str {
        let start = Rng(self.seed ^ number).next_below(VALUE_OFFSETS) as usize;
        &self.pool[start..start + self.value_bytes]
    }

    pub(super) fn expand(&self, text: &str) -> Result<String> {
        self.expand_with(text, 0, String::push_str)
    }

    pub(super) fn number(&self, text: &str) -> Result<u64> {
        self.expand(text)?.parse().with_context(|| format!("`{text}` is not a number"))
    }

    /// Replaces each `$name` with what `append` makes of its value. `$#name` is padded with zeros like the keys of a fill.
    pub(super) fn expand_with(
        &self,
        text: &str,
        repetition: u64,
        append: fn(&mut String, &str),
    ) -> Result<String> {
        let mut parts = text.split('$');
        let mut expanded = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (is_padded, part) = part.strip_prefix('#').map_or((false, part), |rest| (true, rest));
            let (name, rest) =
                part.split_at(part.find(|letter: char| !letter.is_ascii_lowercase()).unwrap_or(part.len()));
            let value = self.look_up(name, repetition)?;
            append(&mut expanded, &if is_padded { padded(value).into() } else { value });
            expanded.push_str(rest);
        }
        Ok(expanded)
    }

    fn look_up(&self, name: &str, repetition: u64) -> Result<Cow<'_, str>> {
        if let Some(value) = self.get(name) {
            return Ok(value.into());
        }
        let value = || self.value(self.rng(repetition).next_below(u64::MAX));
        Ok(match name {
            "i" => self.operation.to_string().into(),
            "n" => repetition.to_string().into(),
            "bucket" => (repetition % BUCKETS).to_string().into(),
            "random" => self.rng(repetition).next_below(self.number("$keys")?).to_string().into(),
            "value" => value().into(),
            "json" => interleave(value(), "\":\"", "\",\"").into(),
            "xml" => interleave(value(), "<a>", "</a>&").into(),
            "cyrillic" => interleave(value(), "ключ", "значение").into(),
            _ => bail!("there is no variable ${name}"),
        })
    }
}

/// A number as it appears in keys.
pub(super) fn padded(number: impl std::fmt::Display) -> String {
    format!("{number:0>7}")
}

/// A text of about the size of `value`, in which `first` and `second` alternate between short parts of it.
fn interleave(value: &str, first: &str, second: &str) -> String {
    const PART_BYTES: usize = 6;
    let mut text = String::new();
    for (at, separator) in (0..value.len() / PART_BYTES).zip([first, second].into_iter().cycle()) {
        if text.len() >= value.len() {
            break;
        }
        text.extend([&value[at * PART_BYTES..][..PART_BYTES], separator]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input() -> Input {
        Input([("keys".to_owned(), 1000), (VALUE_BYTES.to_owned(), 100)].into())
    }

    #[test]
    fn variables_are_expanded_and_unknown_ones_are_refused() {
        let variables = Variables::of_numbers(&input().scaled(10.0));
        let expanded = variables.expand_with("$keys/$#n-$bytes$bucket", 52, String::push_str);
        assert_eq!(expanded.expect("all are known"), "10000/0000052-1002");
        assert!(variables.expand("$key").is_err());
    }

    #[test]
    fn seed_decides_sizes_and_values() {
        let drawn =
            |seed| Variables::new(&input(), seed).expand("$keys $random $value").expect("all are known");
        assert_eq!(drawn(1), drawn(1));
        assert_ne!(drawn(1), drawn(2));
        let counts: Vec<u64> = (0..50).map(|seed| input().varied(&mut Rng(seed)).0["keys"]).collect();
        assert!(
            counts.iter().all(|keys| (900..=1100).contains(keys))
                && counts.iter().any(|&keys| keys != counts[0])
        );
    }
}
