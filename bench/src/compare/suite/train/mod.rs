//! The training run for profile-guided optimization: short versions of the headline and Kubernetes suites, single requests,
//! and large operations.
//!
//! INVARIANT: in a run without failures, every member is stopped with SIGTERM and waited for, because an instrumented
//! program writes its profile when it exits.

mod large_operations;
mod single_requests;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::timeout;

use super::{common_requests, kubernetes};
use crate::compare::cluster::Cluster;
use crate::compare::server::ServerProcess;
use crate::compare::settings::{BenchSuite, Settings};
use crate::compare::systems::ServerProgram;
use crate::compare::table::ComparisonResults;

/// The duration of a line of the headline suite.
const LINE_DURATION: Duration = Duration::from_millis(500);
const KUBERNETES_DURATION: Duration = Duration::from_secs(2);
/// The number of keys in a large operation.
const LARGE_OPERATION_KEYS: u64 = 5000;
const PART_TIMEOUT: Duration = Duration::from_mins(5);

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
        ..Settings::default()
    }
}

pub(super) async fn run(settings: &Settings, systems: &[ServerProgram], results: &mut ComparisonResults) {
    common_requests::measure_suite(settings, systems, results).await;
    measure_audited_requests(settings, systems, results).await;
    let longer = Settings { duration: KUBERNETES_DURATION, ..settings.clone() };
    kubernetes::measure_suite(&longer, systems, results).await;
    for system in systems {
        eprintln!("bench: {}, single requests and large operations", system.name);
        let parts = [
            ("single requests", run_single_requests(settings, system).await),
            ("large operations", run_large_operations(settings, system).await),
        ];
        for (name, done) in parts {
            if let Err(error) = done {
                results.record_failure(settings.storage_medium(), name, system, &error);
            }
        }
    }
}

async fn run_single_requests(settings: &Settings, system: &ServerProgram) -> Result<()> {
    // Dropped last: the servers must have exited before their directory is deleted.
    let dir = settings.temp_dir(settings.storage_medium())?;
    let mut cluster = Cluster::start(system, dir.path(), 3).await?;
    timeout(PART_TIMEOUT, single_requests::run_all(&cluster)).await.context("they do not end")??;
    cluster.stop().await
}

async fn run_large_operations(settings: &Settings, system: &ServerProgram) -> Result<()> {
    let dir = settings.temp_dir(settings.storage_medium())?;
    let mut system = system.clone();
    system.flags.push(format!("--max-txn-ops={LARGE_OPERATION_KEYS}"));
    let mut server = ServerProcess::start(&system, dir.path()).await?;
    let done =
        timeout(PART_TIMEOUT, Box::pin(large_operations::run_all(&server, LARGE_OPERATION_KEYS))).await;
    // If the server has exited, its log explains the error better than the broken connection.
    server.check_alive()?;
    server.stop().await?;
    done.context("they do not end")?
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
