//! Puts whose events are sent to a thousand watches: measures the server's CPU time and the delay of events.

use std::time::Duration;

use anyhow::Result;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::sleep;

use super::connection::ScenarioProgress;
use super::measurement::{Measurement, PerformanceGoal};
use super::meter::{BackgroundPuts, CpuMeter, TargetServer};
use super::watch::{self, WatchDistribution};
use crate::call::UnaryClient;
use crate::load::LoadReport;

const WARM_UP: Duration = Duration::from_secs(1);
const DURATION: Duration = Duration::from_secs(4);
/// Timeout for delayed events after the last put.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);
const WATCHES: u64 = 1000;
/// Number of clients, each with one connection.
const CONNECTIONS: u64 = 10;

/// The name of the figure for the server's efficiency.
pub(crate) const EVENTS_PER_CPU_SECOND: &str = "events per server CPU s";
/// The name of the figure for the throughput.
pub(crate) const EVENTS_PER_SECOND: &str = "events/s";
/// The name of the figure for the delay of events.
pub(crate) const EVENT_P99: &str = "put to event p99 ms";

/// The scenarios with their names on the command line.
pub(crate) const SCENARIOS: [(&str, FanoutScenario); 5] = [
    ("watch-one", FanoutScenario::ONE_KEY),
    ("watch-one-streams", FanoutScenario::ONE_KEY.with_stream_per_watch()),
    ("watch-each", FanoutScenario::OWN_KEYS),
    ("watch-each-calm", FanoutScenario::OWN_KEYS_LOW_RATE),
    ("watch-each-streams", FanoutScenario::OWN_KEYS.with_stream_per_watch()),
];

/// A scenario: the distribution of keys, watches and streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FanoutScenario {
    /// Whether each watch has its own key; otherwise all watch the same one.
    own_keys: bool,
    /// Whether each watch has its own stream; otherwise there is one stream per connection.
    own_streams: bool,
    puts_per_second: u64,
}

impl FanoutScenario {
    /// One key with all watches. All servers can sustain this rate on two cores.
    const ONE_KEY: Self = Self { own_keys: false, own_streams: false, puts_per_second: 50 };
    /// One key per watch.
    pub(crate) const OWN_KEYS: Self = Self { own_keys: true, own_streams: false, puts_per_second: 8000 };
    /// The same with fewer puts, so that most of the cost is waking up for each one.
    pub(crate) const OWN_KEYS_LOW_RATE: Self = Self { puts_per_second: 2000, ..Self::OWN_KEYS };

    /// The scenario with this name.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        SCENARIOS.iter().find(|(known, _)| *known == name).map(|(_, scenario)| *scenario)
    }

    /// The same with one stream per watch.
    const fn with_stream_per_watch(self) -> Self {
        Self { own_streams: true, ..self }
    }

    /// A description of the scenario.
    pub(crate) fn title(self, scale: u64) -> String {
        let watches = self.watch_layout(scale).total_watches();
        let streams = if self.own_streams { watches } else { CONNECTIONS };
        let keys = if self.own_keys { watches } else { 1 };
        let plural = if keys == 1 { "" } else { "s" };
        format!(
            "{keys} key{plural} to {watches} watches on {streams} streams, {CONNECTIONS} connections, {} puts/s",
            self.puts_per_second
        )
    }

    fn watch_layout(self, scale: u64) -> WatchDistribution {
        let each = (WATCHES / CONNECTIONS / scale).max(1);
        if self.own_streams {
            WatchDistribution { connections: CONNECTIONS, streams: each, watches: 1 }
        } else {
            WatchDistribution { connections: CONNECTIONS, streams: 1, watches: each }
        }
    }

    /// Runs the scenario. `scale` divides the counts.
    pub(crate) async fn measure(self, target: &TargetServer, scale: u64) -> Result<Vec<Measurement>> {
        LocalSet::new().run_until(self.measure_in_local_set(target, scale)).await
    }

    async fn measure_in_local_set(self, target: &TargetServer, scale: u64) -> Result<Vec<Measurement>> {
        let layout = self.watch_layout(scale);
        let keys = if self.own_keys { layout.total_watches() } else { 1 };
        let fan = layout.total_watches() / keys;
        let (progress, mut tasks) = (ScenarioProgress::new(), JoinSet::new());
        watch::create_watches(&target.authority, layout, keys, &progress, &mut tasks).await?;
        put_and_wait_for_events(target, self.puts_per_second, keys, WARM_UP, fan, &progress).await?;

        progress.records_delays.set(true);
        let before = (progress.events.get(), progress.messages.get());
        let meter = CpuMeter::start(target)?;
        let puts =
            put_and_wait_for_events(target, self.puts_per_second, keys, DURATION, fan, &progress).await?;
        let used = meter.usage()?;
        let events = progress.events.get() - before.0;
        let messages = progress.messages.get() - before.1;
        let delay = progress.delay_ns.borrow();
        let mut figures = vec![
            Measurement::new(
                EVENTS_PER_CPU_SECOND,
                used.per_server_cpu_second(events),
                PerformanceGoal::Times(3.0),
            ),
            Measurement::new(EVENTS_PER_SECOND, events as f64 / used.seconds, PerformanceGoal::More),
            Measurement::new(
                "events per message",
                events as f64 / messages.max(1) as f64,
                PerformanceGoal::More,
            ),
            Measurement::new(
                "put to event p50 ms",
                delay.value_at_quantile(0.5) as f64 / 1e6,
                PerformanceGoal::Less,
            ),
            Measurement::new(EVENT_P99, delay.value_at_quantile(0.99) as f64 / 1e6, PerformanceGoal::Less),
            Measurement::new("put p99 ms", puts.latency_us.p99 / 1000.0, PerformanceGoal::Less),
        ];
        figures.extend(used.measurements());
        Ok(figures)
    }
}

/// Sends puts for the time `span`, then waits until `fan` watches have received each of them.
async fn put_and_wait_for_events(
    target: &TargetServer,
    per_second: u64,
    keys: u64,
    span: Duration,
    fan: u64,
    progress: &ScenarioProgress,
) -> Result<LoadReport> {
    let mut client = UnaryClient::connect(&target.authority).await?;
    let (received, before) = (progress.events.get(), client.count_keys().await?.revision);
    let puts = BackgroundPuts::start(target, per_second, keys);
    sleep(span).await;
    let report = puts.stop().await?;
    let written = client.count_keys().await?.revision - before;
    progress.wait_for_events(received + written * fan, DRAIN_TIMEOUT).await?;
    Ok(report)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn scenario_names_and_titles_are_unique() {
        let names = BTreeSet::from(SCENARIOS.map(|(name, _)| name));
        let titles = BTreeSet::from(SCENARIOS.map(|(_, scenario)| scenario.title(1)));
        assert_eq!([names.len(), titles.len()], [SCENARIOS.len(); 2]);
    }
}
