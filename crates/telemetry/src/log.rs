//! Sets up the log: one line per event, in the format of etcd.
//!
//! `{"level":"info","ts":"2026-01-02T15:04:05.000000Z","caller":"wal/segment.rs:12","msg":"...", fields}`.

use std::io;
use std::path::PathBuf;
use std::str::FromStr;

use parking_lot::Mutex;
use tracing::Subscriber;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{Registry, reload};

use crate::log_format::{LineFormat, LogFormat};
use crate::rotation::Rotation;
use crate::sinks::FanOutWriter;

/// The target for errors that end the process: `error!(target: telemetry::FATAL, ...)`. They are logged with
/// `"level":"fatal"`, regardless of the log level.
pub const FATAL: &str = "fatal";

/// Dependencies whose messages below `warn` would flood the log.
const NOISY_TARGETS: [&str; 6] = ["h2", "hyper", "hyper_util", "tower", "tonic", "mio"];

/// The outputs of this process that have queues.
static QUEUED_OUTPUTS: Mutex<Vec<FanOutWriter>> = Mutex::new(Vec::new());

pub(crate) fn register_queued_output(output: FanOutWriter) {
    QUEUED_OUTPUTS.lock().push(output);
}

/// The minimum level of messages that are logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogLevel {
    /// Everything.
    Debug,
    /// Normal events of a member.
    #[default]
    Info,
    /// Problems that need attention at some point.
    Warn,
    /// Problems that need attention now.
    Error,
    /// Only fatal errors, like `Fatal`: there are no messages between the two.
    Panic,
    /// Only errors that end the process.
    Fatal,
}

/// A destination of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// The systemd journal, or standard error if there is none.
    Journal,
    /// A file to append to. It is created if it does not exist.
    File(PathBuf),
}

/// The settings of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// The minimum level.
    pub level: LogLevel,
    /// The destinations.
    pub outputs: Vec<LogOutput>,
    /// The format of the lines.
    pub format: LogFormat,
    /// When files are rotated, if at all.
    pub rotation: Option<Rotation>,
}

impl Default for LogSettings {
    fn default() -> Self {
        let (level, format) = (LogLevel::Info, LogFormat::Json);
        Self { level, outputs: vec![LogOutput::Stderr], format, rotation: None }
    }
}

/// A handle to the log of this process.
pub struct Log {
    filter: reload::Handle<Targets, Registry>,
    outputs: FanOutWriter,
}

impl Log {
    /// Changes the minimum level.
    pub fn set_level(&self, level: LogLevel) {
        // This fails only if the log no longer exists.
        drop(self.filter.reload(target_filter(level)));
    }

    /// Reopens the log files, after a tool such as logrotate has renamed them.
    pub fn reopen(&self) -> io::Result<()> {
        let queued = QUEUED_OUTPUTS.lock().clone();
        // One that fails must not keep the others on their renamed files.
        queued.iter().map(FanOutWriter::reopen).fold(self.outputs.reopen(), Result::and)
    }
}

/// Why the log could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A file could not be opened.
    #[error("cannot write the log to {}: {source}", path.display())]
    Open {
        /// The file.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// The process already has a log.
    #[error("the log is already set up")]
    SetUpAlready,
}

impl FromStr for LogLevel {
    type Err = ();

    /// Parses etcd's level names.
    fn from_str(word: &str) -> Result<Self, ()> {
        Ok(match word.to_ascii_lowercase().as_str() {
            "debug" => Self::Debug,
            "info" => Self::Info,
            "warn" => Self::Warn,
            "error" => Self::Error,
            "panic" => Self::Panic,
            "fatal" => Self::Fatal,
            _ => return Err(()),
        })
    }
}

impl LogLevel {
    fn to_level_filter(self) -> LevelFilter {
        match self {
            Self::Debug => LevelFilter::DEBUG,
            Self::Info => LevelFilter::INFO,
            Self::Warn => LevelFilter::WARN,
            Self::Error => LevelFilter::ERROR,
            Self::Panic | Self::Fatal => LevelFilter::OFF,
        }
    }
}

