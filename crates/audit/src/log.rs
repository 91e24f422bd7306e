//! The destination of the lines, and which reads get one.

use std::cell::Cell;
use std::sync::{Arc, Weak};
use std::thread;

use parking_lot::Mutex;
use telemetry::{LineOutput, LogError, LogOutput, Rotation};
use time::OffsetDateTime;

use crate::json;
use crate::refusals::{Refusals, RefusedCall, SUMMARY_INTERVAL};

/// A thread keeps the buffer of its last line up to this size.
const REUSED_LINE_BYTES_MAX: usize = 4 << 10;

/// The settings of an audit log.
#[derive(Clone, Debug)]
pub struct AuditSettings {
    /// Where the lines go.
    pub output: LogOutput,
    /// When a file is rotated, if at all.
    pub rotation: Option<Rotation>,
    /// Reads that may touch a key with one of these prefixes are recorded.
    pub read_prefixes: Vec<String>,
}

impl AuditSettings {
    /// Without rotation and reads.
    pub fn new(output: LogOutput) -> Self {
        Self { output, rotation: None, read_prefixes: Vec::new() }
    }
}

/// The audit log of a member.
pub struct AuditLog {
    output: LineOutput,
    /// The field with the name of the member.
    member: String,
    read_prefixes: Vec<String>,
    refusals: Mutex<Refusals>,
}

impl AuditLog {
    /// Opens the output, and starts its threads.
    pub fn open(settings: &AuditSettings, member_name: &str) -> Result<Arc<Self>, LogError> {
        let mut member = String::new();
        json::push_name(&mut member, "member");
        json::push_string(&mut member, member_name.as_bytes());
        let field = member.clone();
        let output = LineOutput::open(&settings.output, settings.rotation.as_ref(), move |count| {
            let mut line = String::new();
            begin_line(&mut line, OffsetDateTime::now_utc(), &field);
            format!("{line},\"operation\":\"LinesLost\",\"count\":{count}}}\n")
        })?;
        let read_prefixes = settings.read_prefixes.clone();
        let log = Arc::new(Self { output, member, read_prefixes, refusals: Mutex::default() });
        let weak = Arc::downgrade(&log);
        let started =
            thread::Builder::new().name("audit-summary".to_owned()).spawn(move || write_summaries(&weak));
        started.map_err(|source| LogError::Open { path: "a thread".into(), source })?;
        Ok(log)
    }

    /// How many lines the output did not get.
    pub fn lost_lines(&self) -> u64 {
        self.output.lost_lines()
    }

    /// Queues a line with the fields that `fill` appends. That of a `refused` call may be counted instead.
    pub(crate) fn write(&self, refused: Option<RefusedCall>, fill: impl FnOnce(&mut String)) {
        thread_local!(static LINE: Cell<String> = const { Cell::new(String::new()) });
        let mut line = LINE.take();
        line.clear();
        begin_line(&mut line, OffsetDateTime::now_utc(), &self.member);
        fill(&mut line);
        line.push_str("}\n");
        if refused.is_none_or(|call| self.refusals.lock().admit(call, line.len())) {
            self.output.push(line.as_bytes());
        }
        if line.capacity() <= REUSED_LINE_BYTES_MAX {
            LINE.set(line);
        }
    }

    /// Whether a read of this range, as etcd's requests have it, is recorded.
    pub(crate) fn records_read(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.read_prefixes.iter().any(|prefix| overlaps(prefix.as_bytes(), key, range_end))
    }
}

impl std::fmt::Debug for AuditLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AuditLog").finish_non_exhaustive()
    }
}

/// Runs until the log is dropped.
fn write_summaries(log: &Weak<AuditLog>) {
    loop {
        thread::sleep(SUMMARY_INTERVAL);
        let Some(log) = log.upgrade() else { return };
        let summary = log.refusals.lock().end_interval();
        if let Some(fields) = summary {
            log.write(None, |line| line.push_str(&fields));
        }
    }
}

fn overlaps(prefix: &[u8], key: &[u8], range_end: &[u8]) -> bool {
    key.starts_with(prefix) || key < prefix && (range_end == [0] || prefix < range_end)
}

fn begin_line(line: &mut String, now: OffsetDateTime, member: &str) {
    let ((year, month, day), (hour, minute, second, micros)) = (now.to_calendar_date(), now.to_hms_micro());
    line.push_str("{\"time\":\"");
    json::push_number(line, year, 4);
    for (separator, number) in [('-', u8::from(month)), ('-', day), ('T', hour), (':', minute), (':', second)]
    {
        line.push(separator);
        json::push_number(line, number, 2);
    }
    line.push('.');
    json::push_number(line, micros, 6);
    line.push_str("Z\"");
    line.push_str(member);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_has_leading_zeros() {
        let mut line = String::new();
        let time = OffsetDateTime::from_unix_timestamp_nanos(981_173_106_000_007_000).expect("in range");
        begin_line(&mut line, time, "");
        assert_eq!(line, r#"{"time":"2001-02-03T04:05:06.000007Z""#);
    }

    #[test]
    fn range_is_recorded_if_it_can_contain_the_prefix() {
        let is_recorded = |key: &str, end: &str| overlaps(b"/s/", key.as_bytes(), end.as_bytes());
        for (key, end) in
            [("/s/", ""), ("/s/a", ""), ("/s/z", "/t"), ("/", "0"), ("\0", "\0"), ("", "\0"), ("/a", "/s/a")]
        {
            assert!(is_recorded(key, end), "{key:?} to {end:?}");
        }
        for (key, end) in [("/s", ""), ("/a", ""), ("/a", "/s/"), ("/s0", "\0"), ("/t", "/u")] {
            assert!(!is_recorded(key, end), "{key:?} to {end:?}");
        }
    }
}
