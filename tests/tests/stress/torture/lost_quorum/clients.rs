//! One client for each member, which reads and writes whenever that member answers, and the checks of what they see.
//!
//! A history is known by its generation: the number of recoveries before it, which a revision or a v2 index shows. Those
//! of a history stay below the value that the revision clock has when the next recovery begins, and the next history starts above it.
//!
//! INVARIANT: an answer is checked only against what was known before its request was sent.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ::tests::Client;
use ::tests::client::{lazy_channel, runtime};
use ::tests::v2::V2Client;
use anyhow::Context as _;
use parking_lot::Mutex;
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::kv_client::KvClient;
use proto::mvccpb::KeyValue;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_INTERVAL: Duration = Duration::from_millis(40);
/// A client reads all keys once in this many writes.
const FULL_READ_EVERY: u64 = 8;

/// A revision with its key. Clients write each key once.
pub(super) type Write = (u64, String);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Violation {
    ReusedRevision,
    ReusedV2Index,
    MissingWrite,
    OldHistoryServed,
}

#[derive(Default)]
struct Ledger {
    /// By member, in the order of the answers.
    acknowledged: BTreeMap<usize, Vec<Write>>,
    /// What every later generation must have.
    kept: BTreeSet<Write>,
    /// Whatever a client has seen, acknowledged or not.
    keys_by_revision: BTreeMap<u64, String>,
    keys_by_v2_index: BTreeMap<u64, String>,
    /// The first one of each kind.
    violations: BTreeMap<Violation, String>,
}

impl Ledger {
    fn report(&mut self, violation: Violation, text: String) {
        self.violations.entry(violation).or_insert(text);
    }

    fn record_revision(&mut self, (revision, key): &Write) {
        let first = self.keys_by_revision.entry(*revision).or_insert_with(|| key.clone());
        if first != key {
            let text = format!("revision {revision} has written {first} and {key}");
            self.report(Violation::ReusedRevision, text);
        }
    }

    fn record_v2_index(&mut self, index: u64, key: &str) {
        if let Some(first) = self.keys_by_v2_index.insert(index, key.to_owned()) {
            self.report(Violation::ReusedV2Index, format!("index {index} has written {first} and {key}"));
        }
    }
}

/// What the clients share.
#[derive(Default)]
pub(super) struct Clients {
    ledger: Mutex<Ledger>,
    /// The value of the revision clock before each recovery.
    recoveries: Mutex<Vec<u64>>,
    next_key: AtomicU64,
    is_stopped: AtomicBool,
}

/// Why the member in `data_dir` is fenced; empty if it is not.
pub(super) fn verdict(data_dir: &Path) -> String {
    fs::read_to_string(data_dir.join("member/fenced")).unwrap_or_default().trim().to_owned()
}

/// What a member answers to a read of all keys.
pub(super) struct Keys {
    pub(super) revision: u64,
    pairs: Vec<KeyValue>,
}

impl Keys {
    /// The writes that have created them.
    pub(super) fn writes(&self) -> BTreeSet<Write> {
        self.pairs.iter().map(|pair| (pair.create_revision as u64, key_of(pair))).collect()
    }
}

fn key_of(pair: &KeyValue) -> String {
    String::from_utf8_lossy(&pair.key).into_owned()
}

pub(super) fn read(address: SocketAddr, serializable: bool, count_only: bool) -> anyhow::Result<Keys> {
    let (key, range_end) = ("key-".into(), "key.".into());
    let request = RangeRequest { key, range_end, serializable, count_only, ..RangeRequest::default() };
    let mut client = KvClient::new(lazy_channel(address, REQUEST_TIMEOUT)?);
    let reply = runtime().block_on(client.range(request))?.into_inner();
    let revision = reply.header.context("a reply has no header")?.revision;
    Ok(Keys { revision: revision as u64, pairs: reply.kvs })
}

impl Clients {
    /// Begins a generation. Returns the value of the revision clock, which its history must exceed.
    pub(super) fn expect_recovery(&self) -> u64 {
        let now = ::tests::revision_clock::now();
        self.recoveries.lock().push(now);
        now
    }

    /// The generation of a revision or a v2 index.
    pub(super) fn generation_of(&self, position: u64) -> u64 {
        self.recoveries.lock().partition_point(|began| *began <= position) as u64
    }

