//! The background suite: two builds get the same seeded workloads, and their background work is compared by counts.
//!
//! The first build is the candidate, and the second is the control. A seed in which the candidate is worse is run again, and only
//! the lines that are worse both times are flagged.

mod jobs;
mod keys;
mod member;
mod mixed;
mod removals;
mod report;
mod scenario;
mod seed;
mod short_lived;
mod slow_watchers;
mod space;
mod tally;
mod verdict;
mod xfs;

use std::ops::Range;
use std::process::ExitCode;
use std::rc::Rc;

use anyhow::{Context as _, Result, bail, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use testbed::prefix::text_pool;
use tokio::task::{JoinSet, LocalSet};

use self::member::Subject;
pub(crate) use self::mixed::feature_names;
use self::report::{SeedResult, render_draw, render_flags};
use self::scenario::{Scenario, check_machine};
pub(crate) use self::seed::{FIRST_MIXED_SEED, MIXED_SEED_COUNT, Seed};
use self::verdict::{RUNS, flagged_lines, worse_lines};
use crate::compare::settings::Settings;
use crate::compare::systems::ServerProgram;
use crate::output::print_line;

/// The settings that only this suite has.
#[derive(Clone, Default)]
pub(crate) struct SeedSettings {
    /// The seeds to run.
    pub(crate) seeds: Vec<Seed>,
    /// How many of them run at the same time.
    pub(crate) parallel: usize,
    /// The names of the features that are left out of every mixed seed.
    pub(crate) without: Vec<String>,
    /// Whether the control is also judged against the candidate.
    pub(crate) is_both_ways: bool,
    /// Whether it only prints what the seeds draw.
    pub(crate) is_dry_run: bool,
}

/// What all seeds share.
struct Comparison {
    settings: Settings,
    builds: [ServerProgram; 2],
    pool: String,
}

impl Comparison {
    /// The indexes of the builds that are judged.
    fn candidates(&self) -> Range<usize> {
        0..if self.settings.background.is_both_ways { 2 } else { 1 }
    }

    async fn measure_seed(self: Rc<Self>, seed: Seed, scenario: Scenario) -> Result<SeedResult> {
        let measure = async |system: &ServerProgram| {
            let counts =
                scenario.measure(Subject { system, settings: &self.settings, pool: &self.pool }).await;
            counts.with_context(|| format!("seed {seed} could not be measured on {}", system.name))
        };
        let mut runs = Vec::new();
        while runs.len() < RUNS {
            runs.push([measure(&self.builds[0]).await?, measure(&self.builds[1]).await?]);
            if self.candidates().all(|candidate| worse_lines(&runs, candidate).is_empty()) {
                break;
            }
        }
        Ok(SeedResult { seed, scenario, runs })
    }
}

/// Prints each seed when it ends, and then the flagged lines. It fails if there are any, or if a seed could not be measured.
pub(in crate::compare) async fn run(settings: &Settings, systems: &[ServerProgram]) -> Result<ExitCode> {
    let [candidate, control] = systems else {
        bail!("the background suite compares two builds, as in --systems kvorum,old=PATH");
    };
    ensure!(systems.iter().all(ServerProgram::is_kvorum), "the background suite needs two builds of Kvorum");
    let SeedSettings { seeds, parallel, without, is_dry_run, .. } = &settings.background;
    let scenarios: Vec<Scenario> = seeds.iter().map(|seed| Scenario::draw(*seed, without)).collect();
    if *is_dry_run {
        let draws = seeds.iter().zip(&scenarios).map(|(seed, scenario)| render_draw(*seed, scenario));
        print_line(draws.collect::<String>().trim_end());
        return Ok(ExitCode::SUCCESS);
    }
    check_machine(settings.temp_dir("disk")?.path(), &scenarios)?;
    let comparison = Rc::new(Comparison {
        settings: settings.clone(),
        builds: [candidate.clone(), control.clone()],
        pool: text_pool(&mut StdRng::seed_from_u64(0)),
    });
    let names = [candidate.name.as_str(), control.name.as_str()];
    let (mut results, mut errors) = (Vec::new(), Vec::new());
    let measure_all = async {
        let (mut waiting, mut running) = (seeds.iter().zip(scenarios), JoinSet::new());
        loop {
            for (seed, scenario) in waiting.by_ref().take(parallel - running.len()) {
                running.spawn_local(Rc::clone(&comparison).measure_seed(*seed, scenario));
            }
            let Some(ended) = running.join_next().await else { return anyhow::Ok(()) };
            match ended? {
                Ok(result) => {
                    print_line(&format!("{}\n", result.render(names).trim_end()));
                    results.push(result);
                }
                Err(error) => {
                    eprintln!("bench: {error:#}");
                    errors.push(format!("- {error:#}\n"));
                }
            }
        }
    };
    LocalSet::new().run_until(measure_all).await?;

    results.sort_by_key(|result| result.seed);
    let flags = comparison.candidates().map(|candidate| render_flags(&results, names, candidate));
    let summary = flags.collect::<String>() + &errors.concat();
    print_line(summary.trim_end());
    let title = format!("# Background work of {} and {}\n\n", candidate.version, control.version);
    let tables: String = results.iter().map(|result| result.render(names)).collect();
    settings.write_result_file("md", &(title + &tables + &summary))?;
    ensure!(errors.is_empty(), "{} seeds could not be measured", errors.len());
    let is_flagged =
        |result: &SeedResult| comparison.candidates().any(|at| !flagged_lines(&result.runs, at).is_empty());
    Ok(if results.iter().any(is_flagged) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
