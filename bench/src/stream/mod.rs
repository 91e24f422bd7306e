//! The cost of watch streams. Each scenario runs once on a new server.
//!
//! Unlike a load of single calls, a scenario has its own figures, such as events per CPU second of the server. Every
//! scenario checks that all expected messages arrive, and fails otherwise.
//!
//! Streams are used as in Go's clientv3: one connection per client, with one stream for all watches of a context.

mod connection;
mod fanout;
mod http;
mod measurement;
mod meter;
pub(crate) mod proxy_watch;
mod watch;

pub(crate) use self::fanout::{
    EVENT_P99, EVENTS_PER_CPU_SECOND, EVENTS_PER_SECOND, FanoutScenario, SCENARIOS,
};
pub(crate) use self::http::HttpConnection;
pub(crate) use self::measurement::{Measurement, PerformanceGoal};
pub(crate) use self::meter::{BackgroundPuts, CpuMeter, OTHER_CPU, TargetServer};