    /// Runs the client of one member until [`Self::stop`].
    pub(super) fn run(&self, number: usize, address: SocketAddr, data_dir: &Path) -> anyhow::Result<()> {
        let (v3, mut v2) =
            (Client::with_timeout(address, REQUEST_TIMEOUT)?, V2Client::new(&[address], REQUEST_TIMEOUT));
        // The newest generation that the member has served, and the oldest that it may still serve.
        let (mut served, mut oldest) = (0, 0);
        for turn in (0_u64..).take_while(|_| !self.is_stopped.load(Ordering::Relaxed)) {
            let key = format!("key-{:08}", self.next_key.fetch_add(1, Ordering::Relaxed));
            let mut check = |what: &str, needs_quorum: bool, request: &mut dyn FnMut() -> Option<u64>| {
                if matches!(verdict(data_dir).as_str(), "superseded" | "rejoining") {
                    oldest = served + 1;
                }
                let Some(generation) = request() else { return };
                // A member leaves Raft before it records the verdict, and closes its client port just after that.
                if generation < served || needs_quorum && generation < oldest {
                    let text = format!("m{} answers {what} in generation {generation}", number + 1);
                    self.ledger.lock().report(Violation::OldHistoryServed, text);
                }
                served = served.max(generation);
            };
            check("a put", true, &mut || self.put(number, &v3, &key));
            check("a v2 put", true, &mut || self.put_v2(&mut v2, &key));
            check("a serializable read", false, &mut || {
                Some(self.generation_of(read(address, true, true).ok()?.revision))
            });
            if turn % FULL_READ_EVERY == 0 {
                check("a read", true, &mut || self.check_all_keys(number, address));
            }
            // Reason to sleep: limits the rate, so that the clients do not starve the members.
            std::thread::sleep(REQUEST_INTERVAL);
        }
        Ok(())
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// Reads all keys, which must include the acknowledged writes of that generation, and what the earlier ones have to keep.
    /// Returns the generation, or `None` if the member does not serve.
    pub(super) fn check_all_keys(&self, number: usize, address: SocketAddr) -> Option<u64> {
        let (acknowledged, kept) = (self.acknowledged(), self.ledger.lock().kept.clone());
        let keys = read(address, false, false).ok()?;
        let (generation, found) = (self.generation_of(keys.revision), keys.writes());
        let own = acknowledged.iter().filter(|(revision, _)| self.generation_of(*revision) == generation);
        let inherited = kept.iter().filter(|(revision, _)| self.generation_of(*revision) < generation);
        let missing: Vec<_> = inherited.chain(own).filter(|write| !found.contains(write)).collect();
        let mut ledger = self.ledger.lock();
        if let Some(first) = missing.first() {
            let text = format!("m{} lacks {} writes, such as {first:?}", number + 1, missing.len());
            ledger.report(Violation::MissingWrite, text);
        }
        for pair in &keys.pairs {
            // A recovery writes the keys of the uncommitted entries again, all at one revision.
            let written = if pair.version == 1 { key_of(pair) } else { "the keys of a recovery".to_owned() };
            ledger.record_revision(&(pair.mod_revision as u64, written));
        }
        Some(generation)
    }

    /// All writes that were acknowledged so far.
    pub(super) fn acknowledged(&self) -> Vec<Write> {
        self.ledger.lock().acknowledged.values().flatten().cloned().collect()
    }

    /// How many writes these members have acknowledged.
    pub(super) fn count_acknowledged(&self, members: &[usize]) -> usize {
        let ledger = self.ledger.lock();
        members.iter().filter_map(|number| ledger.acknowledged.get(number)).map(Vec::len).sum()
    }

    /// The key of the last write that a member has acknowledged in this generation.
    pub(super) fn last_key(&self, number: usize, generation: u64) -> Option<String> {
        let ledger = self.ledger.lock();
        let last = ledger
            .acknowledged
            .get(&number)?
            .iter()
            .rfind(|(revision, _)| self.generation_of(*revision) == generation);
        last.map(|(_, key)| key.clone())
    }

    /// Demands these writes from every later generation.
    pub(super) fn require(&self, writes: impl IntoIterator<Item = Write>) {
        self.ledger.lock().kept.extend(writes);
    }

    pub(super) fn violations(&self) -> BTreeMap<Violation, String> {
        self.ledger.lock().violations.clone()
    }

    fn put(&self, number: usize, client: &Client, key: &str) -> Option<u64> {
        let write = (client.put(key, "value").ok()? as u64, key.to_owned());
        let (generation, mut ledger) = (self.generation_of(write.0), self.ledger.lock());
        ledger.record_revision(&write);
        ledger.acknowledged.entry(number).or_default().push(write);
        Some(generation)
    }

    fn put_v2(&self, client: &mut V2Client, key: &str) -> Option<u64> {
        let response = client.request("PUT", "/last", &[("value", key)]).ok()?;
        let index = (response.status < 300).then(|| response.modified_index())?;
        self.ledger.lock().record_v2_index(index, key);
        Some(self.generation_of(index))
    }
}
