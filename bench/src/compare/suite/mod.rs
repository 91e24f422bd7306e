//! Suites: fixed sets of measurements with a table of their own, for `compare --suite`, `overload`, `size`, `machines` and `train`.
//!
//! A suite records its figures as `ScenarioRun`s. If a system fails, the error is recorded, and the others are still measured.
//! Only the background suite has a report of its own, because it ends with a verdict.

pub(super) mod background;
mod client;
mod cold_reads;
mod common_requests;
pub(super) mod features;
mod kubernetes;
mod machines;
mod objects;
mod overload;
mod queue;
pub(super) mod sites;
pub(super) mod size;
mod train;

use tokio::task::LocalSet;

pub(crate) use self::common_requests::headline_line_names;
pub(crate) use self::machines::{RowSizes, row_names};
pub(crate) use self::overload::scenario_names;
pub(crate) use self::train::training_settings;
use super::settings::{BenchSuite, Settings};
use super::streams;
use super::systems::ServerProgram;
use super::table::ComparisonResults;

pub(super) async fn measure_suite(
    suite: BenchSuite,
    settings: &Settings,
    systems: &[ServerProgram],
    results: &mut ComparisonResults,
) {
    let work = async {
        match suite {
            BenchSuite::Headline => common_requests::measure_suite(settings, systems, results).await,
            BenchSuite::Kubernetes => kubernetes::measure_suite(settings, systems, results).await,
            BenchSuite::Background => unreachable!("it has a report of its own"),
            BenchSuite::ColdReads => cold_reads::measure_suite(settings, systems, results).await,
            BenchSuite::Queue => queue::measure_suite(settings, systems, results).await,
            BenchSuite::Overload => overload::measure_suite(settings, systems, results).await,
            BenchSuite::Size => {
                size::measure_systems(settings, systems, settings.storage_medium(), results).await;
            }
            BenchSuite::Machines => machines::measure_suite(settings, systems, results).await,
            BenchSuite::Train => train::run(settings, systems, results).await,
        }
    };
    LocalSet::new().run_until(Box::pin(work)).await;
}

/// Appends the tables of the suite, or of the streams if there is none.
pub(super) fn render_tables(results: &ComparisonResults, out: &mut String) {
    size::render(results, out);
    match results.suite {
        None => streams::render_table(results, "Streams", out),
        Some(BenchSuite::Headline) => common_requests::render_table(results, out),
        Some(BenchSuite::Kubernetes) => {
            streams::render_table(results, "Kubernetes-shaped load, three TLS members", out);
        }
        Some(BenchSuite::ColdReads) => cold_reads::render(results, out),
        Some(BenchSuite::Queue) => streams::render_table(results, "Queues of v2, one member", out),
        Some(BenchSuite::Overload) => overload::render(results, out),
        Some(BenchSuite::Machines) => machines::render(results, out),
        Some(BenchSuite::Background | BenchSuite::Size | BenchSuite::Train) => {}
    }
}
