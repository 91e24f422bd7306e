//! Many v2 keys that expire within the same second: measures their memory, and when the last one is gone.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::http::HttpConnection;
use super::meter::CpuMeter;
use super::{Figure, Goal, Target};
use crate::proc;
use crate::workload::number_after;

const COUNT: u64 = 100_000;
const WRITERS: u64 = 64;
/// Permanent keys that are written first, to estimate how long writing the others will take.
const PILOTS: u64 = 2000;
/// Time for writing, as a multiple of the estimate.
const SLACK: f64 = 2.0;
const WRITE_S_MAX: f64 = 60.0;
/// Time from the last write until all keys have expired. Memory is measured in this time.
const LEAD: Duration = Duration::from_secs(3);
/// The keys expire within this time, the last of them at its end.
const LAST_SECOND: Duration = Duration::from_secs(1);
/// Timeout for the last key to disappear.
const GONE_MAX: Duration = Duration::from_mins(1);
/// How often the keys are checked.
const LOOK: Duration = Duration::from_millis(10);

pub(super) fn title(scale: u64) -> String {
    format!("v2: {} keys expire within one second", COUNT / scale)
}

pub(super) async fn measure(target: &Target, scale: u64) -> Result<Vec<Figure>> {
    let count = COUNT / scale;
    let begin = Instant::now();
    write_all(target, "pilot", PILOTS, |_| None).await?;
    let each_s = begin.elapsed().as_secs_f64() / PILOTS as f64;
    let writing = Duration::from_secs_f64((each_s * count as f64 * SLACK).clamp(1.0, WRITE_S_MAX));
    let before = proc::memory(target.pid)?;
    let meter = CpuMeter::start(target)?;
    let watched = Instant::now() + writing + LEAD.saturating_sub(LAST_SECOND);
    let moment = watched + LAST_SECOND;
    let ttl = move |now| Some(moment.saturating_duration_since(now).as_secs().max(1));
    write_all(target, "crowd", count, ttl).await?;
    let written = meter.usage()?;
    ensure!(Instant::now() < watched, "writing the keys took too long to measure their expiry");
    let mut connection = HttpConnection::connect(&target.authority).await?;
    let end = index(&mut connection).await? + count;
    let after = proc::memory(target.pid)?;
    sleep_until(watched.into()).await;
    let meter = CpuMeter::start(target)?;
    let gone = wait_gone(&mut connection, end).await?;
    let used = meter.usage()?;
    let each = |kib: u64| kib as f64 * 1024.0 / count as f64;
    let late = gone.saturating_duration_since(moment).as_secs_f64();
    let mut figures = vec![
        Figure::new("gone after the TTL s", late, Goal::AtMost(0.5)),
        Figure::new("written/s", count as f64 / written.seconds, Goal::Times(2.0)),
        Figure::new("server CPU us for each write", written.server_s * 1e6 / count as f64, Goal::Part(2.0)),
        Figure::new(
            "RSS bytes for each key",
            each(after.rss_kib - before.rss_kib.min(after.rss_kib)),
            Goal::Part(1.0),
        ),
        Figure::new("RSS MiB with them", after.rss_kib as f64 / 1024.0, Goal::Part(1.0)),
        Figure::new("server CPU us for each expiry", used.server_s * 1e6 / count as f64, Goal::Part(2.0)),
    ];
    figures.extend(used.figures());
    Ok(figures)
}

/// Writes `count` keys over a few connections. `ttl_s` returns the TTL for a key that is written now.
async fn write_all(
    target: &Target,
    folder: &'static str,
    count: u64,
    ttl_s: impl Fn(Instant) -> Option<u64> + Copy + 'static,
) -> Result<()> {
    let next = Rc::new(Cell::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..WRITERS {
        let mut connection = HttpConnection::connect(&target.authority).await?;
        let next = Rc::clone(&next);
        tasks.spawn_local(async move {
            loop {
                let number = next.get();
                if number >= count {
                    return anyhow::Ok(());
                }
                next.set(number + 1);
                let path = format!("/v2/keys/{folder}/{}/{number}", number % 100);
                let form = match ttl_s(Instant::now()) {
                    Some(ttl) => format!("value={number:032}&ttl={ttl}"),
                    None => format!("value={number:032}"),
                };
                connection.send_checked("PUT", &path, Some(&form)).await?;
            }
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

async fn wait_gone(connection: &mut HttpConnection, end: u64) -> Result<Instant> {
    let begin = Instant::now();
    loop {
        let index = index(connection).await?;
        ensure!(index <= end, "more keys have expired than were written");
        if index == end {
            return Ok(Instant::now());
        }
        if begin.elapsed() > GONE_MAX {
            bail!("{} keys still exist {} s after they should have expired", end - index, GONE_MAX.as_secs());
        }
        sleep(LOOK).await;
    }
}

/// The current index of the keyspace, which is part of an error response. Each expired key increases it.
async fn index(connection: &mut HttpConnection) -> Result<u64> {
    let answer = connection.send("GET", "/v2/keys/none", None).await?;
    number_after(answer.body, b"\"index\":").context("a response without an index")
}
