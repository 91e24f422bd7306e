//! Puts whose events are sent to a thousand watches: measures the server's CPU time and the delay of events.

use std::time::Duration;

use anyhow::Result;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::link::Progress;
use super::meter::{Meter, Pace, Puts};
use super::watch::{self, Asked, WatchLayout};
use super::{Figure, Target, Wanted};
use crate::call::Caller;
use crate::load::Report;

const WARM_UP: Duration = Duration::from_secs(1);
const MEASURED: Duration = Duration::from_secs(4);
/// Timeout for delayed events after the last put.
const DRAIN_MAX: Duration = Duration::from_mins(1);
const WATCHES: u64 = 1000;
/// Number of clients, each with one connection.
const LINKS: u64 = 10;

/// The name of the figure for the server's efficiency.
pub(crate) const EVENTS_PER_CPU_SECOND: &str = "events per server CPU s";
/// The name of the figure for the throughput.
pub(crate) const EVENTS_PER_SECOND: &str = "events/s";
/// The name of the figure for the delay of events.
pub(crate) const EVENT_P99: &str = "put to event p99 ms";

/// The distribution of keys, watches and streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fanout {
    /// Whether each watch has its own key; otherwise all watch the same one.
    own_keys: bool,
    /// Whether each watch has its own stream; otherwise there is one stream per connection.
    own_streams: bool,
    puts_per_second: u64,
}

impl Fanout {
    /// One key with all watches. All servers can sustain this rate on two cores.
    pub(super) const ONE_KEY: Self = Self { own_keys: false, own_streams: false, puts_per_second: 50 };
    /// One key per watch.
    pub(crate) const OWN_KEYS: Self = Self { own_keys: true, own_streams: false, puts_per_second: 8000 };
    /// The same with fewer puts, so that most of the cost is waking up for each one.
    pub(super) const OWN_KEYS_CALM: Self = Self { puts_per_second: 2000, ..Self::OWN_KEYS };

    /// The same with one stream per watch.
    pub(super) const fn on_own_streams(self) -> Self {
        Self { own_streams: true, ..self }
    }

    /// A description of the scenario.
    pub(super) fn title(self, scale: u64) -> String {
        let watches = self.layout(scale).count();
        let streams = if self.own_streams { watches } else { LINKS };
        let keys = if self.own_keys { watches } else { 1 };
        let plural = if keys == 1 { "" } else { "s" };
        format!(
            "{keys} key{plural} to {watches} watches on {streams} streams, {LINKS} connections, {} puts/s",
            self.puts_per_second
        )
    }

    fn layout(self, scale: u64) -> WatchLayout {
        let each = (WATCHES / LINKS / scale).max(1);
        if self.own_streams {
            WatchLayout { links: LINKS, streams: each, watches: 1 }
        } else {
            WatchLayout { links: LINKS, streams: 1, watches: each }
        }
    }

    /// Runs the scenario.
    pub(super) async fn measure(self, target: &Target, scale: u64) -> Result<Vec<Figure>> {
        let layout = self.layout(scale);
        let keys = if self.own_keys { layout.count() } else { 1 };
        let fan = layout.count() / keys;
        let (progress, mut tasks) = (Progress::new(), JoinSet::new());
        let asked = Asked { keys, start_revision: 0 };
        watch::create(&target.authority, layout, asked, &progress, &mut tasks).await?;
        let pace = Pace { per_second: self.puts_per_second as f64, keys, key_bytes: 8 };
        stretch(target, &pace, WARM_UP, fan, &progress).await?;

        progress.timing.set(true);
        let before = (progress.heard.get(), progress.messages.get());
        let meter = Meter::start(target)?;
        let puts = stretch(target, &pace, MEASURED, fan, &progress).await?;
        let used = meter.used()?;
        let events = progress.heard.get() - before.0;
        let messages = progress.messages.get() - before.1;
        let delay = progress.delay_ns.borrow();
        let mut figures = vec![
            Figure::new(EVENTS_PER_CPU_SECOND, used.per_server_second(events), Wanted::Times(3.0)),
            Figure::new(EVENTS_PER_SECOND, events as f64 / used.seconds, Wanted::More),
            Figure::new("events per message", events as f64 / messages.max(1) as f64, Wanted::More),
            Figure::new("put to event p50 ms", delay.value_at_quantile(0.5) as f64 / 1e6, Wanted::Less),
            Figure::new(EVENT_P99, delay.value_at_quantile(0.99) as f64 / 1e6, Wanted::Less),
            Figure::new("put p99 ms", puts.latency_us.p99 / 1000.0, Wanted::Less),
        ];
        figures.extend(used.figures());
        Ok(figures)
    }
}

/// Sends puts for the time `span`, then waits until `fan` watches have received each of them.
async fn stretch(
    target: &Target,
    pace: &Pace,
    span: Duration,
    fan: u64,
    progress: &Progress,
) -> Result<Report> {
    let mut caller = Caller::connect(&target.authority).await?;
    let (heard, before) = (progress.heard.get(), caller.census().await?.revision);
    let puts = Puts::start(target, pace);
    sleep(span).await;
    let report = puts.stop().await?;
    let written = caller.census().await?.revision - before;
    progress.wait_heard(heard + written * fan, DRAIN_MAX).await?;
    Ok(report)
}
