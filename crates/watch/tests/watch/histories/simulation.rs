//! The simulated world: a keyspace, a hub, messages in flight between them, and readers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use backend::{Direction, Family, Options, Span, Store};
use bytes::Bytes;
use mvcc::{Changes, Mvcc};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use types::{DeleteRange, Key, KeyRange, LeaseId, Put, RangeEnd, Revision, Txn, TxnOp, WatchId, WatchSpec};
use watch::{FetchedHistory, HistoryFetch, Hub, Limits, Outbox, StreamId, TakeResult};

use crate::histories::check::{ModelHistory, ReplyCounts, StreamChecker};

enum HubInput {
    Changes(Changes),
    Lost,
    Compacted(Revision),
    Replaced(Arc<Mvcc>),
    Fetched(FetchedHistory),
    Create(StreamId, WatchSpec),
    Cancel(StreamId, WatchId),
    Progress(StreamId),
    Unblock(StreamId),
}

struct Client {
    id: StreamId,
    outbox: Arc<Outbox>,
    reader: StreamChecker,
    // Reads in one of this many steps.
    read_interval: u32,
}

pub(crate) struct Simulation {
    rng: StdRng,
    store: Arc<Store>,
    mvcc: Arc<Mvcc>,
    hub: Hub,
    limits: Limits,
    in_flight: VecDeque<HubInput>,
    fetch: Option<HistoryFetch>,
    clients: Vec<Client>,
    model: ModelHistory,
    now: Instant,
    unreleased: Option<Revision>,
    streams: u64,
    pub(crate) counts: ReplyCounts,
    pub(crate) lagged: usize,
}

fn open_in_memory_store() -> Arc<Store> {
    Arc::new(Store::open_in_memory(&Options::in_memory()).expect("open"))
}

fn put_request(key: &[u8], value: Bytes) -> Put {
    let key = Key::new(Bytes::copy_from_slice(key)).expect("not empty");
    Put { key, value, lease: LeaseId::NONE, prev_kv: false, ignore_value: false, ignore_lease: false }
}

