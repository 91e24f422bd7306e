//! Logs a line for each slow request: the member's longest operations in the meantime, and what to do.
//!
//! INVARIANT: fast requests have no overhead, and many slow requests do not flood the log.

use std::time::{Duration, Instant};

use api::{Member, StageLatencies};
use parking_lot::Mutex;
use tracing::warn;

/// The maximum number of lines per second. Further requests are counted, and reported with the next line.
const LINES_MAX: u32 = 20;
/// Calls that take long by design.
const LONG_RUNNING_METHODS: [&str; 3] = ["Lock", "Campaign", "Defragment"];
/// Calls that can read any number of keys.
const READ_METHODS: [&str; 5] = ["Range", "Txn", "Hash", "HashKV", "QGET"];
/// The reads of v2 that need neither the log nor a peer.
const LOCAL_V2_METHODS: [&str; 2] = ["GET", "HEAD"];
const WRITE_STALL_HINT: &str = "this member has a write stall, because its disk cannot keep up with the writes: write more \
     slowly, or give it a faster disk or more memory; `kvorumctl top` shows who writes most";

/// A log of slow requests with a rate limit.
#[derive(Default)]
pub(crate) struct SlowLog {
    window: Mutex<RateLimitWindow>,
}

#[derive(Default)]
struct RateLimitWindow {
    began: Option<Instant>,
    lines: u32,
    suppressed: u64,
}

impl SlowLog {
    /// Logs a slow request.
    pub(crate) fn log(&self, member: &dyn Member, what: &str, took: Duration) {
        if LONG_RUNNING_METHODS.contains(&what) {
            return;
        }
        let Some(suppressed) = self.check_rate_limit(Instant::now()) else { return };
        let StageLatencies { log_sync, apply, log_sync_p99 } = member.stages(took);
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let rest = took.saturating_sub(log_sync).saturating_sub(apply);
        let request = admission::Request::current();
        let queued = request.as_ref().map_or(Duration::ZERO, |request| request.wait_time());
        let had_stall = request.as_ref().is_some_and(|request| request.scheduler().had_write_stall(took));
        let is_read = READ_METHODS.contains(&what) && what != "Txn";
        let may_wait_for_writes = !LOCAL_V2_METHODS.contains(&what) && (!is_read || apply * 2 >= took);
        warn!(
            request = what,
            client = request.map(|request| request.client().to_string()),
            { "queued-ms" } = ms(queued),
            { "took-ms" } = ms(took),
            { "log-sync-ms" } = ms(log_sync),
            { "apply-ms" } = ms(apply),
            { "rest-ms" } = ms(rest),
            { "log-sync-p99-ms" } = ms(log_sync_p99),
            { "not-told" } = suppressed,
            "slow request: {what} took {} ms: log sync up to {}, apply up to {}, peers and queues {}; p99 of this \
             member's log syncs {} ms; {}",
            ms(took),
            ms(log_sync),
            ms(apply),
            ms(rest),
            ms(log_sync_p99),
            if had_stall && may_wait_for_writes {
                WRITE_STALL_HINT
            } else {
                delay_cause_hint(what, took, queued, log_sync, apply)
            }
        );
    }

    /// Whether another line can be logged now. Returns the number of requests that were not logged since the last one.
    fn check_rate_limit(&self, now: Instant) -> Option<u64> {
        let mut second = self.window.lock();
        if second.began.is_none_or(|began| now.saturating_duration_since(began) >= Duration::from_secs(1)) {
            (second.began, second.lines) = (Some(now), 0);
        }
        if second.lines == LINES_MAX {
            second.suppressed += 1;
            return None;
        }
        second.lines += 1;
        Some(std::mem::take(&mut second.suppressed))
    }
}

/// What probably caused most of the delay, and what to do about it.
fn delay_cause_hint(
    what: &str,
    took: Duration,
    queued: Duration,
    log_sync: Duration,
    apply: Duration,
) -> &'static str {
    if queued * 2 >= took {
        "it waited for other large requests: `kvorumctl top` shows the queue and who uses it"
    } else if LOCAL_V2_METHODS.contains(&what) {
        "it may have listed many keys or large values: read a large directory in pages, with the parameters limit and after; \
         if not, check for large deletions and the load of this machine"
    } else if log_sync * 2 >= took {
        "the disk with this member's log is slow: use a faster disk, or a separate one with --wal-dir"
    } else if apply * 2 >= took {
        "applying took long: check for large transactions and ranges, and for other load on this machine's CPUs"
    } else if READ_METHODS.contains(&what) {
        "it may have read many keys or large values; if not, check the other members' disks, the network between the \
         members (etcd_network_peer_round_trip_time_seconds) and the load of this machine"
    } else {
        "neither log syncs nor applying took long: check the other members' disks, the network between the members \
         (etcd_network_peer_round_trip_time_seconds) and the load of this machine"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_above_rate_limit_are_counted_not_logged() {
        let (log, now) = (SlowLog::default(), Instant::now());
        let logged = (0..100).filter(|_| log.check_rate_limit(now).is_some()).count();
        assert_eq!(logged, LINES_MAX as usize);
        assert_eq!(log.check_rate_limit(now + Duration::from_secs(1)), Some(100 - u64::from(LINES_MAX)));
        assert_eq!(log.check_rate_limit(now + Duration::from_secs(1)), Some(0));
    }

    #[test]
    fn hint_names_slowest_stage() {
        let ms = Duration::from_millis;
        assert!(delay_cause_hint("GET", ms(412), ms(0), ms(398), ms(3)).starts_with("it may have listed"));
        assert!(delay_cause_hint("QGET", ms(412), ms(0), ms(3), ms(3)).starts_with("it may have read"));
        assert!(
            delay_cause_hint("Put", ms(412), ms(0), ms(398), ms(3))
                .starts_with("the disk with this member's log")
        );
        assert!(delay_cause_hint("Put", ms(412), ms(0), ms(3), ms(398)).starts_with("applying took long"));
        assert!(delay_cause_hint("Put", ms(412), ms(0), ms(3), ms(4)).starts_with("neither"));
        assert!(delay_cause_hint("Range", ms(412), ms(398), ms(3), ms(4)).starts_with("it waited for other"));
        assert!(
            delay_cause_hint("Range", ms(412), ms(0), ms(3), ms(4)).starts_with("it may have read many keys")
        );
    }
}
