//! The requests that the generators have chosen so far, and their source of random choices.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

use super::request::Request;

pub(super) struct Draft {
    /// Unlike `StdRng`, it gives the same numbers in later versions, so fixed seeds keep their cycles.
    rng: Xoshiro256PlusPlus,
    pub(super) requests: Vec<Request>,
}

impl Draft {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: Xoshiro256PlusPlus::seed_from_u64(seed), requests: Vec::new() }
    }

    pub(super) fn push(&mut self, request: Request) {
        self.requests.push(request);
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.rng.random_range(0..end)
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    pub(super) fn pick_if_any<'a>(&mut self, choices: impl Iterator<Item = &'a String>) -> Option<String> {
        let choices: Vec<&String> = choices.collect();
        (!choices.is_empty()).then(|| self.pick(&choices).clone())
    }

    /// Sometimes the option, and otherwise nothing.
    pub(super) fn maybe(&mut self, option: &'static str) -> &'static str {
        if self.one_in(3) { option } else { "" }
    }

    /// A name that no earlier request has.
    pub(super) fn unique(&self, stem: &str) -> String {
        format!("{stem}{}", self.requests.len())
    }

    /// A unique name that is either the same in each round, or fresh.
    pub(super) fn name(&mut self, stem: &str) -> String {
        let fresh = self.pick(&["", "-$round-"]);
        self.unique(&format!("{stem}{fresh}"))
    }
}
