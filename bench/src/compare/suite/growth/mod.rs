//! The growth suite: each large operation at size N and 10 N, to find costs that grow faster than the work.
//!
//! Each round runs all operations on a new server. One more pass runs them next to a probe, which measures the delay for
//! other clients; it is separate because the probe's puts cost more CPU time than the small operations.

mod meter;
mod operations;
mod probe;
mod table;

use anyhow::Result;

use self::meter::OperationCostMeter;
pub(super) use self::table::render;
use crate::compare::cases::rotated_system_order;
use crate::compare::server::ServerProcess;
use crate::compare::settings::Settings;
use crate::compare::systems::ServerProgram;
use crate::compare::table::{ComparisonResults, ScenarioRun};
use crate::stream::{Measurement, PerformanceGoal};

/// The larger size divided by the smaller one.
const SIZE_FACTOR: u64 = 10;

/// The name of a figure at the smaller or the larger size.
fn measurement_name(name: &str, multiple: u64) -> String {
    format!("{name} at {multiple} N")
}

/// Measures all rounds and the pass with the probe, which is recorded as round zero.
pub(super) async fn measure_suite(
    settings: &Settings,
    systems: &[ServerProgram],
    results: &mut ComparisonResults,
) {
    for round in (1..=settings.rounds).chain([0]) {
        for multiple in [1, SIZE_FACTOR] {
            for turn in rotated_system_order(systems.len(), round as usize) {
                let (system, keys) = (&systems[turn], settings.size * multiple);
                let pass = if round == 0 { "delays".to_owned() } else { format!("round {round}") };
                eprintln!("bench: {pass}, {}, {keys} keys", system.name);
                let mut costs = Vec::new();
                if let Err(error) = measure_at_key_count(settings, system, keys, round == 0, &mut costs).await
                {
                    results.record_failure(
                        settings.storage_medium(),
                        &format!("{keys} keys"),
                        system,
                        &error,
                    );
                }
                for (title, mut figures) in costs {
                    for figure in &mut figures {
                        figure.name = measurement_name(&figure.name, multiple);
                    }
                    figures.push(Measurement::new(table::SIZE, settings.size as f64, PerformanceGoal::More));
                    results.flows.push(ScenarioRun::new(settings, system, round, title, figures));
                }
            }
        }
    }
}

/// Runs all operations on a new server, and adds their figures to `costs`.
pub(super) async fn measure_at_key_count(
    settings: &Settings,
    system: &ServerProgram,
    keys: u64,
    probed: bool,
    costs: &mut Vec<(&'static str, Vec<Measurement>)>,
) -> Result<()> {
    // Dropped last: the server must have exited before its directory is deleted.
    let dir = settings.temp_dir(settings.storage_medium())?;
    let mut system = system.clone();
    system.flags.push(format!("--max-txn-ops={}", keys.max(128)));
    let mut server = ServerProcess::start(&system, dir.path()).await?;
    let mut meter =
        OperationCostMeter { pid: server.pid(), authority: server.client_address(), probed, costs };
    let done = Box::pin(operations::measure_all_operations(&mut meter, keys)).await;
    // If the server has exited, its log explains the error better than the broken connection.
    server.check_alive()?;
    if settings.is_training() {
        server.stop().await?;
    }
    done
}
