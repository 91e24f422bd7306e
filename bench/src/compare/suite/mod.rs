//! Suites: fixed sets of measurements with a table of their own, for `compare --suite` and `overload`.
//!
//! A suite records its figures as `ScenarioRun`s. If a system fails, the error is recorded, and the others are still measured.

mod client;
mod common_requests;
mod growth;
mod kubernetes;
mod overload;

use tokio::task::LocalSet;

pub(crate) use self::overload::load_names;
use super::settings::{Settings, Suite};
use super::streams;
use super::systems::ServerProgram;
use super::table::Results;

pub(super) async fn measure(
    suite: Suite,
    settings: &Settings,
    systems: &[ServerProgram],
    results: &mut Results,
) {
    let work = async {
        match suite {
            Suite::Headline => common_requests::measure(settings, systems, results).await,
            Suite::Kubernetes => kubernetes::measure(settings, systems, results).await,
            Suite::Growth => growth::measure(settings, systems, results).await,
            Suite::Overload => overload::measure(settings, systems, results).await,
        }
    };
    LocalSet::new().run_until(Box::pin(work)).await;
}

/// Appends the tables of the suite, or of the streams if there is none.
pub(super) fn render(results: &Results, out: &mut String) {
    match results.suite {
        None => streams::render(results, "Streams", out),
        Some(Suite::Headline) => common_requests::render(results, out),
        Some(Suite::Kubernetes) => streams::render(results, "Kubernetes-shaped load, three TLS members", out),
        Some(Suite::Growth) => growth::render(results, out),
        Some(Suite::Overload) => overload::render(results, out),
    }
}