/// Sets up the log of this process. Must be called by `main` only, once, and before other threads are started.
pub fn init_log(settings: &LogSettings) -> Result<Log, LogError> {
    install_subscriber(
        settings.level,
        LineFormat(Some(settings.format)),
        FanOutWriter::open(&settings.outputs, settings.rotation.as_ref())?,
    )
}

/// Like [`init_log`], but no thread waits for an output: lines are queued, or dropped and counted. The process must call
/// [`flush_log`] before it ends.
pub fn init_queued_log(settings: &LogSettings) -> Result<Log, LogError> {
    install_queued_subscriber(settings, LineFormat(Some(settings.format)))
}

/// Like [`init_queued_log`], with short lines for a person instead of the format in `settings`.
pub fn init_terminal_log(settings: &LogSettings) -> Result<Log, LogError> {
    install_queued_subscriber(settings, LineFormat(None))
}

fn install_queued_subscriber(settings: &LogSettings, style: LineFormat) -> Result<Log, LogError> {
    let log = install_subscriber(
        settings.level,
        style,
        FanOutWriter::open(&settings.outputs, settings.rotation.as_ref())?.with_queues(),
    )?;
    register_queued_output(log.outputs.clone());
    Ok(log)
}

/// The number of lines that an output of this process did not get, because it was too slow or failed.
pub fn dropped_log_lines() -> u64 {
    crate::sinks::DROPPED_LINES.load(std::sync::atomic::Ordering::Relaxed)
}

/// Waits until the queued lines are written, for two seconds at most for each kind of log.
pub fn flush_log() {
    let outputs = QUEUED_OUTPUTS.lock().clone();
    // The log comes last, because it may be told about the others.
    outputs.iter().rev().for_each(FanOutWriter::flush);
}

fn install_subscriber(level: LogLevel, style: LineFormat, outputs: FanOutWriter) -> Result<Log, LogError> {
    let (log, subscriber) = build_subscriber(level, style, outputs);
    tracing::subscriber::set_global_default(subscriber).map_err(|_| LogError::SetUpAlready)?;
    Ok(log)
}

fn build_subscriber(
    level: LogLevel,
    style: LineFormat,
    outputs: FanOutWriter,
) -> (Log, impl Subscriber + Send + Sync + use<>) {
    let (filter, handle) = reload::Layer::new(target_filter(level));
    let lines = tracing_subscriber::fmt::layer().event_format(style).with_writer(outputs.clone());
    (Log { filter: handle, outputs }, tracing_subscriber::registry().with(filter).with(lines))
}

