//! Makes heavy writers wait before they are proposed, while the flushes or compactions of the database lag.
//!
//! A proposed write waits for all earlier ones, and then times out. In a queue, it has no time limit, and light writers go first.
//! So each queue for writes gets a rate, which falls as the backlog grows, and holds only what passes in a short time.
//!
//! INVARIANT: without a backlog nothing waits here, and with any backlog the rate is above zero.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::scheduler::SMALL_WRITES_BYTES;
use crate::write_window::WINDOW_BYTES_MIN;
use crate::{QueueKind, Scheduler};

/// The bytes per second at the smallest backlog. RocksDB slows its writes down to the same rate, but hardly ever below it:
/// each family that does not lag raises it again.
const RATE_MAX: f64 = (16 << 20) as f64;
/// The same at the largest backlog. Even the smallest memtable then lasts for almost a minute, before all writes must stop.
const RATE_MIN: f64 = (64 << 10) as f64;
/// Each queue holds what passes in this fraction of a second, or a single write.
const RATE_DIVISOR: usize = 8;
/// Writes may make up for this much unused time, because timers are late.
const BURST: Duration = Duration::from_millis(20);
/// A waiting write checks this often whether the rate has changed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct WriteStall {
    /// The bytes per second of each queue. Zero means no limit.
    rate: AtomicUsize,
    last_seen: Mutex<Option<Instant>>,
    /// When the last small and the last large write went, and their bytes. A write that is canceled while it waits uses no time.
    last_turns: [tokio::sync::Mutex<Option<(Instant, usize)>>; 2],
}

impl WriteStall {
    fn rate(&self) -> Option<usize> {
        Some(self.rate.load(Ordering::Relaxed)).filter(|rate| *rate > 0)
    }

    /// The capacity of both queues, while they are narrowed.
    pub(crate) fn queue_bytes(&self) -> Option<usize> {
        self.rate().map(|rate| rate / RATE_DIVISOR)
    }
}

impl Scheduler {
    /// Follows the database: the `backlog` of its compactions from 0 to 1, if they lag, the bytes per second that its flushes
    /// allow, and whether a write `is_waiting` for it. A `rate_max` that only a fast disk reaches is no stall. Call it regularly.
    pub fn record_write_stall(&self, backlog: Option<f64>, rate_max: Option<f64>, is_waiting: bool) {
        let stall = &self.write_stall;
        // It falls slowly at first, because most backlogs end by themselves.
        let rate = backlog
            .map(|backlog| RATE_MAX * (RATE_MIN / RATE_MAX).powf(backlog.min(1.0).powi(2)))
            .into_iter()
            .chain(rate_max.filter(|rate| *rate < RATE_MAX))
            .reduce(f64::min)
            .map_or(0, |rate| rate.max(RATE_MIN) as usize);
        if is_waiting || rate > 0 {
            *stall.last_seen.lock() = Some(Instant::now());
        }
        if stall.rate.swap(rate, Ordering::Relaxed) != rate {
            for (queue, usual) in
                [(QueueKind::SmallWrites, SMALL_WRITES_BYTES), (QueueKind::LargeWrites, WINDOW_BYTES_MIN)]
            {
                self.permit_pool(queue).update_capacity(|_, _| stall.queue_bytes().unwrap_or(usual));
            }
        }
    }

    /// Whether writes have to call [`Self::pace_write`].
    pub fn paces_writes(&self) -> bool {
        self.write_stall.rate().is_some()
    }

    /// Waits until the rate allows a write of `bytes` that has a permit of `queue`.
    pub async fn pace_write(&self, queue: QueueKind, bytes: usize) {
        if !self.paces_writes() {
            return;
        }
        let mut last_turn =
            self.write_stall.last_turns[usize::from(queue == QueueKind::LargeWrites)].lock().await;
        while let Some(rate) = self.write_stall.rate() {
            let now = Instant::now();
            let turn = last_turn
                .map(|(at, bytes)| at + Duration::from_secs_f64(bytes as f64 / rate as f64))
                .filter(|turn| *turn + BURST >= now)
                .unwrap_or(now);
            if turn <= now {
                *last_turn = Some((turn, bytes));
                return;
            }
            sleep_until(turn.min(now + POLL_INTERVAL)).await;
        }
        *last_turn = None;
    }

