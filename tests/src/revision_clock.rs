//! The clock from which a restore, a recovery and a forced start take their revision, v2 index and term, as the manual defines it.

use std::time::{Duration, SystemTime};

use anyhow::ensure;

/// 2025-01-01T00:00:00Z.
const EPOCH: Duration = Duration::from_hours(482_136);
const TICK_MICROS: u128 = 10;
/// Lua prints numbers from this one on inexactly.
const LIMIT: u64 = 100_000_000_000_000;

/// The clock's value at `time`.
pub fn at(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH + EPOCH).expect("the time is after 2025");
    (since.as_micros() / TICK_MICROS) as u64
}

/// The clock's current value.
pub fn now() -> u64 {
    at(SystemTime::now())
}

/// Fails unless `number` has jumped to a value that the clock has had after `since`. Writes are slower than the clock, so
/// those after the jump do not matter.
pub fn ensure_jumped(number: impl Into<i128>, since: u64) -> anyhow::Result<()> {
    let (number, range) = (number.into(), i128::from(since)..=i128::from(now().min(LIMIT - 1)));
    ensure!(range.contains(&number), "{number} is no value of the clock, which has passed {range:?}");
    Ok(())
}
