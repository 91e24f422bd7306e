//! Even writes of 1 MB/s to members on throttled volumes, alone or beside a compaction.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Result;
use tokio::time::{Instant, interval};

use super::puts::LargeValueWriter;
use super::{figure, table};
use crate::compare::cluster::Cluster;
use crate::compare::server::wait_until_idle;
use crate::stream::Measurement;

const VALUE_BYTES: usize = 64_000;
const PUT_INTERVAL: Duration = Duration::from_millis(64);
/// The keys that the even writes overwrite in turn.
const WRITTEN_KEYS: u64 = 300;
/// The keys that are live during the compaction, which have 60 MB.
const LIVE_KEYS: u64 = 940;
const FILL_PUTS_AT_ONCE: u64 = 20;

pub(super) async fn measure_steady_writes(cluster: &Cluster, duration: Duration) -> Result<Vec<Measurement>> {
    prepare_without_throttle(cluster, async { Ok(()) }).await?;
    let leader = cluster.leader().await?;
    let writer =
        LargeValueWriter::connect(&cluster.servers()[leader.index].client_address(), VALUE_BYTES).await?;
    let mut figures = write_evenly(&writer, duration, &Cell::new(false)).await;
    if cluster.servers().len() > 1 {
        let elections = cluster.leader().await?.term.saturating_sub(leader.term);
        figures.insert(0, figure(table::ELECTIONS, elections as f64));
    }
    Ok(figures)
}

/// The writes last for `duration` even if the compaction is answered earlier, because a server can rewrite its files afterwards.
pub(super) async fn measure_compaction(cluster: &Cluster, duration: Duration) -> Result<Vec<Measurement>> {
    let writer = LargeValueWriter::connect(&cluster.servers()[0].client_address(), VALUE_BYTES).await?;
    let fill_twice = async {
        for batch in 0..2 * LIVE_KEYS / FILL_PUTS_AT_ONCE {
            let first = batch * FILL_PUTS_AT_ONCE % LIVE_KEYS;
            writer.put_at_once(first..first + FILL_PUTS_AT_ONCE).await?;
        }
        anyhow::Ok(())
    };
    prepare_without_throttle(cluster, fill_twice).await?;
    let (revision, is_compacting) = (writer.client.current_revision().await?, Cell::new(true));
    let compact = async {
        let begin = Instant::now();
        let compacted = writer.client.compact(revision, true).await;
        is_compacting.set(false);
        compacted.map(|()| begin.elapsed())
    };
    let (took, mut figures) = tokio::join!(compact, write_evenly(&writer, duration, &is_compacting));
    figures.push(figure(table::COMPACTION, took?.as_secs_f64()));
    Ok(figures)
}

/// Runs `fill`, and lets the servers finish the background work of it and of their start at the disk's full speed.
async fn prepare_without_throttle(cluster: &Cluster, fill: impl Future<Output = Result<()>>) -> Result<()> {
    let set_throttled = |is_throttled| {
        cluster.servers().iter().try_for_each(|server| server.machine().set_throttled(is_throttled))
    };
    set_throttled(false)?;
    fill.await?;
    wait_until_idle(cluster.servers()).await?;
    set_throttled(true)
}

/// Sends one put at a time for `duration`, and for as long as `is_extended`. Puts that are overdue follow without a pause.
async fn write_evenly(
    writer: &LargeValueWriter,
    duration: Duration,
    is_extended: &Cell<bool>,
) -> Vec<Measurement> {
    let (begin, mut ticks) = (Instant::now(), interval(PUT_INTERVAL));
    let (mut key, mut slowest, mut failures) = (0, Duration::ZERO, 0_u32);
    while begin.elapsed() < duration || is_extended.get() {
        ticks.tick().await;
        let (sent, next_key) = (Instant::now(), key + 1);
        if let Err(error) = writer.put_at_once(key..next_key).await {
            eprintln!("bench: a put failed: {error:#}");
            failures += 1;
        }
        slowest = slowest.max(sent.elapsed());
        key = next_key % WRITTEN_KEYS;
    }
    vec![
        figure(table::SLOWEST_PUT, slowest.as_secs_f64() * 1000.0),
        figure(table::FAILED_PUTS, f64::from(failures)),
    ]
}
