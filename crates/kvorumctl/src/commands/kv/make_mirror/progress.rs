//! The progress and lag of a mirror, as messages and as metrics.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use client::Client;
use proto::etcdserverpb::RangeRequest;
use tokio::time::{MissedTickBehavior, interval};

use crate::error::CliResult;
use crate::output::{eprint_line, print_line};

/// The interval for printing the number of keys, as in etcdctl.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// The interval and the timeout of requests for the source's revision.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of remembered source revisions. If the lag is longer, at least the age of the oldest one is
/// reported.
const PENDING_MAX: usize = 3600;

/// The progress of a mirror.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The number of keys written or deleted.
    written: AtomicU64,
    /// The number of repeated writes.
    retries: AtomicU64,
    /// The mirrored source revision; 0 until the first copy is complete.
    revision: AtomicI64,
    /// The last known revision of the source.
    source_revision: AtomicI64,
    copying: AtomicBool,
    /// Source revisions that are not mirrored yet, in order, with the time at which they were first seen.
    pending: Mutex<VecDeque<(i64, Instant)>>,
    /// When the source last told its revision, if it has failed to since. It may have taken any writes after that.
    unreachable_since: Mutex<Option<Instant>>,
}

impl Progress {
    /// Called when a copy starts.
    pub(super) fn start_copy(&self) {
        self.copying.store(true, Ordering::Relaxed);
    }

    /// Called when the copy is complete up to `revision` and changes are mirrored from then on.
    pub(super) fn start_following(&self, revision: i64) {
        self.copying.store(false, Ordering::Relaxed);
        self.set_mirrored_revision(revision);
    }

    /// Called when everything up to `revision` is mirrored.
    pub(super) fn set_mirrored_revision(&self, revision: i64) {
        self.revision.fetch_max(revision, Ordering::Relaxed);
    }

    /// Called when keys were written or deleted.
    pub(super) fn add_written_keys(&self, keys: u64) {
        self.written.fetch_add(keys, Ordering::Relaxed);
    }