impl Simulation {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let store = open_in_memory_store();
        let mvcc = Arc::new(Mvcc::open(Arc::clone(&store)).expect("open"));
        let limits = Limits {
            replies_max: 1 + rng.random_range(0..4),
            bytes_max: 1 + rng.random_range(0..2_000),
            piece_changes_max: 1 + rng.random_range(0..8),
            piece_bytes_max: 1 + rng.random_range(0..100),
            join_revisions_max: rng.random_range(0..4),
            progress_every: Duration::from_secs(5),
            ..Limits::default()
        };
        let hub = random_hub(&mvcc, limits, &mut rng);
        let mut sim = Self {
            rng,
            store,
            mvcc,
            hub,
            limits,
            in_flight: VecDeque::new(),
            fetch: None,
            clients: Vec::new(),
            model: ModelHistory::default(),
            now: Instant::now(),
            unreleased: None,
            streams: 0,
            counts: ReplyCounts::default(),
            lagged: 0,
        };
        sim.connect();
        sim
    }

    pub(crate) fn step(&mut self) {
        match self.rng.random_range(0..100) {
            0..35 => self.write_and_queue_changes(),
            35..37 => {
                self.compact();
                self.in_flight.push_back(HubInput::Compacted(self.mvcc.compacted_revision()));
            }
            37..40 => drop(self.mvcc.physical_compaction_step(100, usize::MAX).expect("swept")),
            40..50 => self.request_random_watch(),
            50..53 => self.request_cancel(),
            53..57 => self.request_progress(),
            57..60 => self.connect(),
            60 => self.disconnect_random_client(),
            61 => self.restart(),
            62 => self.install_snapshot(),
            63..75 => self.now += Duration::from_millis(self.rng.random_range(0..1_000)),
            _ => {}
        }
        for _ in 0..self.rng.random_range(0..4) {
            self.deliver_input();
        }
        if self.rng.random_ratio(1, 2) {
            self.read_history();
        }
        for at in (0..self.clients.len()).rev() {
            if self.rng.random_ratio(1, self.clients[at].read_interval) {
                self.read_client_replies(at);
            }
        }
    }

    /// Runs until nothing is in flight.
    pub(crate) fn run_until_idle(&mut self) {
        for client in 0..self.clients.len() {
            self.in_flight.push_back(HubInput::Progress(self.clients[client].id));
        }
        let mut quiet = 0;
        let mut rounds = 0;
        while quiet < 3 {
            rounds += 1;
            assert!(rounds < 100_000, "there is always something in flight");
            quiet += 1;
            if !self.in_flight.is_empty() || self.fetch.is_some() {
                quiet = 0;
            }
            self.deliver_input();
            self.read_history();
            for at in (0..self.clients.len()).rev() {
                if self.read_client_replies(at) {
                    quiet = 0;
                }
            }
        }
        assert_eq!(self.mvcc.history_start(), self.mvcc.compacted_revision(), "history stays retained");
        let counts = self.hub.counts();
        let revision = self.mvcc.revision().0;
        let early =
            self.clients.iter().filter(|client| client.reader.has_future_revision_watch(revision)).count();
        assert_eq!((counts.lagging, counts.owed), (0, early), "no watch lags once nothing is in flight");
        for client in &mut self.clients {
            client.reader.check_all_events_received(&self.model);
        }
        while !self.clients.is_empty() {
            self.close_client(0);
        }
        assert_eq!(self.hub.counts(), watch::HubCounts::default());
    }

    fn deliver_input(&mut self) {
        match self.in_flight.pop_front() {
            Some(HubInput::Changes(changes)) => self.hub.apply(changes).expect("undamaged"),
            Some(HubInput::Lost) => self.hub.on_changes_dropped(),
            Some(HubInput::Compacted(revision)) => self.unreleased = Some(revision),
            Some(HubInput::Replaced(mvcc)) => self.hub.replace_mvcc(mvcc),
            Some(HubInput::Fetched(fetched)) => self.hub.on_history_fetched(fetched).expect("undamaged"),
            Some(HubInput::Create(stream, spec)) => self.hub.create(stream, &spec, self.now),
            Some(HubInput::Cancel(stream, id)) => self.hub.cancel(stream, id),
            Some(HubInput::Progress(stream)) => self.hub.request_progress(stream),
            Some(HubInput::Unblock(stream)) => self.hub.unblock(stream),
            None => {}
        }
        self.unreleased.take_if(|compacted| self.hub.release_history(*compacted, None, self.now));
        self.hub.tick(self.now);
        self.hub.flush_progress();
        if self.fetch.is_none() {
            self.fetch = self.hub.next_fetch();
        }
        self.lagged += usize::from(self.hub.counts().lagging > 0);
    }

    fn read_history(&mut self) {
        if let Some(fetch) = self.fetch.take() {
            self.in_flight.push_back(HubInput::Fetched(fetch.run()));
        }
    }

    fn read_client_replies(&mut self, at: usize) -> bool {
        let client = &mut self.clients[at];
        let mut replies = VecDeque::new();
        let mut context = Context::from_waker(Waker::noop());
        match client.outbox.poll_take(&mut context, &mut replies) {
            Poll::Pending => return false,
            Poll::Ready(TakeResult::Ended(end)) => panic!("{end:?}"),
            Poll::Ready(TakeResult::Replies { room }) => {
                if room {
                    self.in_flight.push_back(HubInput::Unblock(client.id));
                }
            }
        }
        for mut reply in replies {
            if let Some(mut stored) = client.outbox.take_stored_events(&reply)
                && let watch::Body::Events { events, .. } = &mut reply.body
            {
                let pieces = std::iter::from_fn(|| stored.read(&self.mvcc).transpose());
                match pieces.collect::<Result<Vec<_>, _>>() {
                    Ok(pieces) if pieces.is_empty() => continue,
                    Ok(pieces) => *events = pieces.concat().into(),
                    // As at a member, this ends the stream.
                    Err(mvcc::ReadError::Compacted) => {
                        self.close_client(at);
                        return true;
                    }
                    Err(error) => panic!("{error}"),
                }
            }
            client.reader.check_reply(&reply, &self.model);
        }
        true
    }

    fn write_and_queue_changes(&mut self) {
        let changes = self.write_txns();
        if self.clients.is_empty() {
            return;
        }
        if self.rng.random_ratio(1, 20) {
            self.in_flight.push_back(HubInput::Lost);
        } else {
            self.in_flight.push_back(HubInput::Changes(changes));
        }
    }

    /// Writes a few transactions and publishes them together.
    fn write_txns(&mut self) -> Changes {
        let mvcc = Arc::clone(&self.mvcc);
        let mut writer = mvcc.begin_write();
        for _ in 0..=self.rng.random_range(0..3) {
            let revision = writer.revision().0 + 1;
            let mut txn = Txn::default();
            for number in 0..=self.rng.random_range(0..3) {
                // Each operation uses different keys, so that the order of operations is the order of events.
                let key = vec![b'a' + number, b'0' + self.rng.random_range(0..3)];
                if self.rng.random_ratio(1, 3) {
                    let end = Bytes::from(vec![b'a' + number, b'0' + self.rng.random_range(0..5)]);
                    let start = Key::new(key.clone().into()).expect("not empty");
                    let range = KeyRange::from_wire(start, end);
                    let doomed: Vec<Vec<u8>> =
                        self.model.keys.keys().filter(|key| range.contains(key)).cloned().collect();
                    for key in doomed {
                        self.model.delete(revision, &key);
                    }
                    txn.success.push(TxnOp::Delete(DeleteRange { range, prev_kv: false }));
                } else {
                    let value = vec![b'v'; self.rng.random_range(0..40)];
                    self.model.put(revision, &key, &value);
                    txn.success.push(TxnOp::Put(put_request(&key, value.into())));
                }
            }
            writer.txn(&txn, &|_| true).expect("done");
        }
        let mut batch = self.store.batch();
        writer.stage(&mut batch);
        self.store.write(batch).expect("written");
        writer.publish()
    }

    fn compact(&mut self) {
        let mvcc = Arc::clone(&self.mvcc);
        let target = mvcc.revision().0.saturating_sub(self.rng.random_range(0..8));
        let mut writer = mvcc.begin_write();
        if writer.compact(target as i64).is_ok() {
            let mut batch = self.store.batch();
            writer.stage(&mut batch);
            self.store.write(batch).expect("written");
            writer.publish();
            self.model.compacted = target;
        } else {
            drop(writer);
        }
        mvcc.physical_compaction_step(self.rng.random_range(0..20), usize::MAX).expect("swept");
    }

    fn connect(&mut self) {
        self.streams += 1;
        let (id, outbox) = (StreamId(self.streams), Arc::new(Outbox::default()));
        self.hub.open(id, Arc::clone(&outbox), false);
        let read_interval = [1, 1, 3, 20][self.rng.random_range(0..4)];
        self.clients.push(Client { id, outbox, reader: StreamChecker::default(), read_interval });
    }

    fn disconnect_random_client(&mut self) {
        if !self.clients.is_empty() {
            let at = self.rng.random_range(0..self.clients.len());
            self.close_client(at);
        }
    }

    fn close_client(&mut self, at: usize) {
        let client = self.clients.swap_remove(at);
        self.hub.close(client.id);
        let counts = client.reader.counts;
        self.counts.events += counts.events;
        self.counts.compacted += counts.compacted;
        self.counts.progress += counts.progress;
    }

    fn random_client(&mut self) -> Option<usize> {
        (!self.clients.is_empty()).then(|| self.rng.random_range(0..self.clients.len()))
    }

    fn request_random_watch(&mut self) {
        let Some(at) = self.random_client() else { return };
        let current = self.mvcc.revision().0;
        let start = match self.rng.random_range(0..3) {
            0 => None,
            1 => Some(Revision(1 + self.rng.random_range(0..current + 6))),
            _ => Some(Revision(current.saturating_sub(self.rng.random_range(0..10)).max(1))),
        };
        let start_key = vec![b'a' + self.rng.random_range(0..4), b'0' + self.rng.random_range(0..4)];
        let range = match self.rng.random_range(0..4) {
            0 => KeyRange::single(Key::new(start_key.into()).expect("not empty")),
            1 => KeyRange::all(),
            2 => KeyRange { start: start_key.into(), end: RangeEnd::Unbounded },
            _ => {
                let end = vec![b'a' + self.rng.random_range(0..5), b'0' + self.rng.random_range(0..4)];
                KeyRange { start: start_key.into(), end: RangeEnd::Before(end.into()) }
            }
        };
        let spec = WatchSpec {
            range,
            start,
            progress_notify: self.rng.random_ratio(1, 3),
            without_puts: self.rng.random_ratio(1, 5),
            without_deletes: self.rng.random_ratio(1, 5),
            prev_kv: self.rng.random_ratio(1, 2),
            fragment: self.rng.random_ratio(1, 5),
            id: self.rng.random_ratio(1, 6).then(|| WatchId(self.rng.random_range(0..6))),
        };
        let client = &mut self.clients[at];
        client.reader.record_request(spec.clone(), current);
        self.in_flight.push_back(HubInput::Create(client.id, spec));
    }

    fn request_cancel(&mut self) {
        let Some(at) = self.random_client() else { return };
        let ids = self.clients[at].reader.active_watch_ids();
        if !ids.is_empty() {
            let id = ids[self.rng.random_range(0..ids.len())];
            self.in_flight.push_back(HubInput::Cancel(self.clients[at].id, id));
        }
    }

    fn request_progress(&mut self) {
        if let Some(at) = self.random_client() {
            self.in_flight.push_back(HubInput::Progress(self.clients[at].id));
        }
    }

    /// Closes all connections and reopens the keyspace from the store.
    fn restart(&mut self) {
        while !self.clients.is_empty() {
            self.close_client(0);
        }
        self.in_flight.clear();
        self.fetch = None;
        self.mvcc = Arc::new(Mvcc::open(Arc::clone(&self.store)).expect("open"));
        self.hub = random_hub(&self.mvcc, self.limits, &mut self.rng);
    }

    /// Replaces the keyspace by a copy that received further changes without this member.
    fn install_snapshot(&mut self) {
        let store = open_in_memory_store();
        let mut batch = store.batch();
        for family in [Family::Meta, Family::Keys, Family::Revisions] {
            let mut rows = self.store.scan(family, &Span::default(), Direction::Forward);
            while let Some((key, value)) = rows.row() {
                batch.put(family, key, value);
                rows.step();
            }
        }
        store.write(batch).expect("written");
        self.store = Arc::clone(&store);
        self.mvcc = Arc::new(Mvcc::open(store).expect("open"));
        for _ in 0..self.rng.random_range(0..6) {
            self.write_txns();
            if self.rng.random_ratio(1, 4) {
                self.compact();
            }
        }
        self.in_flight.push_back(HubInput::Replaced(Arc::clone(&self.mvcc)));
    }
}

/// Every second one leaves most revisions with several changes in the history, and every second one retains it.
fn random_hub(mvcc: &Arc<Mvcc>, limits: Limits, rng: &mut StdRng) -> Hub {
    if rng.random() {
        mvcc.retain_history();
    }
    Hub::new(Arc::clone(mvcc), limits).with_revision_bytes_max(if rng.random() { 1 } else { usize::MAX })
}
