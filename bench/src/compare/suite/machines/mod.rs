//! The machines suite: servers with little memory, on slow volumes, and far from their clients or from each other.
//!
//! Each row runs on a new cluster. OOM kills, elections and failed puts on a slow volume are results here, not errors of the run.

mod bulk_load;
mod disk;
mod disk_traffic;
mod distance;
mod memory;
mod puts;
mod rows;
mod table;

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::timeout;

use self::rows::{Load, Row};
pub(crate) use self::rows::{RowSizes, row_names};
pub(super) use self::table::render;
use crate::compare::cases::rotated_system_order;
use crate::compare::cluster::Cluster;
use crate::compare::server::ServerProcess;
use crate::compare::settings::Settings;
use crate::compare::systems::ServerProgram;
use crate::compare::table::{ComparisonResults, ScenarioRun};
use crate::stream::{Measurement, PerformanceGoal};

/// A server at its memory limit can stop answering without being killed.
const ROW_TIMEOUT: Duration = Duration::from_mins(20);

/// Measures every round of every selected row.
pub(super) async fn measure_suite(
    settings: &Settings,
    systems: &[ServerProgram],
    results: &mut ComparisonResults,
) {
    let rows = rows::selected_rows(&settings.loads, settings.row_sizes);
    for round in 1..=settings.rounds {
        for (at, row) in rows.iter().enumerate() {
            for turn in rotated_system_order(systems.len(), round as usize + at) {
                let system = &systems[turn];
                eprintln!("bench: round {round}, {}, {}", system.name, row.title);
                match measure_row(settings, system, row).await {
                    Ok(figures) => {
                        results.flows.push(ScenarioRun::new(settings, system, round, &row.title, figures));
                    }
                    Err(error) => results.record_failure(settings.storage_medium(), row.name, system, &error),
                }
            }
        }
    }
}

async fn measure_row(settings: &Settings, system: &ServerProgram, row: &Row) -> Result<Vec<Measurement>> {
    let mut system = ServerProgram { conditions: row.conditions, ..system.clone() };
    // kubeadm's value. By default, etcd keeps up to 100,000 entries in memory, which nobody would allow in a small container.
    system.flags.push("--snapshot-count=10000".to_owned());
    // Dropped last: the servers must have exited before their directory is deleted.
    let dir = settings.temp_dir(settings.storage_medium())?;
    let mut cluster = Cluster::start(&system, dir.path(), row.members).await?;
    let work = async {
        match row.load {
            Load::Updates(load) => memory::measure(&cluster.servers()[0], load).await,
            Load::SteadyWrites(duration) => disk::measure_steady_writes(&cluster, duration).await,
            Load::Compaction(duration) => disk::measure_compaction(&cluster, duration).await,
            Load::Bulk(data) if row.members > 1 => bulk_load::measure(&cluster, data).await,
            Load::Bulk(data) => disk_traffic::measure_load(&cluster, data).await,
            Load::BulkAndBackup(data) => {
                let (tool, file) = (system.restore_tool(None)?, dir.path().join("snapshot.db"));
                disk_traffic::measure_load_and_backup(&mut cluster, data, &tool, &file).await
            }
            Load::Overwrites(data) => disk_traffic::measure_overwrites(&cluster, data).await,
            Load::LargePuts(at_once) => distance::measure(&cluster, at_once).await,
        }
    };
    let figures =
        timeout(ROW_TIMEOUT, Box::pin(work)).await.context("the load did not end in time").flatten();
    if figures.is_err() {
        // If a member has exited, its log explains the error better than the broken connection.
        cluster.servers_mut().iter_mut().try_for_each(ServerProcess::check_alive)?;
    }
    figures
}

/// A figure of this suite: lower is better for all of them.
fn figure(name: &str, value: f64) -> Measurement {
    Measurement::new(name, value, PerformanceGoal::Less)
}
