//! The cost of streams: watches, leases, large responses. Each scenario runs once on a new server.
//!
//! Unlike a load of single calls, a scenario has its own figures, such as events per CPU second of the server. Every
//! scenario checks that all expected messages arrive, and fails otherwise.
//!
//! Streams are used as in Go's clientv3: one connection per client, with one stream for all watches of a context, or
//! one for all keep-alives.

mod auth;
mod bulk;
mod connection;
mod expiry;
mod fanout;
mod figure;
mod http;
mod idle;
mod keepalive;
mod lag;
mod many;
mod meter;
pub(crate) mod proxy_watch;
mod v2_expiry;
mod v2_wait;
mod watch;

use anyhow::Result;
use tokio::task::LocalSet;

pub(crate) use self::fanout::{EVENT_P99, EVENTS_PER_CPU_SECOND, EVENTS_PER_SECOND, Fanout};
pub(crate) use self::figure::{Figure, Goal};
pub(crate) use self::http::HttpConnection;
use self::idle::Idle;
pub(crate) use self::meter::{CpuMeter, OTHER_CPU};

/// The server under load.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// Its `host:port`.
    pub(crate) authority: String,
    /// Its process id.
    pub(crate) pid: u32,
}

/// A scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scenario {
    /// Puts whose events are sent to many watches.
    Fanout(Fanout),
    /// Watches that start at an old revision.
    Lag,
    /// Leases that are kept alive over a few streams.
    Keepalive {
        /// Number of keep-alives in flight per stream.
        in_flight: u64,
    },
    /// Many leases that expire in the same second.
    Expiry {
        /// Whether each has a key.
        keys: bool,
    },
    /// Idle watches.
    Idle(Idle),
    /// Many clients that wait for one v2 key.
    V2Wait,
    /// Many v2 keys that expire in the same second.
    V2Expiry,
    /// Puts with authentication, compared with puts without it.
    AuthPut,
    /// Puts while other clients log in repeatedly.
    AuthStorm,
    /// A very large response.
    Bulk,
}

/// A scenario with its name and the group for `compare --only`.
pub(crate) struct Entry {
    /// The name on the command line.
    pub(crate) name: &'static str,
    /// Its group.
    pub(crate) group: &'static str,
    /// The scenario.
    pub(crate) scenario: Scenario,
}

const fn entry(name: &'static str, group: &'static str, scenario: Scenario) -> Entry {
    Entry { name, group, scenario }
}

/// All scenarios.
pub(crate) const SCENARIOS: [Entry; 17] = [
    entry("watch-one", "watch", Scenario::Fanout(Fanout::ONE_KEY)),
    entry("watch-one-streams", "watch", Scenario::Fanout(Fanout::ONE_KEY.on_own_streams())),
    entry("watch-each", "watch", Scenario::Fanout(Fanout::OWN_KEYS)),
    entry("watch-each-calm", "watch", Scenario::Fanout(Fanout::OWN_KEYS_LOW_RATE)),
    entry("watch-each-streams", "watch", Scenario::Fanout(Fanout::OWN_KEYS.on_own_streams())),
    entry("watch-lag", "lag", Scenario::Lag),
    entry("keepalive", "lease", Scenario::Keepalive { in_flight: keepalive::TOGETHER }),
    entry("keepalive-single", "lease", Scenario::Keepalive { in_flight: 1 }),
    entry("expiry", "expiry", Scenario::Expiry { keys: false }),
    entry("expiry-keys", "expiry", Scenario::Expiry { keys: true }),
    entry("idle-watches", "idle", Scenario::Idle(Idle::WATCHES)),
    entry("idle-streams", "idle", Scenario::Idle(Idle::STREAMS)),
    entry("bulk", "bulk", Scenario::Bulk),
    entry("v2-wait", "v2-wait", Scenario::V2Wait),
    entry("v2-expiry", "v2-expiry", Scenario::V2Expiry),
    entry("auth-put", "auth", Scenario::AuthPut),
    entry("auth-storm", "auth", Scenario::AuthStorm),
];

/// The names of the groups in order.
pub(crate) fn groups() -> Vec<&'static str> {
    let mut names: Vec<&str> = SCENARIOS.iter().map(|entry| entry.group).collect();
    names.dedup();
    names
}

impl Scenario {
    /// The scenario with this name.
    pub(crate) fn named(name: &str) -> Option<Self> {
        SCENARIOS.iter().find(|entry| entry.name == name).map(|entry| entry.scenario)
    }

    /// A short description for the table. `scale` divides the counts.
    pub(crate) fn title(self, scale: u64) -> String {
        match self {
            Self::Fanout(fanout) => fanout.title(scale),
            Self::Lag => lag::title(scale),
            Self::Keepalive { in_flight } => keepalive::title(in_flight, scale),
            Self::Expiry { keys } => expiry::title(keys, scale),
            Self::Idle(idle) => idle.title(scale),
            Self::Bulk => bulk::title(scale),
            Self::V2Wait => v2_wait::title(scale),
            Self::V2Expiry => v2_expiry::title(scale),
            Self::AuthPut => auth::put_title(),
            Self::AuthStorm => auth::storm_title(),
        }
    }

    /// The approximate duration in seconds, most of which is waiting.
    pub(crate) fn seconds(self) -> u64 {
        match self {
            Self::Fanout(_) | Self::Keepalive { .. } => 8,
            Self::V2Wait => 9,
            Self::AuthPut => 25,
            Self::AuthStorm => 50,
            Self::Lag | Self::Bulk | Self::V2Expiry => 20,
            Self::Expiry { .. } => 60,
            Self::Idle(_) => 10,
        }
    }

    /// Whether the server is restarted between `prepare` and `measure`.
    pub(crate) fn restarts(self) -> bool {
        self == Self::Bulk
    }

    /// Writes the data that the scenario needs.
    pub(crate) async fn prepare(self, target: &Target, scale: u64) -> Result<()> {
        match self {
            Self::Lag => lag::prepare(target, scale).await,
            Self::Bulk => bulk::prepare(target, scale).await,
            _ => Ok(()),
        }
    }

    /// Runs the scenario and returns its figures.
    pub(crate) async fn measure(self, target: &Target, scale: u64) -> Result<Vec<Figure>> {
        LocalSet::new()
            .run_until(async {
                match self {
                    Self::Fanout(fanout) => fanout.measure(target, scale).await,
                    Self::Lag => lag::measure(target, scale).await,
                    Self::Keepalive { in_flight } => keepalive::measure(target, in_flight, scale).await,
                    Self::Expiry { keys } => expiry::measure(target, keys, scale).await,
                    Self::Idle(idle) => idle.measure(target, scale).await,
                    Self::Bulk => bulk::measure(target, scale).await,
                    Self::V2Wait => v2_wait::measure(target, scale).await,
                    Self::V2Expiry => v2_expiry::measure(target, scale).await,
                    Self::AuthPut => auth::measure_put(target).await,
                    Self::AuthStorm => auth::measure_storm(target).await,
                }
            })
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_titles_are_unique() {
        for text in [|entry: &Entry| entry.name.to_owned(), |entry: &Entry| entry.scenario.title(1)] {
            let mut all: Vec<String> = SCENARIOS.iter().map(text).collect();
            all.sort();
            all.dedup();
            assert_eq!(all.len(), SCENARIOS.len());
        }
        assert_eq!(
            groups(),
            ["watch", "lag", "lease", "expiry", "idle", "bulk", "v2-wait", "v2-expiry", "auth"]
        );
    }
}
