//! Forwards raft's log messages to `tracing`, in the format of etcd: `8e9e05c52164694d became leader at term 2`.

use std::fmt::{self, Write};

use slog::{Drain, KV, Key, Level, Never, OwnedKVList, Record, Serializer};

/// Numbers with fewer digits are terms or indexes, not ids.
const ID_DIGITS_MIN: usize = 15;

/// Creates the logger for a member.
pub(crate) fn raft_logger() -> slog::Logger {
    slog::Logger::root(TracingDrain, slog::o!())
}

struct TracingDrain;

impl Drain for TracingDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // In builds with assertions, raft logs every message with its full content, and does not check the level
        // itself.
        if !self.is_enabled(record.level()) {
            return Ok(());
        }
        let mut fields = LogFields::default();
        // Writing to a string cannot fail. A value that cannot be formatted is omitted.
        let _ = record.kv().serialize(record, &mut fields);
        let _ = values.serialize(record, &mut fields);
        let message = format_ids_as_hex(&format!("{}{}", fields.member, record.msg()));
        let fields = format_ids_as_hex(fields.others.trim_end());
        // An empty field is omitted.
        let fields = Some(fields.as_str()).filter(|fields| !fields.is_empty());
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(target: "raft", fields, "{message}"),
            Level::Warning => tracing::warn!(target: "raft", fields, "{message}"),
            Level::Info => tracing::info!(target: "raft", fields, "{message}"),
            Level::Debug | Level::Trace => tracing::debug!(target: "raft", fields, "{message}"),
        }
        Ok(())
    }

    fn is_enabled(&self, level: Level) -> bool {
        level.is_at_least(Level::Info) || tracing::enabled!(target: "raft", tracing::Level::DEBUG)
    }
}

#[derive(Default)]
struct LogFields {
    /// The id of the member, followed by a space.
    member: String,
    others: String,
}

impl Serializer for LogFields {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        match key {
            "raft_id" => self.member = format!("{value} "),
            // Dumps of raft's structures. The member logs changes of its configuration itself.
            _ if value.to_string().contains(" { ") => {}
            _ => write!(self.others, "{key}={value} ")?,
        }
        Ok(())
    }
}

/// Formats member ids in hexadecimal, as everywhere else.
fn format_ids_as_hex(text: &str) -> String {
    let (mut shown, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let (before, number) = rest.split_at(start);
        let end = number.find(|c: char| !c.is_ascii_digit()).unwrap_or(number.len());
        let (digits, behind) = number.split_at(end);
        shown.push_str(before);
        // Writing to a string cannot fail.
        let _ = match digits.parse::<u64>() {
            Ok(id) if digits.len() >= ID_DIGITS_MIN => write!(shown, "{id:x}"),
            _ => shown.write_str(digits),
        };
        rest = behind;
    }
    shown + rest
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn disabled_level_does_not_format_fields() {
        let asked = AtomicBool::new(false);
        let contents = slog::FnValue(|_: &Record<'_>| {
            asked.store(true, Ordering::Relaxed);
            "all of a message"
        });
        slog::debug!(raft_logger(), "sending"; "contents" => contents);
        assert!(!asked.load(Ordering::Relaxed));
    }

    #[test]
    fn member_ids_are_logged_in_hex() {
        for (text, expect) in [
            ("10221683743416816908 became leader at term 2", "8ddab73534be950c became leader at term 2"),
            ("to=[489428614378392633, 5441265633136667191]", "to=[6caccbb4eef8c39, 4b834243a7a6ea37]"),
            ("term 12, index 3456789", "term 12, index 3456789"),
            ("", ""),
        ] {
            assert_eq!(format_ids_as_hex(text), expect);
        }
    }
}
