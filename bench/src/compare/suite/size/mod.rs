//! The size run: one cluster with much data passes through every operation whose cost grows with the data.
//!
//! Each phase is printed and recorded when it ends, so a failure loses only the phases that depend on it.

mod dataset;
mod disk;
mod meter;
mod phases;

use std::fmt::Write as _;
use std::rc::Rc;

use anyhow::{Context as _, Result};
use tokio::task::LocalSet;

use self::dataset::Dataset;
use self::phases::{Phase, SizeRun};
use crate::compare::cluster::Cluster;
use crate::compare::server::{MemberConfig, ServerProcess};
use crate::compare::settings::{BenchSuite, Settings};
use crate::compare::systems::ServerProgram;
use crate::compare::table::{ComparisonResults, ScenarioRun, TextTable, format_number, to_strings};
use crate::output;
use crate::stream::Measurement;

/// The phases in their order, with their titles.
const PHASES: [(Phase, &str); 13] = [
    (Phase::Load, "load"),
    (Phase::Get, "random gets"),
    (Phase::List, "paged lists"),
    (Phase::Overwrite, "overwrites"),
    (Phase::Compact, "physical compaction"),
    (Phase::HashKv, "HashKV on all members"),
    (Phase::Restart, "restart after kill -9"),
    (Phase::Join, "new member"),
    (Phase::Snapshot, "snapshot"),
    (Phase::Restore, "restore"),
    (Phase::StartRestored, "start after the restore"),
    (Phase::DeleteHalf, "deletion of half of the keys"),
    (Phase::Reclaim, "compaction and defragmentation after it"),
];
/// The default of `--snapshot-count` in etcd 3.4 and 3.5, which keep that many log entries in memory.
const ETCD_SNAPSHOT_COUNT: u64 = 100_000;

/// Measures each system that fits on `medium`. The groups of `compare` end before the snapshot.
pub(in crate::compare) async fn measure_systems(
    settings: &Settings,
    systems: &[ServerProgram],
    medium: &str,
    results: &mut ComparisonResults,
) {
    let restores = settings.suite == Some(BenchSuite::Size);
    let phases = PHASES.iter().take_while(|(phase, _)| restores || *phase != Phase::Snapshot);
    let phases: Vec<(Phase, &str)> = phases.copied().collect();
    let check = |system: &ServerProgram| {
        if restores {
            system.restore_tool(settings.kvorumctl.as_deref())?;
        }
        disk::check_space(settings, system, settings.temp_dir(medium)?.path())
    };
    let mut fitting = Vec::new();
    for system in systems {
        match check(system) {
            Ok(()) => fitting.push(system),
            Err(error) => results.record_failure(medium, "size", system, &error),
        }
    }
    for system in fitting {
        let run = Box::pin(measure_system(settings, system, medium, &phases, results));
        if let Err(error) = LocalSet::new().run_until(run).await {
            results.record_failure(medium, "size", system, &error);
        }
    }
}

async fn measure_system(
    settings: &Settings,
    system: &ServerProgram,
    medium: &str,
    phases: &[(Phase, &str)],
    results: &mut ComparisonResults,
) -> Result<()> {
    // Dropped last: the servers must have exited before their directory is deleted.
    let temp_dir = settings.temp_dir(medium)?;
    let dir = temp_dir.path();
    let data = Rc::new(Dataset::new(settings.keys, settings.value_bytes));
    let mut system = system.clone();
    if !system.is_kvorum() {
        // As many puts between snapshots as by default, although an entry has many here.
        system.flags.push(format!("--snapshot-count={}", ETCD_SNAPSHOT_COUNT / data.txn_puts));
    }
    let system = &system;
    let cluster = Cluster::start(system, dir, settings.members).await?;
    let restored = MemberConfig::new("restored", &dir.join("restored"), None, system.conditions)?;
    let mut run = SizeRun { settings, system, dir, data, cluster, restored };
    let Settings { keys, value_bytes, members, .. } = settings;
    let heading = format!("{keys} keys with values of {value_bytes} bytes, {members} member(s), on {medium}");
    for &(phase, title) in phases {
        match run.run_phase(phase).await {
            Ok(report) => {
                let figures = report.figures.iter().map(describe).chain(report.notes.iter().cloned());
                output::print_line(&format!(
                    "{}, {title}: {}",
                    system.name,
                    figures.collect::<Vec<_>>().join("; ")
                ));
                results.phases.push(ScenarioRun {
                    medium: medium.to_owned(),
                    title: heading.clone(),
                    notes: report.notes,
                    ..ScenarioRun::new(settings, system, 1, title, report.figures)
                });
            }
            Err(error) => {
                results.record_failure(medium, title, system, &error);
                // If a member has exited, its log explains the error better than the broken connection.
                let alive = run.cluster.servers_mut().iter_mut().try_for_each(ServerProcess::check_alive);
                alive.context("the later phases lack a member")?;
                let is_required = matches!(
                    phase,
                    Phase::Load
                        | Phase::Overwrite
                        | Phase::Snapshot
                        | Phase::Restore
                        | Phase::StartRestored
                        | Phase::DeleteHalf
                );
                anyhow::ensure!(!is_required, "the later phases depend on the phase {title}");
            }
        }
    }
    Ok(())
}

fn format_figure(figure: &Measurement) -> String {
    if figure.name == meter::PUT_FAILURES { figure.value.to_string() } else { format_number(figure.value) }
}

fn describe(figure: &Measurement) -> String {
    format!("{} {}", figure.name, format_figure(figure))
}

/// Appends a table per medium with a row per phase and system, and below it what has no column.
pub(super) fn render(results: &ComparisonResults, out: &mut String) {
    for runs in results.phases.chunk_by(|a, b| a.title == b.title) {
        let _ = writeln!(
            out,
            "## {}\n\nOne run. CPU time is the sum of all members; memory and disk are those of the largest one.\n",
            runs[0].title
        );
        let head = to_strings(&[&["phase", "system"][..], &meter::COLUMNS].concat());
        let mut grid = TextTable { head, rows: Vec::new() };
        let mut notes = String::new();
        for run in PHASES.iter().flat_map(|(_, title)| runs.iter().filter(move |run| run.scenario == *title))
        {
            let cell = |name: &str| {
                run.figures.iter().find(|figure| figure.name == name).map_or("-".to_owned(), format_figure)
            };
            grid.rows
                .push([&[run.scenario.clone(), run.system.clone()][..], &meter::COLUMNS.map(cell)].concat());
            let others = run.figures.iter().filter(|figure| !meter::COLUMNS.contains(&figure.name.as_str()));
            for note in others.map(describe).chain(run.notes.iter().cloned()) {
                let _ = writeln!(notes, "- {}, `{}`: {note}", run.scenario, run.system);
            }
        }
        grid.render(out);
        let _ = writeln!(out, "{notes}");
    }
}
