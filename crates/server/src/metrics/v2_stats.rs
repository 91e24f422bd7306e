//! The numbers for `/v2/stats`: counted where things happen, and collected on request.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{AppendRates, KeyspaceStats, Latency, OpCounts};
use parking_lot::Mutex;
use types::MemberId;
use types::v2::{Action, Event};

/// The counters.
#[derive(Default)]
pub(crate) struct V2StatsCounters {
    appends_received: Mutex<AppendSamples>,
    appends_sent: Mutex<AppendSamples>,
    latencies: Mutex<Vec<(MemberId, Latency)>>,
    keyspace_stats: Mutex<KeyspaceStats>,
}

/// The rates are those of the last so many messages, as in etcd.
const SAMPLES_MAX: usize = 200;

/// Messages with log entries in one direction.
#[derive(Default)]
struct AppendSamples {
    count: u64,
    /// Time and size of the last ones, newest first.
    samples: VecDeque<(Instant, usize)>,
}

impl AppendSamples {
    fn add(&mut self, bytes: usize) {
        self.count += 1;
        self.samples.truncate(SAMPLES_MAX - 1);
        self.samples.push_front((Instant::now(), bytes));
    }

    fn rates(&self) -> AppendRates {
        let mut rates = AppendRates::default();
        if let (Some((newest, _)), Some((oldest, _))) = (self.samples.front(), self.samples.back())
            && newest > oldest
            && newest.elapsed() <= Duration::from_secs(1)
        {
            let seconds = (*newest - *oldest).as_secs_f64();
            rates.messages = self.samples.len() as f64 / seconds;
            rates.bytes = self.samples.iter().map(|(_, bytes)| bytes).sum::<usize>() as f64 / seconds;
        }
        rates
    }
}

impl V2StatsCounters {
    pub(crate) fn count_append_received(&self, bytes: usize) {
        self.appends_received.lock().add(bytes);
    }

    pub(crate) fn count_append_sent(&self, bytes: usize) {
        self.appends_sent.lock().add(bytes);
    }

    /// The numbers of sent and of received messages with log entries.
    pub(crate) fn append_counts(&self) -> (u64, u64) {
        let sent = self.appends_sent.lock().count;
        (sent, self.appends_received.lock().count)
    }

    pub(crate) fn peer_latency(&self, peer: MemberId) -> Latency {
        self.latencies
            .lock()
            .iter()
            .find(|(id, _)| *id == peer)
            .map_or_else(Latency::default, |(_, known)| *known)
    }

    pub(crate) fn keyspace_stats(&self) -> KeyspaceStats {
        *self.keyspace_stats.lock()
    }

    /// See [`api::StatusApi::append_rates`].
    pub(crate) fn append_rates(&self) -> (AppendRates, AppendRates) {
        let sent = self.appends_sent.lock().rates();
        (sent, self.appends_received.lock().rates())
    }

    pub(crate) fn record_round_trip(&self, peer: MemberId, after: Duration) {
        let mut known = self.latencies.lock();
        let at = known.iter().position(|(id, _)| *id == peer).unwrap_or_else(|| {
            known.push((peer, Latency::default()));
            known.len() - 1
        });
        if let Some((_, latency)) = known.get_mut(at) {
            latency.add(after.as_secs_f64() * 1000.0);
        }
    }

    /// Counts a read on this member.
    pub(crate) fn count_read(&self, found: bool) {
        count_outcome(&mut self.keyspace_stats.lock().gets, found);
    }

    /// Counts applied writes, whichever member received the request.
    pub(crate) fn count_applied_writes(&self, events: &[Arc<Event>]) {
        let mut keyspace = self.keyspace_stats.lock();
        for event in events {
            match event.action {
                Action::Get => {}
                Action::Set => keyspace.sets.done += 1,
                Action::Create => keyspace.creates.done += 1,
                Action::Update => keyspace.updates.done += 1,
                Action::Delete => keyspace.deletes.done += 1,
                Action::CompareAndSwap => keyspace.compare_and_swaps.done += 1,
                Action::CompareAndDelete => keyspace.compare_and_deletes.done += 1,
                Action::Expire => keyspace.expired += 1,
            }
        }
    }

    /// Counts a write that the keyspace rejected, whichever member received the request.
    pub(crate) fn count_rejected_write(&self, write: Action) {
        let mut keyspace = self.keyspace_stats.lock();
        let tally = match write {
            Action::Set => &mut keyspace.sets,
            Action::Create => &mut keyspace.creates,
            Action::Update => &mut keyspace.updates,
            Action::Delete => &mut keyspace.deletes,
            Action::CompareAndSwap => &mut keyspace.compare_and_swaps,
            Action::CompareAndDelete => &mut keyspace.compare_and_deletes,
            Action::Get | Action::Expire => return,
        };
        tally.refused += 1;
    }
}

fn count_outcome(tally: &mut OpCounts, done: bool) {
    if done {
        tally.done += 1;
    } else {
        tally.refused += 1;
    }
}
