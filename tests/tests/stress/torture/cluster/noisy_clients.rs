//! Noisy clients: listers, writers of large values, and clients that stall, and then read, cancel or leave.
//!
//! Their operations are part of the checked history. A write puts a name into `key-N`, which the watchers see, and the
//! same name many times into `large/N`. A list of `large/` is a read of each of these keys at one revision.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ::tests::http2::{Connection, PendingCall};
use anyhow::{Context as _, bail, ensure};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response as Reply;
use proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, RangeStreamResponse, RequestOp, TxnRequest, TxnResponse,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::clients::{CLIENTS, KEYS};
use super::history::{History, OpKind, Operation, Outcome};

/// The numbers of the keys follow those of the other clients. A list has 6 MiB.
const LARGE_KEYS: std::ops::Range<usize> = KEYS..KEYS + 12;
const VALUE_BYTES: usize = 512 << 10;
const NAME_BYTES: usize = 16;
/// So many lists are more than one connection may hold.
const STALLED_LISTS: usize = 20;

/// How much the noisy clients do.
#[derive(Clone, Copy, Debug)]
pub(super) struct NoisyClientConfig {
    /// The number of large writes that are sent at once.
    pub(super) burst: usize,
    /// The number of bursts, which limits the size of the database. More follow only until a write has succeeded.
    pub(super) bursts_max: usize,
    /// The average pause of a client between two turns.
    pub(super) pause: Duration,
    /// Timeout for a response.
    pub(super) timeout: Duration,
}

/// What the noisy clients have done.
#[derive(Clone, Debug, Default)]
pub(super) struct NoisyClientStats {
    pub(super) lists: usize,
    pub(super) writes: usize,
    /// How often a client has stalled and then read, cancelled its calls, or closed its connection.
    pub(super) stalls: [usize; 3],
    pub(super) errors: usize,
    pub(super) first_error: Option<String>,
}

/// The running clients.
pub(super) struct NoisyClients {
    shared: Arc<SharedState>,
    tasks: JoinSet<anyhow::Result<()>>,
    /// With a thread of their own, they do not delay the other clients inside the test.
    runtime: Runtime,
}

struct SharedState {
    members: Vec<SocketAddr>,
    load: NoisyClientConfig,
    history: Arc<History>,
    values: Arc<AtomicU64>,
    counts: Mutex<NoisyClientStats>,
    stop: AtomicBool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NoisyClientRole {
    Lister,
    Writer,
    Staller,
}

#[derive(Clone, Copy, Debug)]
enum ListKind {
    Range,
    Sorted,
    Txn,
    Stream,
}

/// A list that was sent.
struct PendingList {
    call: PendingCall,
    kind: ListKind,
    began: Duration,
}

struct NoisyClient {
    number: usize,
    rng: StdRng,
    shared: Arc<SharedState>,
}

impl NoisyClients {
    /// Starts all clients, each with an address of its own.
    pub(super) fn start(
        members: &[SocketAddr],
        history: &Arc<History>,
        values: &Arc<AtomicU64>,
        seed: u64,
        load: NoisyClientConfig,
    ) -> anyhow::Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let shared = Arc::new(SharedState {
            members: members.to_vec(),
            load,
            history: Arc::clone(history),
            values: Arc::clone(values),
            counts: Mutex::default(),
            stop: AtomicBool::new(false),
        });
        let mut tasks = JoinSet::new();
        for (number, role) in (CLIENTS..).zip([
            NoisyClientRole::Lister,
            NoisyClientRole::Lister,
            NoisyClientRole::Writer,
            NoisyClientRole::Staller,
        ]) {
            let rng = StdRng::seed_from_u64(seed.wrapping_add(number as u64));
            tasks.spawn_on(
                NoisyClient { number, rng, shared: Arc::clone(&shared) }.run(role),
                runtime.handle(),
            );
        }
        Ok(Self { shared, tasks, runtime })
    }

    pub(super) fn stats(&self) -> NoisyClientStats {
        self.shared.stats().clone()
    }

    /// Stops all clients after their current turn, and closes their connections. Fails if a list was damaged.
    pub(super) fn finish(self) -> anyhow::Result<NoisyClientStats> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.runtime.block_on(self.tasks.join_all()).into_iter().collect::<anyhow::Result<()>>()?;
        Ok(self.shared.stats().clone())
    }
}

