//! Random histories: the keyspace and a simple model must give the same answers, with compactions, sweeps of any size,
//! spills, restarts, and crashes that lose unflushed data and replay the log.
//!
//! Every failure reports its seed; `run_history(seed)` repeats it.

mod generator;
pub(crate) mod model;

use std::sync::Arc;

use backend::{Family, Options, Store};
use generator::{random_query, random_read_txn, random_request};
use model::{Model, Reply, Request};
use mvcc::{IndexPart, KeyIndexLoader, Mvcc, ReadError, RequestError, WriteError, Writer};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use types::{RangeQuery, Revision};

/// The test's own position, which is part of every batch like the applied index of a member.
const APPLIED: &[u8] = b"test/applied";

/// A member: its files, the open keyspace, and the log from which it can be recovered.
struct TestMember {
    options: Options,
    mvcc: Option<(Mvcc, Arc<Store>)>,
    log: Vec<(Request, Result<Reply, RequestError>)>,
    inventory: Option<IndexDump>,
}

/// An inventory, complete or in progress.
struct IndexDump {
    after: Revision,
    until: Revision,
    next: Option<Vec<u8>>,
    keys: Vec<u8>,
}

impl TestMember {
    fn new() -> Self {
        let mut member = Self { options: Options::in_memory(), mvcc: None, log: Vec::new(), inventory: None };
        member.open();
        member
    }

    fn mvcc(&self) -> &Mvcc {
        &self.mvcc.as_ref().expect("a member is open between two steps").0
    }

    fn store(&self) -> &Arc<Store> {
        &self.mvcc.as_ref().expect("a member is open between two steps").1
    }

    fn open(&mut self) {
        let store = Arc::new(Store::open_in_memory(&self.options).expect("open the store"));
        self.open_with_store(store);
    }

    /// Reopens only the keyspace, not the store.
    fn reopen(&mut self) {
        let store = Arc::clone(self.store());
        self.open_with_store(store);
    }

    /// Uses the inventory if it is complete and valid.
    fn open_with_store(&mut self, store: Arc<Store>) {
        let inventory = self.inventory.as_ref().filter(|listed| listed.next.is_none()).and_then(|listed| {
            let mut inventory = KeyIndexLoader::begin(&store, listed.after, listed.until).expect("whole")?;
            assert!(inventory.add_keys(&listed.keys), "a listed inventory is valid");
            Some(inventory)
        });
        let read = |parts: Vec<IndexPart<'_>>| parts.into_iter().map(IndexPart::read).collect();
        let mvcc = Mvcc::open_with_index_loader(Arc::clone(&store), inventory, 1, read, &mut |_, _| {});
        self.mvcc = Some((mvcc.expect("open the keyspace"), store));
    }

    /// Starts an inventory, or continues it from the last key. Keys may have changed in the meantime.
    fn dump_index(&mut self, keys_max: usize) {
        let mvcc = &self.mvcc.as_ref().expect("a member is open between two steps").0;
        let now = mvcc.revision();
        let begun = self.inventory.take().filter(|listed| listed.next.is_some());
        let mut listed =
            begun.unwrap_or(IndexDump { after: now, until: now, next: Some(Vec::new()), keys: Vec::new() });
        listed.next = listed.next.and_then(|from| mvcc.list_keys(&from, keys_max, &mut listed.keys));
        listed.until = now;
        self.inventory = Some(listed);
    }

    /// Loses all unflushed data. The log is replayed from there, in different batches, and must give the same answers.
    fn crash(&mut self, rng: &mut StdRng) {
        self.mvcc = None;
        self.open();
        let applied = self
            .store()
            .get(Family::Meta, APPLIED)
            .expect("get")
            .map_or(0, |row| u64::from_be_bytes(row.as_ref().try_into().expect("eight bytes")) as usize);
        let lost: Vec<_> = self.log.drain(applied..).collect();
        let mut lost = lost.into_iter().peekable();
        while lost.peek().is_some() {
            let run: Vec<_> = lost.by_ref().take(1 + rng.random_range(0..4)).collect();
            let requests: Vec<Request> = run.iter().map(|(request, _)| request.clone()).collect();
            let replies = self.write(&requests, |_| {});
            for ((request, before), again) in run.into_iter().zip(replies) {
                assert_eq!(again, before, "applied again: {request:?}");
            }
        }
    }

