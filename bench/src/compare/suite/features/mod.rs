//! `bench features`: each feature of Kvorum beside etcd or another build, through each interface, with equal answers.
//!
//! The lines are data, in `bench/features.toml`. Each input of a group gets new servers, which its lines share.

mod answer;
mod catalog;
mod connections;
mod measure;
mod processes;
mod report;
mod session;
mod step;
mod v3;
mod variables;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::catalog::{Case, Catalog};
use self::measure::Effort;
use self::report::{Report, Row, SIZE_FACTOR};
use self::session::Session;
use self::variables::Variables;
use crate::compare::machine::detect_machine_info;
use crate::compare::systems::{ServerProgram, find_server_programs};
use crate::compare::table::median;
use crate::output;

/// A line that loses against another build is measured again on new servers, with turns that are this many times as long.
/// It fails only if it loses each time, because two processes of one build can differ by more than the limit.
const CONFIRMATION_TURNS: [u32; 3] = [2, 4, 8];

/// The settings of `bench features`.
pub(crate) struct FeatureSettings {
    /// The two entries of `--systems`.
    pub(crate) systems: Vec<String>,
    /// The kvorum program, unless it is next to this one.
    pub(crate) kvorum: Option<PathBuf>,
    /// A file with other lines than the built-in ones.
    pub(crate) lines: Option<PathBuf>,
    /// Only the lines whose names contain all words of one of these; empty for all.
    pub(crate) filters: Vec<String>,
    /// Whether the names are printed instead of measured.
    pub(crate) is_listing: bool,
    /// Varies sizes, keys and values.
    pub(crate) seed: u64,
    /// The number of turns of each system in a line.
    pub(crate) rounds: usize,
    /// The time that the slower system should need for one turn.
    pub(crate) turn: Duration,
    /// Multiplies the counts of the large inputs.
    pub(crate) scale: f64,
    /// Whether the large inputs are also measured at a tenth of their size.
    pub(crate) checks_growth: bool,
    /// The folder for the data.
    pub(crate) dir: PathBuf,
}

/// Measures the selected lines, and prints the report.
pub(crate) async fn run_features(settings: &FeatureSettings) -> Result<ExitCode> {
    let catalog = match &settings.lines {
        Some(path) => Catalog::parse(
            &std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?,
        )?,
        None => Catalog::parse(catalog::BUILT_IN)?,
    };
    let mut cases = catalog.cases(settings.scale)?;
    cases.retain(|case| case.matches(&settings.filters) && !(settings.checks_growth && case.is_small()));
    ensure!(!cases.is_empty(), "no line matches --only; --list prints the names");
    if settings.is_listing {
        for case in &cases {
            output::print_line(&case.name);
        }
        return Ok(ExitCode::SUCCESS);
    }
    let systems: [ServerProgram; 2] = find_server_programs(&settings.systems, settings.kvorum.as_deref())?
        .try_into()
        .map_err(|_| anyhow!("--systems needs two entries, as in kvorum,etcd or kvorum,old=PATH"))?;
    // Each v2 wait needs a connection, and the usual limit is 1,024 files.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .context("cannot raise the limit of open files")?;
    let effort = Effort { rounds: settings.rounds, turn: settings.turn };
    let report = Run { settings, systems: &systems, scale: settings.scale, effort }.report(&cases).await;
    let [ours, theirs] = systems.map(|system| format!("`{}` is {}", system.name, system.version));
    output::print_line(&format!(
        "Measured on {}: {ours}, and {theirs}. {}. Seed {}, scale {}, medians of {} round(s).\n\n{}",
        time::OffsetDateTime::now_utc().date(),
        detect_machine_info(&settings.dir),
        settings.seed,
        settings.scale,
        settings.rounds,
        report.to_markdown(),
    ));
    let failures = report.failures().len();
    ensure!(failures == 0, "{failures} lines have failed; the report begins with them");
    Ok(ExitCode::SUCCESS)
}

/// One pass over some cases.
#[derive(Clone, Copy)]
struct Run<'a> {
    settings: &'a FeatureSettings,
    systems: &'a [ServerProgram; 2],
    scale: f64,
    effort: Effort,
}

impl Run<'_> {
    /// Measures `cases`, and repeats those that a verdict needs again.
    async fn report(self, cases: &[Case<'_>]) -> Report {
        let mut report = Report {
            systems: self.systems.each_ref().map(|system| system.name.clone()),
            is_against_build: self.systems[1].is_kvorum(),
            ..Report::default()
        };
        report.rows = self.measure(cases, &mut report.errors).await;
        for factor in CONFIRMATION_TURNS.into_iter().filter(|_| report.is_against_build) {
            let mut losers = cases.to_vec();
            losers.retain(|case| report.rows.iter().any(|row| row.name == case.name && row.loses()));
            let longer = Self { effort: Effort { turn: self.effort.turn * factor, ..self.effort }, ..self };
            for again in longer.measure(&losers, &mut report.errors).await {
                if let Some(row) = same_row(&mut report.rows, &again).filter(|row| row.loses()) {
                    *row = again;
                }
            }
        }
        if self.settings.checks_growth {
            for smaller in
                (Self { scale: self.scale / SIZE_FACTOR, ..self }).measure(cases, &mut report.errors).await
            {
                if let Some(row) = same_row(&mut report.rows, &smaller) {
                    row.growth = Some(row.costs[0] / smaller.costs[0]);
                }
            }
        }
        report
    }

    async fn measure(self, cases: &[Case<'_>], errors: &mut Vec<(String, String)>) -> Vec<Row> {
        let mut rows = Vec::new();
        for cases in cases.chunk_by(Case::shares_servers_with) {
            let mut sessions = None;
            for case in cases {
                let start = Instant::now();
                match Box::pin(self.measure_case(case, &mut sessions)).await {
                    Ok(measured) => {
                        for row in &measured {
                            eprintln!("bench: {}, in {:.1?}", row.cells().join(", "), start.elapsed());
                        }
                        rows.extend(measured);
                    }
                    Err(error) => {
                        eprintln!("bench: {} FAILED: {error:#}", case.name);
                        errors.push((case.name.clone(), format!("{error:#}")));
                    }
                }
            }
        }
        rows
    }

    /// Starts the servers if there are no `sessions`. A failure ends them, because their data may differ from then on.
    async fn measure_case(self, case: &Case<'_>, sessions: &mut Option<[Session; 2]>) -> Result<Vec<Row>> {
        let mut running = match sessions.take() {
            Some(running) => running,
            None => self.start_sessions(case).await?,
        };
        let costs = measure::measure(&mut running, case, self.effort).await?;
        *sessions = Some(running);
        let rows = case.meters().iter().zip(costs).map(|(&meter, rounds)| Row {
            name: case.name.clone(),
            meter,
            costs: rounds.map(|costs| median(&costs)),
            deliberate: case.line.deliberate.clone(),
            growth: None,
        });
        Ok(rows.collect())
    }

    async fn start_sessions(self, case: &Case<'_>) -> Result<[Session; 2]> {
        let variables = Variables::new(&case.input(self.scale), self.settings.seed);
        let start = async |system: &ServerProgram| {
            let session = Box::pin(Session::start(system, case, &self.settings.dir, variables.clone())).await;
            session.with_context(|| format!("the setup of {}", system.name))
        };
        Ok(tokio::try_join!(start(&self.systems[0]), start(&self.systems[1]))?.into())
    }
}

fn same_row<'a>(rows: &'a mut [Row], other: &Row) -> Option<&'a mut Row> {
    rows.iter_mut().find(|row| row.name == other.name && row.meter == other.meter)
}
