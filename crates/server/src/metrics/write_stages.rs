//! Measures where the time of a write goes: waiting for this member's WAL, writing the WAL, waiting for a majority,
//! and waiting until it is applied.
//!
//! Each thread measures one write in [`SAMPLE_INTERVAL`], and every write that is traced. For all others, this only costs
//! incrementing a counter.
//!
//! INVARIANT: the four stages of a write add up to the time from the request to its outcome.

use std::cell::Cell;
use std::time::{Duration, Instant};

use telemetry::{Buckets, Histogram, Registry, Trace};
use types::Index;

use crate::metrics::wal_sync::RecentSyncs;

/// One write in this many is measured.
const SAMPLE_INTERVAL: u32 = 32;
/// So is every write that comes this long after the last measured one, or low rates would leave gaps.
const SAMPLE_GAP_MAX: Duration = Duration::from_millis(100);

thread_local! {
    /// The writes of this thread since the last measured one, and the time of that.
    static SAMPLED: Cell<Option<(u32, Instant)>> = const { Cell::new(None) };
}

/// The times of a measured write.
#[derive(Debug)]
pub(crate) struct RequestTimings {
    requested: Instant,
    record_commit: Option<Instant>,
    is_counted: bool,
    trace: Option<Trace>,
}

impl RequestTimings {
    /// For a write that is about to be proposed. `None` if it is not measured, as most are not.
    pub(crate) fn start_if_sampled() -> Option<Box<Self>> {
        let requested = Instant::now();
        let recent =
            SAMPLED.get().filter(|(count, at)| *count < SAMPLE_INTERVAL && requested - *at < SAMPLE_GAP_MAX);
        SAMPLED.set(Some(recent.map_or((1, requested), |(count, at)| (count + 1, at))));
        let (trace, is_counted) = (telemetry::current_trace(), recent.is_none());
        (is_counted || trace.is_some())
            .then(|| Box::new(Self { requested, record_commit: None, is_counted, trace }))
    }

    /// Records that a majority has the entry.
    pub(crate) fn record_commit(&mut self, now: Instant) {
        self.record_commit = Some(now);
    }
}

/// The durations of writes by stage.
#[derive(Clone)]
pub(crate) struct WriteStageHistograms {
    queue: Histogram,
    log: Histogram,
    peers: Histogram,
    apply: Histogram,
}

/// The durations of the four consecutive stages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct WriteStageDurations {
    queue: Duration,
    log: Duration,
    peers: Duration,
    apply: Duration,
}

impl WriteStageHistograms {
    pub(crate) fn new(registry: &Registry) -> Self {
        let stage = |stage| {
            let help = "For a sample of the writes: how long it waited for this member's log (queue), for the log's disk \
                        (log), for a majority (peers), and until it was applied (apply).";
            // 10 µs to 5 s.
            let buckets = Buckets::exponential(0.000_01, 2.0, 20);
            registry.histogram("kvorum_request_stage_duration_seconds", help, &[("stage", stage)], buckets)
        };
        Self { queue: stage("queue"), log: stage("log"), peers: stage("peers"), apply: stage("apply") }
    }

    /// Records a write whose entry was applied at `applied`.
    pub(crate) fn record(
        &self,
        timings: RequestTimings,
        index: Index,
        syncs: &RecentSyncs,
        applied: Instant,
    ) {
        let RequestTimings { requested, record_commit, is_counted, trace } = timings;
        let record_commit = record_commit.unwrap_or(applied);
        let sync = syncs.find_for_index(index, requested).map(|sync| (sync.began, sync.began + sync.took));
        let stages = split_into_stages(requested, sync, record_commit, applied);
        if is_counted {
            self.queue.record(stages.queue);
            self.log.record(stages.log);
            self.peers.record(stages.peers);
            self.apply.record(stages.apply);
        }
        if let Some(trace) = trace {
            let log = requested + stages.queue;
            let consensus = trace.span("consensus", requested, record_commit);
            consensus.span("log", log, log + stages.log);
            trace.span("apply", record_commit, applied);
        }
    }
}

/// Splits the time of a write into stages. A sync only counts as far as it lies between the request and the commit.
fn split_into_stages(
    requested: Instant,
    sync: Option<(Instant, Instant)>,
    committed: Instant,
    applied: Instant,
) -> WriteStageDurations {
    let within = |at: Instant| at.clamp(requested, committed.max(requested));
    let (began, ended) = sync.map_or((requested, requested), |(began, ended)| (within(began), within(ended)));
    WriteStageDurations {
        queue: began - requested,
        log: ended - began,
        peers: committed.saturating_duration_since(ended),
        apply: applied.saturating_duration_since(committed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stage_durations_add_up_to_total() {
        let zero = Instant::now();
        let at = |ms: u64| zero + Duration::from_millis(ms);
        let check = |sync: Option<(u64, u64)>, expect: [u64; 4]| {
            let sync = sync.map(|(began, ended)| (at(began), at(ended)));
            let stages = split_into_stages(at(10), sync, at(60), at(65));
            let [queue, log, peers, apply] = expect.map(Duration::from_millis);
            assert_eq!(stages, WriteStageDurations { queue, log, peers, apply });
            assert_eq!(stages.queue + stages.log + stages.peers + stages.apply, Duration::from_millis(55));
        };
        check(Some((12, 42)), [2, 30, 18, 5]);
        // The other members were faster.
        check(Some((12, 90)), [2, 48, 0, 5]);
        check(Some((70, 90)), [50, 0, 0, 5]);
        check(None, [0, 0, 50, 5]);
    }

    #[test]
    fn one_write_per_interval_is_sampled() {
        let followed =
            (0..SAMPLE_INTERVAL * 3).filter(|_| RequestTimings::start_if_sampled().is_some()).count();
        assert_eq!(followed, 3);
    }
}