fn target_filter(level: LogLevel) -> Targets {
    let noisy = NOISY_TARGETS.map(|target| (target, level.to_level_filter().min(LevelFilter::WARN)));
    Targets::new()
        .with_default(level.to_level_filter())
        .with_targets(noisy)
        .with_target(FATAL, LevelFilter::ERROR)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::Value;

    use tracing::{debug, error, info, warn};

    use super::*;

    fn capture_json_log(level: LogLevel, write: impl FnOnce()) -> Vec<Value> {
        let lines = capture_text_log(level, LogFormat::Json, |_| write());
        lines.lines().map(|line| serde_json::from_str(line).expect("a line is JSON")).collect()
    }

    fn capture_text_log(level: LogLevel, format: LogFormat, write: impl FnOnce(&Log)) -> String {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let outputs = [LogOutput::File(dir.path().join("a.log")), LogOutput::File(dir.path().join("b.log"))];
        let settings = LogSettings { level, outputs: outputs.to_vec(), format, rotation: None };
        let outputs =
            FanOutWriter::open(&settings.outputs, settings.rotation.as_ref()).expect("the files open");
        let (log, subscriber) = build_subscriber(settings.level, LineFormat(Some(settings.format)), outputs);
        tracing::subscriber::with_default(subscriber, || write(&log));
        let [a, b] =
            ["a.log", "b.log"].map(|name| fs::read_to_string(dir.path().join(name)).expect("written"));
        assert_eq!(a, b, "every output gets every line");
        a
    }

    #[test]
    fn json_line_has_etcd_fields() {
        let lines = capture_json_log(LogLevel::Info, || {
            info!(took_ms = 3_u64, ok = true, { "member-id" } = %"8e9e", why = ?Some(1), "a \"quoted\"\nword {}", 7);
        });
        let line = &lines[0];
        assert_eq!(line["level"], "info");
        assert_eq!(line["msg"], "a \"quoted\"\nword 7");
        assert_eq!((&line["took_ms"], &line["ok"]), (&3.into(), &true.into()));
        assert_eq!((&line["member-id"], &line["why"]), (&"8e9e".into(), &"Some(1)".into()));
        let ts = line["ts"].as_str().expect("a string");
        assert!(ts.len() == "2006-01-02T15:04:05.000000Z".len() && ts.ends_with('Z'), "{ts}");
        let caller = line["caller"].as_str().expect("a string");
        assert!(caller.starts_with("telemetry/log.rs:"), "{caller}");
        let keys: Vec<_> = line.as_object().expect("an object").keys().take(4).collect();
        assert_eq!(keys, ["level", "ts", "caller", "msg"]);
    }

    #[test]
    fn level_filters_lower_events_but_never_fatal() {
        let write = || {
            debug!("debug");
            info!("info");
            debug!(target: "h2", "guest");
            warn!(target: "h2", "guest");
            warn!("warn");
            error!("error");
            error!(target: FATAL, "fatal");
        };
        let shown = |level| -> Vec<String> {
            capture_json_log(level, write)
                .iter()
                .map(|line| line["level"].as_str().unwrap_or_default().to_owned())
                .collect()
        };
        assert_eq!(shown(LogLevel::Debug), ["debug", "info", "warn", "warn", "error", "fatal"]);
        assert_eq!(shown(LogLevel::Info), ["info", "warn", "warn", "error", "fatal"]);
        assert_eq!(shown(LogLevel::Error), ["error", "fatal"]);
        assert_eq!(shown(LogLevel::Panic), ["fatal"]);
    }

    #[test]
    fn open_error_names_log_file() {
        let outputs = vec![LogOutput::File("/nowhere/at/all.log".into())];
        let settings = LogSettings { outputs, ..LogSettings::default() };
        let message = init_log(&settings).err().map_or_default(|error| error.to_string());
        assert!(message.starts_with("cannot write the log to /nowhere/at/all.log: "), "{message}");
    }

    #[test]
    fn console_line_has_tab_separated_columns() {
        let text = capture_text_log(LogLevel::Info, LogFormat::Console, |_| {
            warn!(took_ms = 3_u64, name = "a", "two\nlines");
            info!("alone");
        });
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split('\t').collect()).collect();
        assert_eq!(
            (lines[0][1], &lines[0][3..]),
            ("warn", &["two lines", "{\"took_ms\": 3, \"name\": \"a\"}"][..])
        );
        assert!(lines[0][2].starts_with("telemetry/log.rs:"), "{text}");
        assert_eq!((lines[1][1], &lines[1][3..]), ("info", &["alone"][..]));
    }

    #[test]
    fn set_level_takes_effect_at_runtime() {
        let text = capture_text_log(LogLevel::Info, LogFormat::Console, |log| {
            let say = || {
                debug!("quiet");
                info!("loud");
            };
            say();
            log.set_level(LogLevel::Debug);
            say();
            log.set_level(LogLevel::Warn);
            say();
        });
        let said: Vec<&str> = text.lines().filter_map(|line| line.rsplit('\t').next()).collect();
        assert_eq!(said, ["loud", "quiet", "loud"]);
    }
}
