//! Metrics with the exact names of etcd, the log, and traces.
//!
//! Metrics belong to one [`Registry`] per member, not to the process, so that a test can run several members. Callers
//! keep their handles, so that nothing is looked up by name on a hot path.
//!
//! INVARIANT: a log output that fails or blocks never stops a member.

mod histograms;
mod line_output;
mod log;
mod log_format;
mod process;
mod queue;
mod registry;
mod rotation;
mod scrape;
mod sinks;
mod stripes;
mod traces;

pub use line_output::LineOutput;
pub use log::{
    FATAL, Log, LogError, LogLevel, LogOutput, LogSettings, dropped_log_lines, flush_log, init_log,
    init_queued_log, init_terminal_log,
};
pub use log_format::LogFormat;
pub use metrics::{Counter, Gauge, Histogram};
pub use process::ProcessStats;
pub use registry::{Buckets, Registry};
pub use rotation::Rotation;
pub use scrape::Scrape;
pub use traces::{RequestSpan, Trace, TraceError, TraceSettings, Tracer, current_trace};
