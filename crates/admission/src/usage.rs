//! The clients and key prefixes that have caused most work lately.
//!
//! A full table evicts its lighter half. So a heavy entry stays, and its figures lack at most its first requests.
//!
//! INVARIANT: the memory does not depend on the number of clients or keys.

use std::hash::Hash;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use crate::client::ClientIdentity;

/// The entries of one table. With so few, keys that are chosen to collide do no harm.
const ENTRIES_MAX: usize = 256;
/// Usage is kept for the current period and the one before.
const PERIOD: Duration = Duration::from_secs(30);
/// Threads record into different tables, so that they do not compete for a lock.
const STRIPES: usize = 8;
const PREFIX_BYTES_MAX: usize = 64;

thread_local! {
    static STRIPE: usize = {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        NEXT.fetch_add(1, Ordering::Relaxed) % STRIPES
    };
}

/// What requests have cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Calls and streams.
    pub requests: u64,
    /// Bytes of their bodies.
    pub received_bytes: u64,
    /// Bytes of their responses.
    pub sent_bytes: u64,
    /// Their time on the threads for reads and scans.
    pub read_time: Duration,
    /// Their time in queues.
    pub wait_time: Duration,
}

impl Usage {
    /// Roughly the processor time, in nanoseconds.
    pub fn weight(&self) -> u128 {
        const REQUEST_NS: u128 = 50_000;
        const RECEIVED_BYTE_NS: u128 = 8;
        const SENT_BYTE_NS: u128 = 2;
        u128::from(self.requests) * REQUEST_NS
            + u128::from(self.received_bytes) * RECEIVED_BYTE_NS
            + u128::from(self.sent_bytes) * SENT_BYTE_NS
            + self.read_time.as_nanos()
    }

    fn accumulate(&mut self, more: Self) {
        self.requests += more.requests;
        self.received_bytes += more.received_bytes;
        self.sent_bytes += more.sent_bytes;
        self.read_time += more.read_time;
        self.wait_time += more.wait_time;
    }
}

/// The first two directories of a key, such as `/registry/pods/`, or the key itself if it is in none. At most 64 bytes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyPrefix {
    bytes: [u8; PREFIX_BYTES_MAX],
    length: u8,
    is_v2: bool,
}

impl KeyPrefix {
    /// The prefix of a v3 key.
    pub fn from_key(key: &[u8]) -> Self {
        let key = &key[..key.len().min(PREFIX_BYTES_MAX)];
        let slashes = key.iter().enumerate().skip(1).filter(|(_, byte)| **byte == b'/');
        let length = slashes.take(2).last().map_or(key.len(), |(at, _)| at + 1);
        let mut bytes = [0; PREFIX_BYTES_MAX];
        bytes[..length].copy_from_slice(&key[..length]);
        Self { bytes, length: length as u8, is_v2: false }
    }

    /// The prefix of a v2 path.
    pub fn from_v2_path(path: &str) -> Self {
        Self { is_v2: true, ..Self::from_key(path.as_bytes()) }
    }

    /// Its bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }

    /// Whether it belongs to the v2 keyspace.
    pub fn is_v2(&self) -> bool {
        self.is_v2
    }
}

/// Usage by client and by prefix, heaviest first.
#[derive(Clone, Debug)]
pub struct TopUsage {
    /// The time that the figures cover, up to now.
    pub period: Duration,
    /// By client.
    pub clients: Vec<(ClientIdentity, Usage)>,
    /// By prefix.
    pub prefixes: Vec<(KeyPrefix, Usage)>,
}

pub(crate) struct UsageTable {
    began: Instant,
    /// Each has the periods with even and with odd numbers.
    stripes: [Mutex<[PeriodUsage; 2]>; STRIPES],
}

#[derive(Default)]
struct PeriodUsage {
    number: u64,
    clients: FxHashMap<ClientIdentity, Usage>,
    prefixes: FxHashMap<KeyPrefix, Usage>,
}

