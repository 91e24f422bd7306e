//! The names of seeds, and the seeds of a release.
//!
//! A seed is a kind of workload and a number, as in `xfs-3`. A bare number is a mixed seed.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context as _, Result};

/// The mixed seeds of a release are so many from this one. They have many of the combinations in which earlier releases had faults.
pub(crate) const FIRST_MIXED_SEED: Seed = Seed { kind: Kind::Mixed, number: 20_721 };
pub(crate) const MIXED_SEED_COUNT: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Mixed,
    Removals,
    ShortLived,
    Xfs,
    SlowWatchers,
}

impl Kind {
    const ALL: [Self; 5] = [Self::Mixed, Self::Removals, Self::ShortLived, Self::Xfs, Self::SlowWatchers];

    fn name(self) -> &'static str {
        match self {
            Self::Mixed => "mixed",
            Self::Removals => "removals",
            Self::ShortLived => "short-lived",
            Self::Xfs => "xfs",
            Self::SlowWatchers => "slow-watchers",
        }
    }

    fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// The seeds of a release. Those that are not mixed each show a fault of 0.9.0. After a change of a draw, choose such seeds again.
    pub(super) fn default_seeds(self) -> Vec<Seed> {
        let numbers = match self {
            Self::Mixed => return FIRST_MIXED_SEED.and_following(MIXED_SEED_COUNT),
            Self::Removals => [4, 6, 8],
            Self::ShortLived => [1, 2, 3],
            Self::Xfs => [4, 7, 8],
            Self::SlowWatchers => [1, 4, 5],
        };
        numbers.map(|number| Seed { kind: self, number }).into()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Seed {
    pub(super) kind: Kind,
    pub(super) number: u64,
}

impl Seed {
    /// The default seeds of all kinds.
    pub(crate) fn defaults() -> Vec<Self> {
        Kind::ALL.into_iter().flat_map(Kind::default_seeds).collect()
    }

    /// Each of the `entries` is a seed, or the name of a kind, which stands for its default seeds.
    pub(crate) fn parse_list(entries: &[String]) -> Result<Vec<Self>> {
        let mut seeds = Vec::new();
        for entry in entries {
            match Kind::from_name(entry) {
                Some(kind) => seeds.extend(kind.default_seeds()),
                None => seeds.push(entry.parse()?),
            }
        }
        Ok(seeds)
    }

    /// `count` consecutive seeds of its kind, beginning with itself.
    pub(crate) fn and_following(self, count: u64) -> Vec<Self> {
        (self.number..=u64::MAX).take(count as usize).map(|number| Self { number, ..self }).collect()
    }
}

impl FromStr for Seed {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, number) = text.rsplit_once('-').unwrap_or((Kind::Mixed.name(), text));
        let (kind, number) = Kind::from_name(name).zip(number.parse().ok()).with_context(|| {
            let kinds = Kind::ALL.map(Kind::name).join(", ");
            format!("{text} is not a seed: give a number or KIND-NUMBER, with one of the kinds {kinds}")
        })?;
        Ok(Self { kind, number })
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::Mixed => write!(f, "{}", self.number),
            kind => write!(f, "{}-{}", kind.name(), self.number),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(list: &str) -> Result<Vec<Seed>> {
        Seed::parse_list(&list.split(',').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn printed_seed_selects_itself() {
        for seed in Seed::defaults() {
            assert_eq!(parse(&seed.to_string()).expect("a seed"), [seed]);
        }
    }

    #[test]
    fn bare_number_is_mixed_and_kind_stands_for_its_default_seeds() {
        let expected = [vec![FIRST_MIXED_SEED], Kind::ShortLived.default_seeds()].concat();
        assert_eq!(parse("20721,short-lived").expect("seeds"), expected);
    }

    #[test]
    fn malformed_seed_is_refused() {
        for text in ["", "-1", "xfs-", "xfs-one", "ext4-1", "short-1"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn following_seeds_have_the_same_kind() {
        let first: Seed = "xfs-9".parse().expect("a seed");
        assert_eq!(first.and_following(2), parse("xfs-9,xfs-10").expect("seeds"));
    }
}
