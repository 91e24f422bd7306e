//! The times of backups, as operators read and type them.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Formats seconds since 1970-01-01 UTC by RFC 3339.
pub fn format_time(seconds: u64) -> String {
    let time = seconds.try_into().ok().and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}

/// The same for nanoseconds.
pub fn format_time_ns(time: i64) -> Option<String> {
    OffsetDateTime::from_unix_timestamp_nanos(time.into()).ok()?.format(&Rfc3339).ok()
}

/// Parses a time into nanoseconds since 1970-01-01 UTC.
pub fn parse_time(text: &str) -> Result<i64, String> {
    // `date +%z` and many logs have no colon in the offset.
    let with_colon = || {
        let (start, minutes) = text.split_at_checked(text.len().saturating_sub(2)).unwrap_or_default();
        format!("{start}:{minutes}")
    };
    let time = OffsetDateTime::parse(text, &Rfc3339)
        .or_else(|_| OffsetDateTime::parse(&with_colon(), &Rfc3339))
        .map_err(|_| "expected a time such as 2026-11-22T04:30:00Z".to_owned())?;
    i64::try_from(time.unix_timestamp_nanos()).map_err(|_| "the time is out of range".to_owned())
}
