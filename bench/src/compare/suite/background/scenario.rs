//! What a seed of any kind has drawn.
//!
//! INVARIANT: a scenario depends only on its seed. Its limits come from the drawn sizes, and never from a measurement of a program.

use std::fmt;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::member::{FileSystem, Subject};
use super::mixed::{self, Mixed};
use super::removals::Removals;
use super::seed::{Kind, Seed};
use super::short_lived::ShortLived;
use super::slow_watchers::SlowWatchers;
use super::verdict::Counts;
use super::xfs::Xfs;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Scenario {
    Mixed(Mixed),
    Removals(Removals),
    ShortLived(ShortLived),
    Xfs(Xfs),
    SlowWatchers(SlowWatchers),
}

impl Scenario {
    /// A mixed seed lacks the features that are named in `without`.
    pub(super) fn draw(Seed { kind, number }: Seed, without: &[String]) -> Self {
        match kind {
            Kind::Mixed => Self::Mixed(Mixed::draw(number, without)),
            Kind::Removals => Self::Removals(Removals::draw(number)),
            Kind::ShortLived => Self::ShortLived(ShortLived::draw(number)),
            Kind::Xfs => Self::Xfs(Xfs::draw(number)),
            Kind::SlowWatchers => Self::SlowWatchers(SlowWatchers::draw(number)),
        }
    }

    /// Returns the counts of each of its phases.
    pub(super) async fn measure(&self, subject: Subject<'_>) -> Result<Vec<Counts>> {
        match self {
            Self::Mixed(scenario) => Box::pin(mixed::measure(scenario, subject)).await,
            Self::Removals(scenario) => Box::pin(scenario.measure(subject)).await,
            Self::ShortLived(scenario) => Box::pin(scenario.measure(subject)).await,
            Self::Xfs(scenario) => Box::pin(scenario.measure(subject)).await,
            Self::SlowWatchers(scenario) => Box::pin(scenario.measure(subject)).await,
        }
    }
}

/// Fails if this machine cannot provide what one of the `scenarios` has drawn.
pub(super) fn check_machine(dir: &Path, scenarios: &[Scenario]) -> Result<()> {
    FileSystem::Tmpfs.mount(&dir.join("tmpfs")).context("the suite must mount a tmpfs")?;
    if scenarios.iter().any(|scenario| matches!(scenario, Scenario::Xfs(_))) {
        FileSystem::Xfs
            .mount(&dir.join("xfs"))
            .context("the seeds of XFS need xfsprogs and a loop device")?;
    }
    let mixed = scenarios.iter().filter_map(|scenario| match scenario {
        Scenario::Mixed(mixed) => Some(mixed),
        _ => None,
    });
    mixed::check_machine(&mixed.collect::<Vec<_>>())
}

/// Writes a list in Markdown.
impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mixed(scenario) => scenario.fmt(f),
            Self::Removals(scenario) => scenario.fmt(f),
            Self::ShortLived(scenario) => scenario.fmt(f),
            Self::Xfs(scenario) => scenario.fmt(f),
            Self::SlowWatchers(scenario) => scenario.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_default_seed_has_one_scenario_of_its_own() {
        let draw = || Seed::defaults().into_iter().map(|seed| Scenario::draw(seed, &[])).collect::<Vec<_>>();
        let scenarios = draw();
        assert_eq!(scenarios, draw());
        for (at, scenario) in scenarios.iter().enumerate() {
            assert!(!scenarios[..at].contains(scenario), "{scenario}");
        }
    }
}