    /// Whether the database has stalled its writes within this time.
    pub fn had_write_stall(&self, within: Duration) -> bool {
        self.paces_writes() || self.write_stall.last_seen.lock().is_some_and(|seen| seen.elapsed() < within)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::{Config, Request};

    const MIB: usize = 1 << 20;

    #[test]
    fn queues_follow_the_backlog_and_always_admit_one_write() {
        let scheduler = Scheduler::new(Config::default(), &telemetry::Registry::new());
        let kibibytes = |backlog| {
            scheduler.record_write_stall(backlog, None, false);
            scheduler.record_large_write(60_000, Duration::from_secs(1), Duration::ZERO);
            [QueueKind::SmallWrites, QueueKind::LargeWrites]
                .map(|queue| scheduler.permit_pool(queue).stats().capacity >> 10)
        };
        assert_eq!((kibibytes(None), scheduler.had_write_stall(Duration::MAX)), ([4096; 2], false));
        assert_eq!([0.0, 0.5, 1.0, 9.0].map(Some).map(kibibytes), [[2048; 2], [512; 2], [8; 2], [8; 2]]);

        let admit = |bytes| {
            Request::new(scheduler.open_memory_account(None))
                .try_acquire_permit(QueueKind::for_write(bytes), bytes)
        };
        let permits = [MIB, 60_000, 1024].map(admit);
        assert_eq!(permits.each_ref().map(Option::is_some), [true, false, true]);
        assert_eq!(kibibytes(None), [4096; 2]);
        assert!(scheduler.had_write_stall(Duration::MAX) && !scheduler.had_write_stall(Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn large_writes_wait_for_each_other_only_during_a_backlog() {
        let scheduler = Scheduler::new(Config::default(), &telemetry::Registry::new());
        let waited_seconds = async |bytes| {
            let begin = Instant::now();
            scheduler.pace_write(QueueKind::for_write(bytes), bytes).await;
            begin.elapsed().as_secs_f64().round() as u64
        };
        assert_eq!([waited_seconds(100 * MIB).await, waited_seconds(MIB).await], [0, 0]);

        scheduler.record_write_stall(Some(1.0), None, false);
        assert_eq!(
            [waited_seconds(MIB).await, waited_seconds(100).await, waited_seconds(2 * MIB).await],
            [0, 0, 16]
        );
        timeout(Duration::from_secs(1), waited_seconds(100 * MIB)).await.expect_err("it is canceled");
        assert_eq!(waited_seconds(100 * MIB).await, 31);

        let catch_up = async {
            // Reason to sleep: the clock is paused, so this only orders the events.
            sleep(Duration::from_secs(5)).await;
            scheduler.record_write_stall(None, None, false);
        };
        assert_eq!(tokio::join!(waited_seconds(MIB), catch_up).0, 5);
    }

    #[test]
    fn lower_rate_of_flushes_and_compactions_applies() {
        let scheduler = Scheduler::new(Config::default(), &telemetry::Registry::new());
        let rates = [(None, 1e8), (None, 1e6), (None, 0.0), (Some(0.0), 1e6), (Some(1.0), 1e6)].map(
            |(backlog, rate)| {
                scheduler.record_write_stall(backlog, Some(rate), false);
                scheduler.write_stall.rate()
            },
        );
        assert_eq!(rates, [None, Some(1_000_000), Some(64 << 10), Some(1_000_000), Some(64 << 10)]);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_shortens_when_the_rate_rises() {
        let (scheduler, begin) =
            (Scheduler::new(Config::default(), &telemetry::Registry::new()), Instant::now());
        for backlog in [1.0, 0.0] {
            scheduler.record_write_stall(Some(backlog), None, false);
            scheduler.pace_write(QueueKind::LargeWrites, 16 * MIB).await;
        }
        assert_eq!(begin.elapsed().as_secs(), 1);
    }
}
