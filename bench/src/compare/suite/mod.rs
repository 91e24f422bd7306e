//! Suites: fixed sets of measurements with a table of their own, for `compare --suite` and `overload`.
//!
//! A suite records its figures as [`ScenarioRun`]s. If a system fails, the error is noted, and the others are still measured.

mod client;
mod growth;
mod headline;
mod kubernetes;
mod overload;

use serde::{Deserialize, Serialize};
use tokio::task::LocalSet;

pub(crate) use self::overload::load_names;
use super::Settings;
use super::streams::{self, ScenarioRun};
use super::systems::System;
use super::table::Results;
use crate::stream::Figure;

/// A suite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Suite {
    /// The most common requests, each on its own.
    Headline,
    /// A mix of requests like that of Kubernetes.
    Kubernetes,
    /// Large operations at two sizes.
    Growth,
    /// Noisy clients beside a quiet one.
    Overload,
}

impl Suite {
    /// The suites of `compare --suite`.
    pub(crate) const ALL: [Self; 3] = [Self::Headline, Self::Kubernetes, Self::Growth];

    /// Its name on the command line, and that of its result files.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Headline => "headline",
            Self::Kubernetes => "kubernetes",
            Self::Growth => "growth",
            Self::Overload => "overload",
        }
    }

    pub(super) async fn measure(self, settings: &Settings, systems: &[System], results: &mut Results) {
        let work = async {
            match self {
                Self::Headline => headline::measure(settings, systems, results).await,
                Self::Kubernetes => kubernetes::measure(settings, systems, results).await,
                Self::Growth => growth::measure(settings, systems, results).await,
                Self::Overload => overload::measure(settings, systems, results).await,
            }
        };
        LocalSet::new().run_until(Box::pin(work)).await;
    }

    pub(super) fn render(self, results: &Results, out: &mut String) {
        match self {
            Self::Headline => headline::render(results, out),
            Self::Kubernetes => streams::render(results, "Kubernetes-shaped load, three TLS members", out),
            Self::Growth => growth::render(results, out),
            Self::Overload => overload::render(results, out),
        }
    }
}

/// The only medium of a suite.
fn medium(settings: &Settings) -> &str {
    settings.media.first().map_or("disk", String::as_str)
}

fn scenario_run(
    settings: &Settings,
    system: &System,
    round: u64,
    title: &str,
    figures: Vec<Figure>,
) -> ScenarioRun {
    ScenarioRun {
        medium: medium(settings).to_owned(),
        scenario: title.to_owned(),
        title: title.to_owned(),
        system: system.name.clone(),
        round,
        figures,
        notes: Vec::new(),
    }
}
