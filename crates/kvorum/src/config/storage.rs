//! The settings for memory, for the quota of the database, and for automatic compaction.

use std::time::Duration;

use flags::settings::Settings;
use flags::values::{parse_duration, parse_signed_bytes};
use quota::Retention;

use crate::config::{CHECKED, ConfigError, bytes_flag};

/// etcd's default quota, in bytes.
const QUOTA_BYTES: u64 = 2 << 30;

/// With less, reads and writes would wait for the disk all the time.
const DATABASE_MEMORY_BYTES_MIN: u64 = 32 << 20;

/// With less, a page of a range with a limit (128 MiB) could be refused, and Kubernetes could not start.
const RESPONSE_MEMORY_BYTES_MIN: u64 = 256 << 20;

/// etcd sends no larger message, and its clients accept none.
const RESPONSE_BYTES_MAX: usize = (2 << 30) - 1;

/// Memory for responses that clients have not read yet, in bytes.
pub(crate) fn response_memory(settings: &Settings) -> usize {
    let bytes = bytes_flag(settings, "response-memory").max(RESPONSE_MEMORY_BYTES_MIN);
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// The maximum size of one response, in bytes.
pub(crate) fn response_bytes_max(settings: &Settings) -> usize {
    response_memory(settings).min(RESPONSE_BYTES_MAX)
}

/// Memory for the memtables, caches and filters of the database together, in bytes.
pub(crate) fn database_memory(settings: &Settings) -> usize {
    let bytes = bytes_flag(settings, "database-memory").max(DATABASE_MEMORY_BYTES_MIN);
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// As in etcd, 0 means 2 GiB, and a negative number means no limit.
pub(crate) fn backend_quota_bytes(settings: &Settings) -> Option<u64> {
    let bytes = parse_signed_bytes(settings.value("quota-backend-bytes")).expect(CHECKED);
    u64::try_from(bytes).ok().map(|bytes| if bytes == 0 { QUOTA_BYTES } else { bytes })
}

/// A plain number means hours or revisions, depending on the mode. Two values that etcd accepts are errors: a duration
/// in revision mode, which etcd reads as a number of revisions, and a negative duration, which makes etcd compact
/// without a pause.
pub(crate) fn auto_compaction_retention(settings: &Settings) -> Result<Retention, ConfigError> {
    const HOUR: Duration = Duration::from_hours(1);
    let value = settings.value("auto-compaction-retention");
    let by_revisions = settings.value("auto-compaction-mode") == "revision";
    let wanted =
        if by_revisions { "a number of revisions" } else { "a number of hours (8) or a duration (30m)" };
    let refused = |reason| ConfigError::Retention { reason, value: value.to_owned(), wanted };
    let number = value.parse::<u64>().ok();
    if number == Some(0) || value.is_empty() {
        return Ok(Retention::All);
    }
    match (by_revisions, number) {
        (true, Some(number)) => Ok(Retention::Revisions(number)),
        (true, None) => Err(refused("not a number of revisions:")),
        (false, Some(hours)) => {
            let hours = u32::try_from(hours).map_err(|_| refused("too long:"))?;
            Ok(Retention::Time(HOUR * hours))
        }
        (false, None) => match parse_duration(value) {
            Some(time) if time.is_zero() => Ok(Retention::All),
            Some(time) => Ok(Retention::Time(time)),
            None => Err(refused("time: invalid duration")),
        },
    }
}