impl NoisyClient {
    async fn run(mut self, role: NoisyClientRole) -> anyhow::Result<()> {
        let (shared, load) = (Arc::clone(&self.shared), self.shared.load);
        let is_done =
            |turn| role == NoisyClientRole::Writer && turn >= load.bursts_max && shared.stats().writes > 0;
        let first = self.rng.random_range(0..shared.members.len());
        for turn in (0..usize::MAX).take_while(|turn| !is_done(*turn) && !shared.stop.load(Ordering::Relaxed))
        {
            let member = shared.members[(first + turn) % shared.members.len()];
            if let Some(connection) =
                shared.run_counting_errors(Connection::open(self.number as u8, member)).await
            {
                match role {
                    NoisyClientRole::Lister => {
                        let lists = self.start_lists(&connection, 3);
                        self.read_pending_lists(lists).await?;
                    }
                    NoisyClientRole::Writer => self.write_large_values(&connection, turn).await,
                    // The ending changes against the members, so that each member meets each ending.
                    NoisyClientRole::Staller => {
                        self.stall_lists_and_uploads(&connection, (turn + turn / 3) % 3).await?;
                    }
                }
            }
            self.sleep_with_jitter().await;
        }
        Ok(())
    }

    async fn sleep_with_jitter(&mut self) {
        // Reason to sleep: it sets the rate of the load, and the length of a stall.
        tokio::time::sleep(self.shared.load.pause.mul_f64(self.rng.random_range(0.5..1.5))).await;
    }

    async fn stall_lists_and_uploads(
        &mut self,
        connection: &Connection,
        ending: usize,
    ) -> anyhow::Result<()> {
        let lists = self.start_lists(connection, STALLED_LISTS);
        // These uploads never end, so they must not be executed: the check knows no write of this value.
        let uploads =
            connection.start_incomplete_calls("Txn", &large_write_txn(LARGE_KEYS.start, "incomplete"), 4);
        self.sleep_with_jitter().await;
        match ending {
            0 => self.read_pending_lists(lists).await?,
            1 => drop(lists),
            _ => connection.close(),
        }
        drop(uploads);
        self.shared.stats().stalls[ending] += 1;
        Ok(())
    }

    fn start_lists(&mut self, connection: &Connection, count: usize) -> Vec<PendingList> {
        let range = RangeRequest { key: "large/".into(), range_end: "large0".into(), ..Default::default() };
        let sorted = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Mod.into(),
            ..range.clone()
        };
        let txn = txn_request([Op::RequestRange(range.clone())]);
        let start = |_| {
            let kind = [ListKind::Range, ListKind::Sorted, ListKind::Txn, ListKind::Stream]
                [self.rng.random_range(0..4)];
            let began = self.shared.history.elapsed();
            let call = match kind {
                ListKind::Range => connection.start_kv_call("Range", &range),
                ListKind::Sorted => connection.start_kv_call("Range", &sorted),
                ListKind::Txn => connection.start_kv_call("Txn", &txn),
                ListKind::Stream => connection.start_kv_call("RangeStream", &range),
            };
            PendingList { call, kind, began }
        };
        (0..count).map(start).collect()
    }

    async fn read_pending_lists(&self, lists: Vec<PendingList>) -> anyhow::Result<()> {
        let read = |list: PendingList| {
            let (shared, client, form, began) =
                (Arc::clone(&self.shared), self.number, list.kind, list.began);
            async move {
                let Some(parts) = shared.run_counting_errors(list.read()).await else { return Ok(()) };
                shared.record_list(client, began, &parts).with_context(|| format!("a list as {form:?}"))
            }
        };
        lists.into_iter().map(read).collect::<JoinSet<_>>().join_all().await.into_iter().collect()
    }

    async fn write_large_values(&self, connection: &Connection, turn: usize) {
        let burst = self.shared.load.burst;
        let write = |key| {
            let (shared, client) = (Arc::clone(&self.shared), self.number);
            let name = format!("v{}", shared.values.fetch_add(1, Ordering::Relaxed));
            let began = shared.history.elapsed();
            let call = connection.start_kv_call("Txn", &large_write_txn(key, &name));
            async move {
                let revision = shared.run_counting_errors(async {
                    let header = call.read::<TxnResponse>().await?.pop().and_then(|reply| reply.header);
                    Ok(header.context("no header")?.revision)
                });
                let outcome = revision.await.map_or(Outcome::Unknown, Outcome::Written);
                shared.stats().writes += usize::from(outcome != Outcome::Unknown);
                let (kind, ended) = (OpKind::Put(name), shared.history.elapsed());
                shared.history.add_without_counting_progress(Operation {
                    client,
                    key,
                    kind,
                    outcome,
                    began,
                    ended,
                });
            }
        };
        LARGE_KEYS.cycle().skip(turn * burst).take(burst).map(write).collect::<JoinSet<_>>().join_all().await;
    }
}