impl UsageTable {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), stripes: Default::default() }
    }

    pub(crate) fn record_usage(&self, client: &ClientIdentity, prefix: Option<&KeyPrefix>, usage: Usage) {
        self.record_usage_at(self.began.elapsed(), client, prefix, usage);
    }

    pub(crate) fn top_usage(&self, rows_max: usize) -> TopUsage {
        self.top_usage_at(self.began.elapsed(), rows_max)
    }

    fn record_usage_at(
        &self,
        now: Duration,
        client: &ClientIdentity,
        prefix: Option<&KeyPrefix>,
        usage: Usage,
    ) {
        let number = now.as_secs() / PERIOD.as_secs();
        // A thread that is exiting may not have a stripe any more.
        let mut periods = self.stripes[STRIPE.try_with(|stripe| *stripe).unwrap_or_default()].lock();
        let period = &mut periods[(number % 2) as usize];
        if period.number != number {
            *period = PeriodUsage { number, ..PeriodUsage::default() };
        }
        add_usage_bounded(&mut period.clients, client, usage);
        if let Some(prefix) = prefix {
            add_usage_bounded(&mut period.prefixes, prefix, usage);
        }
    }

    fn top_usage_at(&self, now: Duration, rows_max: usize) -> TopUsage {
        let first = (now.as_secs() / PERIOD.as_secs()).saturating_sub(1);
        let (mut clients, mut prefixes) = (Vec::new(), Vec::new());
        for stripe in &self.stripes {
            for period in stripe.lock().iter().filter(|period| period.number >= first) {
                clients.extend(period.clients.clone());
                prefixes.extend(period.prefixes.clone());
            }
        }
        let period = now.saturating_sub(Duration::from_secs(first * PERIOD.as_secs()));
        TopUsage {
            period,
            clients: rank_by_weight(clients, rows_max),
            prefixes: rank_by_weight(prefixes, rows_max),
        }
    }
}

fn add_usage_bounded<K: Clone + Eq + Hash>(table: &mut FxHashMap<K, Usage>, key: &K, usage: Usage) {
    if let Some(sum) = table.get_mut(key) {
        return sum.accumulate(usage);
    }
    if table.len() == ENTRIES_MAX {
        let mut entries: Vec<_> = table.drain().collect();
        entries.select_nth_unstable_by_key(ENTRIES_MAX / 2, |(_, usage)| usage.weight());
        table.extend(entries.drain(ENTRIES_MAX / 2..));
    }
    table.insert(key.clone(), usage);
}

/// Adds up the entries with the same key, and returns the heaviest.
fn rank_by_weight<K: Eq + Hash>(entries: Vec<(K, Usage)>, rows_max: usize) -> Vec<(K, Usage)> {
    let mut sums = std::collections::HashMap::<K, Usage>::new();
    for (key, usage) in entries {
        sums.entry(key).or_default().accumulate(usage);
    }
    let mut rows: Vec<_> = sums.into_iter().collect();
    rows.sort_unstable_by_key(|(_, usage)| std::cmp::Reverse(usage.weight()));
    rows.truncate(rows_max);
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Usage = Usage {
        requests: 1,
        received_bytes: 0,
        sent_bytes: 0,
        read_time: Duration::ZERO,
        wait_time: Duration::ZERO,
    };

    #[test]
    fn prefix_has_at_most_two_directories() {
        let long = "k".repeat(100);
        for (key, prefix) in [
            ("/registry/pods/default/a", "/registry/pods/"),
            ("/service/leader", "/service/"),
            ("app/a/b", "app/a/"),
            ("/key", "/key"),
            ("", ""),
            (&long, &long[..PREFIX_BYTES_MAX]),
        ] {
            assert_eq!(KeyPrefix::from_key(key.as_bytes()).as_bytes(), prefix.as_bytes());
        }
    }

    #[test]
    fn heavy_prefix_is_not_evicted_by_light_ones() {
        let (table, heavy) = (UsageTable::new(), KeyPrefix::from_key(b"heavy/"));
        for number in 0..10_000_u32 {
            let light = KeyPrefix::from_key(number.to_string().as_bytes());
            table.record_usage_at(
                Duration::ZERO,
                &ClientIdentity::Local,
                Some(if number % 10 == 0 { &heavy } else { &light }),
                ONE,
            );
        }
        let TopUsage { clients, prefixes, .. } = table.top_usage_at(Duration::ZERO, usize::MAX);
        assert_eq!(prefixes[0], (heavy, Usage { requests: 1000, ..ONE }));
        assert!(prefixes.len() <= ENTRIES_MAX);
        assert_eq!(clients, [(ClientIdentity::Local, Usage { requests: 10_000, ..ONE })]);
    }

    #[test]
    fn usage_expires_after_two_periods() {
        let table = UsageTable::new();
        let requests = |now| table.top_usage_at(now, 1).clients.first().map(|(_, usage)| usage.requests);
        for number in 0..3 {
            table.record_usage_at(PERIOD * number, &ClientIdentity::Local, None, ONE);
        }
        assert_eq!([2, 3, 4].map(|number| requests(PERIOD * number)), [Some(2), Some(1), None]);
        assert_eq!(table.top_usage_at(PERIOD * 5 / 2, 1).period, PERIOD * 3 / 2);
    }
}
