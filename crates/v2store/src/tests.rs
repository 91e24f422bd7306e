//! Tests of the whole keyspace: recorded sessions with a real etcd, random histories against a model, and rows on disk.

mod histories;
mod model;
mod recorded_sessions;
mod rows;
mod stored_history;

use backend::{Options, Store};
use types::v2::{Event, Expiry, Path, Timestamp, V2Error, Write};

use crate::V2Store;

/// The start time of all tests.
const EPOCH: Timestamp = Timestamp(1_795_132_800_000_000_000);

fn timestamp_at_ms(ms: i64) -> Timestamp {
    Timestamp(EPOCH.0 + ms * 1_000_000)
}

/// A keyspace on an in-memory file system that can be restarted.
struct Fixture {
    options: Options,
    store: Option<Store>,
    v2: V2Store,
}

impl Fixture {
    fn new() -> Self {
        let options = Options::in_memory();
        let store = Self::open(&options);
        let v2 = V2Store::open(&store).expect("open");
        Self { options, store: Some(store), v2 }
    }

    fn store(&self) -> &Store {
        self.store.as_ref().expect("the store is open")
    }

    /// Applies a write in a batch of its own.
    fn apply(&self, write: &Write, now: Timestamp) -> Result<Vec<Event>, V2Error> {
        self.apply_all(std::slice::from_ref(write), now).remove(0)
    }

    /// Applies writes in one batch. Refused writes must not stage anything.
    fn apply_all(&self, writes: &[Write], now: Timestamp) -> Vec<Result<Vec<Event>, V2Error>> {
        let mut batch = self.store().batch();
        let mut outcomes = Vec::new();
        for write in writes {
            let outcome = self.v2.apply(write, now, &mut batch);
            outcomes.push(outcome.map(|events| events.iter().map(|event| Event::clone(event)).collect()));
        }
        self.v2.stage(&mut batch);
        let is_refused = outcomes.iter().all(Result::is_err);
        assert!(!is_refused || batch.is_empty(), "refused writes staged something: {writes:?}");
        self.store().write(batch).expect("write");
        self.v2.keyspace.read().assert_counters();
        outcomes
    }

    /// The oldest index of the history, and its events.
    fn history(&self) -> (u64, Vec<Event>) {
        let keyspace = self.v2.keyspace.read();
        let history = keyspace.history();
        (history.oldest_index(), history.events().cloned().collect())
    }

    /// Loads the keyspace again, as at startup.
    fn reload(&mut self) {
        self.v2 = V2Store::open(self.store()).expect("open");
        self.v2.keyspace.read().assert_counters();
    }

    /// Closes the database and opens its files again.
    fn restart(&mut self) {
        let store = self.store.take().expect("the store is open");
        store.flush().expect("flush");
        store.close();
        self.store = Some(Self::open(&self.options));
        self.reload();
    }

    /// Empties the keyspace, which is much cheaper than creating a new database.
    fn clear(&mut self) {
        let mut batch = self.store().batch();
        batch.delete_range(backend::Family::V2, b"\0", b"0");
        batch.delete(backend::Family::Meta, crate::row::INDEX_KEY);
        self.store().write(batch).expect("write");
        self.reload();
        assert_eq!(self.v2.index(), crate::INDEX_FIRST);
    }

    fn open(options: &Options) -> Store {
        Store::open_in_memory(options).expect("open")
    }
}

fn set_request(path: &str, value: &'static str, expiry: Expiry) -> Write {
    Write::Set { path: Path::clean(path), value: value.into(), dir: false, expiry, refresh: false }
}