    /// Called when a write is repeated.
    pub(super) fn add_retry(&self) {
        self.retries.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether anything was done.
    pub(super) fn has_progress(&self) -> bool {
        self.written.load(Ordering::Relaxed) > 0 || self.revision.load(Ordering::Relaxed) > 0
    }

    /// A message about the state in which the mirror stopped.
    pub(super) fn interrupted_message(&self, next: &str) -> String {
        let (written, at) = (self.written.load(Ordering::Relaxed), self.revision.load(Ordering::Relaxed));
        let state = if self.copying.load(Ordering::Relaxed) || at == 0 {
            "the copy is incomplete".to_owned()
        } else {
            format!("the destination has everything up to revision {at}")
        };
        format!("make-mirror stopped after writing or deleting {written} keys: {state}; {next}")
    }

    /// Prints the number of written keys periodically.
    pub(super) async fn print_count_periodically(&self) -> CliResult {
        let mut ticks = interval(REPORT_INTERVAL);
        ticks.tick().await;
        loop {
            ticks.tick().await;
            print_line(&self.written.load(Ordering::Relaxed).to_string())?;
        }
    }

    /// Requests the revision of the source periodically, and prints the progress.
    pub(super) async fn poll_source_revision(
        &self,
        source: &Client,
        request: RangeRequest,
        every: Duration,
    ) -> CliResult {
        let mut ticks = interval(POLL_INTERVAL);
        let (mut received, mut written) = (Instant::now(), 0);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut answered = Instant::now();
        loop {
            ticks.tick().await;
            let reply = source.call(request.clone(), Some(POLL_TIMEOUT)).await;
            if let Ok(reply) = &reply {
                answered = Instant::now();
                self.record_source_revision(reply.header.map_or(0, |header| header.revision), answered);
            }
            *self.unreachable_since.lock().expect("not poisoned") = reply.is_err().then_some(answered);
            if !every.is_zero() && received.elapsed() >= every {
                let now = self.written.load(Ordering::Relaxed);
                let rate = (now - written) as f64 / received.elapsed().as_secs_f64();
                eprint_line(&self.status_line(rate));
                (received, written) = (Instant::now(), now);
            }
        }
    }

    fn record_source_revision(&self, revision: i64, now: Instant) {
        self.source_revision.store(revision, Ordering::Relaxed);
        let mut pending = self.pending.lock().expect("not poisoned");
        let at = self.revision.load(Ordering::Relaxed);
        while pending.front().is_some_and(|(revision, _)| *revision <= at) {
            pending.pop_front();
        }
        if pending.back().is_none_or(|(known, _)| *known < revision)
            && pending.len() < PENDING_MAX
            && revision > at
        {
            pending.push_back((revision, now));
        }
    }

    /// How long the source has not answered, if its last answer is overdue.
    fn silence(&self) -> Option<Duration> {
        self.unreachable_since.lock().expect("not poisoned").map(|since| since.elapsed())
    }

    /// The lag: the number of revisions that are known to be missing, and the age of the oldest that may be.
    fn lag(&self) -> (i64, Duration) {
        let at = self.revision.load(Ordering::Relaxed);
        let behind = (self.source_revision.load(Ordering::Relaxed) - at).max(0);
        let pending = self.pending.lock().expect("not poisoned");
        let first = pending.iter().find(|(revision, _)| *revision > at);
        (behind, first.map(|(_, when)| when.elapsed()).max(self.silence()).unwrap_or_default())
    }

    fn status_line(&self, rate: f64) -> String {
        let (written, at) = (self.written.load(Ordering::Relaxed), self.revision.load(Ordering::Relaxed));
        if self.copying.load(Ordering::Relaxed) || at == 0 {
            return format!("copying: {written} keys written, {rate:.0} keys/s");
        }
        let (behind, since) = self.lag();
        let lag = match (self.silence(), behind) {
            (Some(silence), _) => {
                format!("lag unknown: the source has not answered for {:.1}s", silence.as_secs_f64())
            }
            (None, 0) => "up to date".to_owned(),
            (None, behind) => format!("{behind} revisions behind, for {:.1}s", since.as_secs_f64()),
        };
        format!("following: {written} keys written or deleted, {rate:.0} keys/s, at revision {at}, {lag}")
    }

    pub(super) fn metrics(&self) -> String {
        let (behind, since) = self.lag();
        let metric = |name: &str, kind: &str, help: &str, value: String| {
            format!(
                "# HELP kvorumctl_mirror_{name} {help}\n# TYPE kvorumctl_mirror_{name} {kind}\nkvorumctl_mirror_{name} {value}\n"
            )
        };
        [
            metric(
                "keys_written_total",
                "counter",
                "Keys written or deleted at the destination.",
                self.written.load(Ordering::Relaxed).to_string(),
            ),
            metric(
                "repeated_writes_total",
                "counter",
                "Writes that were retried.",
                self.retries.load(Ordering::Relaxed).to_string(),
            ),
            metric(
                "copying",
                "gauge",
                "1 while the initial copy is in progress.",
                u8::from(self.copying.load(Ordering::Relaxed)).to_string(),
            ),
            metric(
                "revision",
                "gauge",
                "The source revision up to which everything is mirrored.",
                self.revision.load(Ordering::Relaxed).to_string(),
            ),
            metric(
                "source_revision",
                "gauge",
                "The current revision of the source.",
                self.source_revision.load(Ordering::Relaxed).to_string(),
            ),
            metric(
                "source_up",
                "gauge",
                "0 while the source does not answer.",
                u8::from(self.silence().is_none()).to_string(),
            ),
            metric("lag_revisions", "gauge", "Revisions not mirrored yet.", behind.to_string()),
            metric(
                "lag_seconds",
                "gauge",
                "The age of the oldest change that is not mirrored yet, or the time since the source last answered.",
                format!("{:.3}", since.as_secs_f64()),
            ),
        ]
        .concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_age_of_oldest_unmirrored_revision() {
        let (progress, now) = (Progress::default(), Instant::now());
        progress.start_following(10);
        progress.record_source_revision(10, now);
        assert_eq!(progress.lag(), (0, Duration::ZERO));
        progress.record_source_revision(
            12,
            now.checked_sub(Duration::from_secs(5)).expect("the clock has run that long"),
        );
        progress.record_source_revision(15, now);
        let (behind, since) = progress.lag();
        assert!(behind == 5 && since >= Duration::from_secs(5), "{behind} {since:?}");
        progress.set_mirrored_revision(12);
        assert!(progress.lag().0 == 3 && progress.lag().1 < Duration::from_secs(5));
        progress.set_mirrored_revision(15);
        assert_eq!(progress.lag(), (0, Duration::ZERO));
        assert!(progress.metrics().contains("\nkvorumctl_mirror_revision 15\n"));
    }

    #[test]
    fn silent_source_counts_as_lag() {
        let progress = Progress::default();
        progress.start_following(10);
        assert!(progress.status_line(0.0).ends_with("up to date"));
        *progress.unreachable_since.lock().expect("not poisoned") =
            Instant::now().checked_sub(Duration::from_secs(5));
        assert!(progress.lag().1 >= Duration::from_secs(5));
        assert!(progress.status_line(0.0).contains("lag unknown"));
        assert!(progress.metrics().contains("\nkvorumctl_mirror_source_up 0\n"));
    }
}
