//! Formats log events: as JSON in the format of etcd, as text in the format of zap's console encoder, or
//! short, for a person at a terminal.
//!
//! Timestamps are in UTC.

use std::fmt::{self, Write as _};

use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::StaticFormatDescription;
use time::macros::format_description;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::log::FATAL;

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// A JSON object.
    #[default]
    Json,
    /// Tab-separated columns, for reading in a terminal.
    Console,
}

const TIMESTAMP: StaticFormatDescription =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:6]Z");

impl<S, N> FormatEvent<S, N> for LogFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let metadata = event.metadata();
        let now = OffsetDateTime::now_utc().format(TIMESTAMP).map_err(|_| fmt::Error)?;
        let level = level_name(metadata);
        let caller = metadata.file().map(|file| format_caller(file, metadata.line().unwrap_or(0)));
        let mut fields = EventFields::default();
        event.record(&mut fields);
        match self {
            Self::Json => write_json(&mut out, level, &now, caller.as_deref(), &fields),
            Self::Console => write_console(&mut out, level, &now, caller.as_deref(), &fields),
        }
    }
}

/// The format of a log. `None` is the short one.
pub(crate) struct LineFormat(pub(crate) Option<LogFormat>);

impl<S, N> FormatEvent<S, N> for LineFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if let Some(format) = self.0 {
            return format.format_event(context, out, event);
        }
        let metadata = event.metadata();
        // The steps of an election. The member logs its outcome.
        if metadata.target() == "raft" && *metadata.level() == Level::INFO {
            return Ok(());
        }
        let mut fields = EventFields::default();
        event.record(&mut fields);
        let (hour, minute, second) = OffsetDateTime::now_utc().to_hms();
        let mut line =
            format!("{hour:02}:{minute:02}:{second:02}Z {:<5} {}", level_name(metadata), fields.message);
        for (name, value) in &fields.rest {
            let word = value.as_str().filter(|text| !text.is_empty() && !text.contains([' ', '"']));
            write!(line, "  {name}={}", word.map_or_else(|| value.to_string(), str::to_owned))?;
        }
        // A client's text must not control the terminal.
        writeln!(out, "{}", line.replace(char::is_control, " "))
    }
}

fn write_json(
    out: &mut Writer<'_>,
    level: &str,
    now: &str,
    caller: Option<&str>,
    fields: &EventFields,
) -> fmt::Result {
    write!(out, "{{\"level\":\"{level}\",\"ts\":\"{now}\"")?;
    if let Some(caller) = caller {
        write!(out, ",\"caller\":{}", json_string(caller))?;
    }
    write!(out, ",\"msg\":{}", json_string(&fields.message))?;
    for (name, value) in &fields.rest {
        write!(out, ",{}:{value}", json_string(name))?;
    }
    out.write_str("}\n")
}

fn write_console(
    out: &mut Writer<'_>,
    level: &str,
    now: &str,
    caller: Option<&str>,
    fields: &EventFields,
) -> fmt::Result {
    write!(out, "{now}\t{level}\t")?;
    if let Some(caller) = caller {
        write!(out, "{caller}\t")?;
    }
    // An event must stay on one line.
    out.write_str(&fields.message.replace('\n', " "))?;
    for (position, (name, value)) in fields.rest.iter().enumerate() {
        out.write_str(if position == 0 { "\t{" } else { ", " })?;
        write!(out, "{}: {value}", json_string(name))?;
    }
    out.write_str(if fields.rest.is_empty() { "\n" } else { "}\n" })
}

fn level_name(metadata: &Metadata<'_>) -> &'static str {
    match *metadata.level() {
        Level::ERROR if metadata.target() == FATAL => "fatal",
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    }
}

/// The file name with its most specific directory: `crates/wal/src/segment.rs` becomes `wal/segment.rs`.
fn format_caller(file: &str, line: u32) -> String {
    let mut parts = file.rsplit('/').filter(|part| *part != "src");
    let name = parts.next().unwrap_or_default();
    match parts.next() {
        Some(dir) => format!("{dir}/{name}:{line}"),
        None => format!("{name}:{line}"),
    }
}

fn json_string(text: &str) -> Value {
    Value::from(text)
}

/// The fields of an event, with the message separate.
#[derive(Default)]
struct EventFields {
    message: String,
    rest: Vec<(&'static str, Value)>,
}

impl EventFields {
    fn push(&mut self, field: &Field, value: Value) {
        if field.name() == "message" {
            self.message = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        } else {
            self.rest.push((field.name(), value));
        }
    }
}

impl Visit for EventFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.push(field, format!("{value:?}").into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.push(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value.into());
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.push(field, value.to_string().into());
    }
}
