//! Watches that start at the beginning of a long history, all at once: measures how fast they catch up, and the
//! effect on concurrent puts.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::connection::Progress;
use super::meter::{BESIDE, BackgroundPuts, CpuMeter};
use super::watch::{self, Asked, WatchLayout};
use super::{Figure, Goal, Target};
use crate::load::{self, LoadPlan};
use crate::workload::{LoadKind, WorkloadSpec};

const WATCHES: u64 = 10_000;
const LINKS: u64 = 10;
/// Number of puts per watched key.
const PASSES: u64 = 20;
/// Duration of the load before the watches start.
const QUIET: Duration = Duration::from_secs(4);
const CATCH_UP_MAX: Duration = Duration::from_mins(2);

fn watches(scale: u64) -> u64 {
    (WATCHES / scale).max(LINKS) / LINKS * LINKS
}

pub(super) fn title(scale: u64) -> String {
    let watches = watches(scale);
    let events = watches * PASSES;
    format!(
        "{watches} watches on {LINKS} streams start {events} events back, {} other puts/s",
        BESIDE.per_second
    )
}

pub(super) async fn prepare(target: &Target, scale: u64) -> Result<()> {
    for pass in 1..=PASSES {
        let shape = WorkloadSpec {
            kind: LoadKind::Fill,
            keys: watches(scale),
            key_bytes: 8,
            value_bytes: 256,
            clients: 8,
            seed: pass,
            endpoints: vec![target.authority.clone()],
        };
        let report = load::run(&LoadPlan::new(shape)).await?;
        ensure!(report.failures == 0, "the history could not be written: {:?}", report.failure_texts);
    }
    Ok(())
}

pub(super) async fn measure(target: &Target, scale: u64) -> Result<Vec<Figure>> {
    let quiet = BackgroundPuts::start(target, &BESIDE);
    sleep(QUIET).await;
    let quiet = quiet.stop().await?;

    let (progress, mut tasks) = (Progress::new(), JoinSet::new());
    let layout = WatchLayout { connections: LINKS, streams: 1, watches: watches(scale) / LINKS };
    // Revision 1 is that of an empty store.
    let asked = Asked { keys: watches(scale), start_revision: 2 };
    let events = watches(scale) * PASSES;
    let beside = BackgroundPuts::start(target, &BESIDE);
    let meter = CpuMeter::start(target)?;
    let begin = Instant::now();
    watch::ask(&target.authority, layout, asked, &progress, &mut tasks).await?;
    progress.wait_for_events(events, CATCH_UP_MAX).await?;
    let seconds = (progress.last.get() - begin).as_secs_f64();
    let used = meter.usage()?;
    let beside = beside.stop().await?;
    let (calm, rough) = (quiet.latency_us.p99 / 1000.0, beside.latency_us.p99 / 1000.0);
    let mut figures = vec![
        Figure::new("caught up after s", seconds, Goal::Part(5.0)),
        Figure::new("events per server CPU s", used.per_server_second(events), Goal::More),
        Figure::new("put p99 ms before", calm, Goal::Less),
        Figure::new("put p99 ms meanwhile", rough, Goal::Less),
        Figure::new("put slowest ms meanwhile", beside.latency_us.max / 1000.0, Goal::Less),
    ];
    figures.extend(used.figures());
    Ok(figures)
}
