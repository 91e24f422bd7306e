//! The training run for profile-guided optimization: short versions of the headline, everyday, Kubernetes and growth suites.
//!
//! INVARIANT: in a run without failures, every member is stopped with SIGTERM and waited for, because an instrumented
//! program writes its profile when it exits.

use std::path::PathBuf;
use std::time::Duration;

use super::{common_requests, everyday, growth, kubernetes};
use crate::compare::settings::{BenchSuite, Settings};
use crate::compare::systems::ServerProgram;
use crate::compare::table::ComparisonResults;

/// The duration of a line of the headline suite.
const LINE_DURATION: Duration = Duration::from_millis(500);
const KUBERNETES_DURATION: Duration = Duration::from_secs(2);

/// The settings of a training run of the program `kvorum`.
pub(crate) fn training_settings(kvorum: Option<PathBuf>) -> Settings {
    Settings {
        profile: BenchSuite::Train.name().to_owned(),
        suite: Some(BenchSuite::Train),
        systems: vec!["kvorum".to_owned()],
        media: vec!["disk".to_owned()],
        members: 1,
        kvorum,
        disk: std::env::temp_dir(),
        rounds: 1,
        duration: LINE_DURATION,
        // 150 MB of large values, which is more than the caches hold.
        scale: 4,
        megabytes: vec![20],
        rate: 500,
        size: 5000,
        ..Settings::default()
    }
}

pub(super) async fn run(settings: &Settings, systems: &[ServerProgram], results: &mut ComparisonResults) {
    common_requests::measure_suite(settings, systems, results).await;
    measure_audited_requests(settings, systems, results).await;
    everyday::measure_suite(settings, systems, results).await;
    let longer = Settings { duration: KUBERNETES_DURATION, ..settings.clone() };
    kubernetes::measure_suite(&longer, systems, results).await;
    for system in systems {
        eprintln!("bench: {}, large operations", system.name);
        if let Err(error) =
            growth::measure_at_key_count(settings, system, settings.size, false, &mut Vec::new()).await
        {
            results.record_failure(settings.storage_medium(), "large operations", system, &error);
        }
    }
}

/// Code that the training does not reach is optimized for size.
async fn measure_audited_requests(
    settings: &Settings,
    systems: &[ServerProgram],
    results: &mut ComparisonResults,
) {
    let settings = Settings { loads: ["put", "get"].map(str::to_owned).into(), ..settings.clone() };
    let mut systems = systems.to_vec();
    for system in &mut systems {
        system.flags.push("--audit-log-path=/dev/null".to_owned());
    }
    common_requests::measure_suite(&settings, &systems, results).await;
}
