//! The latest syncs of the WAL: when each began, how long it took, and which entries it made durable.
//!
//! They explain how much of a write's time was spent in the WAL.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use types::Index;
use wal::WalEnd;

use crate::metrics::recent_durations::MaxDurationWindow;

/// How many syncs are remembered, in 16 KiB.
const SYNCS_MAX: usize = 512;

/// The latest syncs.
pub(crate) struct RecentSyncs {
    longest_sync_within: MaxDurationWindow,
    recent: Mutex<VecDeque<SyncRecord>>,
    durable_wal_end: Mutex<WalEnd>,
}

/// A successful sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SyncRecord {
    /// Everything up to this entry was durable afterwards.
    pub(crate) index: Index,
    pub(crate) began: Instant,
    pub(crate) took: Duration,
}

impl RecentSyncs {
    pub(crate) fn new() -> Self {
        Self {
            longest_sync_within: MaxDurationWindow::new(),
            recent: Mutex::default(),
            durable_wal_end: Mutex::default(),
        }
    }

    /// How far the files of the WAL are durable.
    pub(crate) fn durable_wal_end(&self) -> WalEnd {
        *self.durable_wal_end.lock()
    }

    pub(crate) fn set_durable_wal_end(&self, end: WalEnd) {
        *self.durable_wal_end.lock() = end;
    }

    /// Records a successful sync.
    pub(crate) fn record(&self, sync: SyncRecord) {
        self.longest_sync_within.record(sync.began, sync.took);
        let mut recent = self.recent.lock();
        if recent.len() == SYNCS_MAX {
            recent.pop_front();
        }
        recent.push_back(sync);
    }

    /// The longest sync that ended within this span before `now`, accurate to a second.
    pub(crate) fn longest_sync_within(&self, now: Instant, span: Duration) -> Duration {
        self.longest_sync_within.longest_within(now, span)
    }

    /// The first sync that ended after `since` and made an entry durable, if it is remembered.
    pub(crate) fn find_for_index(&self, index: Index, since: Instant) -> Option<SyncRecord> {
        let recent = self.recent.lock();
        recent.iter().find(|sync| sync.index >= index && sync.began + sync.took >= since).copied()
    }

    /// The 99th percentile of the remembered durations.
    pub(crate) fn p99(&self) -> Duration {
        let mut times: Vec<Duration> = self.recent.lock().iter().map(|sync| sync.took).collect();
        times.sort_unstable();
        let at = (times.len() * 99).div_ceil(100).saturating_sub(1);
        times.get(at).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_finds_first_sync_that_covers_entry() {
        let (syncs, began) = (RecentSyncs::new(), Instant::now());
        let at = |ms: u64| began + Duration::from_millis(ms);
        let sync =
            |index, ms| SyncRecord { index: Index(index), began: at(ms), took: Duration::from_millis(5) };
        // Another leader replaced entries 8 and 9, so they were written twice.
        for sync in [sync(7, 0), sync(9, 10), sync(8, 20), sync(9, 30)] {
            syncs.record(sync);
        }
        assert_eq!(syncs.find_for_index(Index(8), at(0)), Some(sync(9, 10)));
        assert_eq!(syncs.find_for_index(Index(8), at(18)), Some(sync(8, 20)));
        assert_eq!(syncs.find_for_index(Index(9), at(18)), Some(sync(9, 30)));
        assert_eq!(syncs.find_for_index(Index(10), at(0)), None);
    }

    #[test]
    fn p99_ignores_single_slow_sync() {
        let syncs = RecentSyncs::new();
        assert_eq!(syncs.p99(), Duration::ZERO);
        for number in 0..1000_u64 {
            let took = Duration::from_millis(if number % 100 == 7 { 500 } else { 3 });
            syncs.record(SyncRecord { index: Index(number), began: Instant::now(), took });
        }
        let kept = syncs.recent.lock().len();
        assert_eq!(kept, SYNCS_MAX);
        // 5 or 6 of 512 are slow, which is about 1 in 100.
        assert!([3, 500].map(Duration::from_millis).contains(&syncs.p99()));
        syncs.record(SyncRecord { index: Index(0), began: Instant::now(), took: Duration::from_secs(9) });
        assert!(syncs.p99() < Duration::from_secs(9));
    }
}