    /// Applies requests in one batch.
    fn write(
        &mut self,
        requests: &[Request],
        mut unpublished: impl FnMut(&mut Writer<'_>),
    ) -> Vec<Result<Reply, RequestError>> {
        let (mvcc, store) = self.mvcc.as_ref().expect("a member is open between two steps");
        let mut writer = mvcc.begin_write();
        writer.spill_above([0, 800, 3000, usize::MAX][self.log.len() % 4], &drop);
        let mut replies = Vec::new();
        for request in requests {
            replies.push(apply_request(&mut writer, request));
            unpublished(&mut writer);
        }
        let mut batch = store.batch();
        writer.stage(&mut batch);
        let applied = (self.log.len() + requests.len()) as u64;
        batch.put(Family::Meta, APPLIED, &applied.to_be_bytes());
        store.write(batch).expect("write");
        writer.publish();
        self.log.extend(requests.iter().cloned().zip(replies.iter().cloned()));
        replies
    }
}

fn apply_request(writer: &mut Writer<'_>, request: &Request) -> Result<Reply, RequestError> {
    let reply = match request {
        Request::Put(put) => writer.put(put).map(Reply::Put),
        Request::Delete(delete) => writer.delete_range(delete).map(Reply::Delete),
        Request::Txn(txn) => writer.txn(txn, &|_| true).map(Reply::Txn),
        Request::Compact(revision) => writer.compact(*revision).map(|()| Reply::Compact),
    };
    reply.map_err(|error| match error {
        WriteError::Refused(refusal) => refusal,
        error => panic!("{error}"),
    })
}

fn request_error(error: ReadError) -> RequestError {
    match error {
        ReadError::Compacted => RequestError::Compacted,
        ReadError::FutureRevision => RequestError::FutureRevision,
        error => panic!("{error}"),
    }
}

fn check_read(member: &TestMember, model: &Model, query: &RangeQuery) {
    let expect = model.range(query).map(|reply| (Revision(model.revision), reply));
    assert_eq!(member.mvcc().range(query).map_err(request_error), expect, "{query:?}");
}

/// Applies a few requests in one batch, or drops the writer without publishing.
fn run_random_writes(member: &mut TestMember, model: &mut Model, rng: &mut StdRng) {
    let requests: Vec<Request> =
        (0..=rng.random_range(0..4)).map(|_| random_request(rng, model.revision)).collect();
    let published = model.clone();
    if rng.random_ratio(1, 8) {
        let mut writer = member.mvcc().begin_write();
        writer.spill_above(if rng.random() { 0 } else { usize::MAX }, &drop);
        for request in &requests {
            let _ = apply_request(&mut writer, request);
            check_read(member, model, &random_query(rng, model.revision));
        }
        let has_spilled = writer.has_spilled();
        drop(writer);
        if has_spilled {
            let report = mvcc::check(member.store(), 1, &mut |_, _| {}).expect("readable");
            assert_eq!((report.keys, report.damages), (member.mvcc().key_count(), Vec::new()));
            member.reopen();
        }
        return;
    }
    let mut expect = Vec::new();
    let mut states = Vec::new();
    for request in &requests {
        expect.push(model.apply(request));
        states.push(model.clone());
    }
    let mut states = states.iter();
    let queries = [random_query(rng, model.revision), random_query(rng, model.revision)];
    let replies = member.write(&requests, |writer| {
        let state = states.next().expect("one for each request");
        assert_eq!(writer.revision().0, state.revision);
        for query in &queries {
            let reply = writer.range(query).map_err(|error| match error {
                WriteError::Refused(refusal) => refusal,
                error => panic!("{error}"),
            });
            assert_eq!(reply, state.range(query), "in the writer: {query:?}");
        }
    });
    for ((request, reply), expect) in requests.iter().zip(replies).zip(expect) {
        assert_eq!(reply, expect, "{request:?}");
    }
    assert!(published.revision <= model.revision);
}

fn run_random_step(member: &mut TestMember, model: &mut Model, rng: &mut StdRng) {
    match rng.random_range(0..22) {
        0..8 => run_random_writes(member, model, rng),
        8..14 => check_read(member, model, &random_query(rng, model.revision)),
        14 => {
            let txn = random_read_txn(rng, model.revision);
            let expect = model.read_txn(&txn).map(|reply| (Revision(model.revision), reply));
            assert_eq!(member.mvcc().read_txn(&txn, usize::MAX).map_err(request_error), expect, "{txn:?}");
        }
        15..18 => {
            member.mvcc().physical_compaction_step(1 + rng.random_range(0..6), usize::MAX).expect("sweep");
        }
        18 => member.reopen(),
        20.. => member.dump_index(1 + rng.random_range(0..5)),
        _ => member.store().flush().expect("flush"),
    }
}

/// Final checks: all data at every remaining revision, the same after all rows are swept, and the same hashes as a
/// member that never swept.
fn check_final_state(member: &TestMember, model: &Model, mut twin: Option<&mut TestMember>) {
    let mvcc = member.mvcc();
    assert_eq!(mvcc.revision().0, model.revision);
    assert_eq!(mvcc.compacted_revision().0, model.compacted_revision());
    if let Some(twin) = &mut twin {
        for (request, reply) in &member.log {
            assert_eq!(twin.write(std::slice::from_ref(request), |_| {}), std::slice::from_ref(reply));
        }
    }
    for swept in [false, true] {
        if swept {
            while !mvcc.physical_compaction_step(3, usize::MAX).expect("sweep").done {}
        }
        for at in model.compacted_revision().max(1)..=model.revision {
            let mut query = RangeQuery::new(types::KeyRange::all());
            query.at = Some(Revision(at));
            check_read(member, model, &query);
            if let Some(twin) = &twin {
                assert_eq!(
                    mvcc.hash_kv(Some(Revision(at))).map_err(request_error),
                    twin.mvcc().hash_kv(Some(Revision(at))).map_err(request_error),
                    "hash at {at}, swept {swept}"
                );
            }
        }
    }
    assert_eq!(mvcc.key_count(), model.range(&RangeQuery::new(types::KeyRange::all())).expect("now").count);
}

fn run_history(seed: u64) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut model = Model::new();
    let mut member = TestMember::new();
    let steps = 5 + rng.random_range(0..40);
    // Opening a store costs more than everything else, so only one history in four has a crash.
    let crash_at = rng.random_ratio(1, 4).then(|| rng.random_range(0..steps));
    for number in 0..steps {
        run_random_step(&mut member, &mut model, rng);
        if crash_at == Some(number) {
            member.crash(rng);
        }
    }
    // One in three has a twin that never sweeps, to compare hashes with.
    let mut twin = rng.random_ratio(1, 3).then(TestMember::new);
    check_final_state(&member, &model, twin.as_mut());
}

fn run_histories(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let outcome = std::panic::catch_unwind(|| run_history(seed));
        assert!(outcome.is_ok(), "history {seed} failed, see above");
    }
}

#[test]
fn random_histories_agree_with_the_model() {
    run_histories(0..300);
}

#[test]
#[ignore = "make test-full PART=models: takes long"]
fn random_histories_agree_with_the_model_at_length() {
    run_histories(300..10_000);
}