impl PendingList {
    /// The response, in parts if it is a stream.
    async fn read(self) -> anyhow::Result<Vec<RangeResponse>> {
        match self.kind {
            ListKind::Range | ListKind::Sorted => Ok(self.call.read().await?),
            ListKind::Stream => {
                let parts = self.call.read::<RangeStreamResponse>().await?;
                Ok(parts.into_iter().filter_map(|part| part.range_response).collect())
            }
            ListKind::Txn => {
                let mut reply = self.call.read::<TxnResponse>().await?.pop().context("no message")?;
                match reply.responses.pop().and_then(|reply| reply.response) {
                    Some(Reply::ResponseRange(range)) => {
                        Ok(vec![RangeResponse { header: reply.header, ..range }])
                    }
                    _ => bail!("no range"),
                }
            }
        }
    }
}

impl SharedState {
    fn stats(&self) -> MutexGuard<'_, NoisyClientStats> {
        self.counts.lock().expect("nobody panics while holding it")
    }

    /// Counts an error, which is expected only under faults.
    async fn run_counting_errors<T>(&self, request: impl Future<Output = anyhow::Result<T>>) -> Option<T> {
        let result = timeout(self.load.timeout, request).await.context("no response").flatten();
        let count = |error| {
            let mut counts = self.stats();
            counts.errors += 1;
            counts.first_error.get_or_insert_with(|| format!("{error:#}"));
        };
        result.map_err(count).ok()
    }

    fn record_list(&self, client: usize, began: Duration, parts: &[RangeResponse]) -> anyhow::Result<()> {
        let ended = self.history.elapsed();
        let revision = parts.iter().find_map(|part| part.header).context("no header")?.revision;
        let mut found = BTreeMap::new();
        for pair in parts.iter().flat_map(|part| &part.kvs) {
            let key = String::from_utf8_lossy(&pair.key).into_owned();
            let name = String::from_utf8_lossy(pair.value.get(..NAME_BYTES).unwrap_or_default());
            ensure!(pair.value == large_value(name.trim()), "the value of {key} is damaged");
            let earlier = found.insert(key, (name.trim().to_owned(), pair.mod_revision));
            ensure!(earlier.is_none(), "a key is there twice");
        }
        for key in LARGE_KEYS {
            let outcome = Outcome::Read(revision, found.remove(&format!("large/{key}")));
            self.history.add_without_counting_progress(Operation {
                client,
                key,
                kind: OpKind::Get,
                outcome,
                began,
                ended,
            });
        }
        ensure!(found.is_empty(), "nobody has written {found:?}");
        self.stats().lists += 1;
        Ok(())
    }
}

fn large_value(name: &str) -> String {
    format!("{name:NAME_BYTES$}").repeat(VALUE_BYTES / NAME_BYTES)
}

fn large_write_txn(key: usize, name: &str) -> TxnRequest {
    let put = |key: String, value: String| {
        Op::RequestPut(PutRequest { key: key.into(), value: value.into(), ..Default::default() })
    };
    txn_request([put(format!("key-{key}"), name.to_owned()), put(format!("large/{key}"), large_value(name))])
}

pub(super) fn txn_request(operations: impl IntoIterator<Item = Op>) -> TxnRequest {
    let success = operations.into_iter().map(|operation| RequestOp { request: Some(operation) }).collect();
    TxnRequest { success, ..Default::default() }
}
