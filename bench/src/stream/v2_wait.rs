//! Many clients wait for one v2 key. After each event, they wait again from the next index.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::http::HttpConnection;
use super::meter::CpuMeter;
use super::{Figure, Goal, Target};
use crate::workload::{number_after, stamp_ns};

const WAITERS: u64 = 1000;
/// Total number of puts, and puts per second.
const PUTS: u64 = 100;
const PUTS_PER_SECOND: u64 = 20;
/// Timeout for the last event.
const HEARD_MAX: Duration = Duration::from_mins(1);
/// How often the scenario checks the progress.
const LOOK: Duration = Duration::from_millis(2);
/// Time for the server to settle after the first requests on a thousand connections.
const SETTLE: Duration = Duration::from_secs(1);
const DELAY_NS_MAX: u64 = 120_000_000_000;
const PATH: &str = "/v2/keys/bench-wait";

pub(super) fn title(scale: u64) -> String {
    format!("v2: {} clients wait for one key, {PUTS_PER_SECOND} puts/s", waiters(scale))
}

fn waiters(scale: u64) -> u64 {
    (WAITERS / scale).max(1)
}

/// The combined progress of all waiting clients.
struct Heard {
    events: Cell<u64>,
    delay_ns: RefCell<Histogram<u64>>,
    trouble: RefCell<Option<anyhow::Error>>,
}

pub(super) async fn measure(target: &Target, scale: u64) -> Result<Vec<Figure>> {
    let delay_ns = Histogram::new_with_bounds(1000, DELAY_NS_MAX, 3)?;
    let heard = Rc::new(Heard {
        events: Cell::new(0),
        delay_ns: RefCell::new(delay_ns),
        trouble: RefCell::new(None),
    });
    let mut writer = HttpConnection::connect(&target.authority).await?;
    let first = index_of(writer.send_checked("PUT", PATH, Some("value=0")).await?)?;
    let mut tasks = JoinSet::new();
    for _ in 0..waiters(scale) {
        let connection = HttpConnection::connect(&target.authority).await?;
        let heard = Rc::clone(&heard);
        tasks.spawn_local(async move {
            if let Err(error) = wait(connection, first, &heard).await {
                *heard.trouble.borrow_mut() = Some(error);
            }
        });
    }
    sleep(SETTLE).await;
    let meter = CpuMeter::start(target)?;
    let begin = Instant::now();
    for number in 0..PUTS {
        sleep_until((begin + Duration::from_secs(number) / PUTS_PER_SECOND as u32).into()).await;
        let form = format!("value={}", stamp_ns());
        ensure!(index_of(writer.send_checked("PUT", PATH, Some(&form)).await?)? == first + number + 1);
    }
    let wanted = PUTS * waiters(scale);
    let put = Instant::now();
    while heard.events.get() < wanted {
        if let Some(error) = heard.trouble.borrow_mut().take() {
            return Err(error);
        }
        if put.elapsed() > HEARD_MAX {
            bail!("{} of {wanted} events", heard.events.get());
        }
        sleep(LOOK).await;
    }
    let used = meter.usage()?;
    ensure!(heard.events.get() == wanted, "{} events, expected {wanted}", heard.events.get());
    let delay = |quantile| heard.delay_ns.borrow().value_at_quantile(quantile) as f64 / 1e6;
    let mut figures = vec![
        Figure::new("events per server CPU s", used.per_server_second(wanted), Goal::Times(2.0)),
        Figure::new("put to event p50 ms", delay(0.5), Goal::Less),
        Figure::new("put to event p99 ms", delay(0.99), Goal::Less),
        Figure::new("RSS MiB", crate::proc::memory(target.pid)?.rss_kib as f64 / 1024.0, Goal::Part(1.0)),
    ];
    figures.extend(used.figures());
    Ok(figures)
}

/// Waits for every event after `first`, one after the other. Never returns successfully.
async fn wait(mut connection: HttpConnection, first: u64, heard: &Heard) -> Result<()> {
    let mut next = first + 1;
    loop {
        let target = format!("{PATH}?wait=true&waitIndex={next}");
        let body = connection.send_checked("GET", &target, None).await?;
        let now = stamp_ns();
        ensure!(index_of(body)? == next, "event {next} is missing");
        let stamp = number_after(body, b"\"value\":\"").context("an event without a timestamp")?;
        heard.delay_ns.borrow_mut().saturating_record(now.saturating_sub(stamp));
        heard.events.set(heard.events.get() + 1);
        next += 1;
    }
}

fn index_of(body: &[u8]) -> Result<u64> {
    number_after(body, b"\"modifiedIndex\":").ok_or_else(|| anyhow!("a response without an index"))
}
