//! Clients. Each sends one request at a time to a member, records the response, and switches to the next member after
//! an error. Many writes also write other keys in the same transaction.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ::tests::{Transport, client};
use anyhow::{Context, bail};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response as Reply;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader,
    TxnRequest, TxnResponse,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinHandle;

use super::endpoints::ClientEndpoints;
use super::events::{extra_txn_key, extra_txn_key_count};
use super::history::{History, OpKind, Operation, Outcome};

/// Number of clients.
pub(crate) const CLIENTS: usize = 8;

/// Number of keys that they share. A low number causes conflicts.
pub(crate) const KEYS: usize = 12;

/// Maximum number of additional keys in a transaction.
const EXTRA_KEYS_MAX: usize = 4;

/// Timeout for a response.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// Pause after an error, so that a dead member is not called too often.
const PAUSE: Duration = Duration::from_millis(25);

/// The running clients.
pub(crate) struct LoadClients {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<anyhow::Result<()>>>,
}

impl LoadClients {
    /// Starts all clients with random choices that depend on `seed`. Reads are linearizable. To test the check
    /// itself, they can be serializable, but recorded as linearizable.
    pub(super) fn start(
        route: &ClientEndpoints,
        history: &Arc<History>,
        values: &Arc<AtomicU64>,
        seed: u64,
        serializable: bool,
    ) -> anyhow::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = Vec::new();
        for number in 0..CLIENTS {
            let client = LoadClient {
                number,
                route: route.clone(),
                connection: KvClient::new(route.connect(number, TIMEOUT)?),
                member: number,
                rng: StdRng::seed_from_u64(seed.wrapping_add(number as u64)),
                mod_revisions: vec![0; KEYS],
                serializable,
                history: Arc::clone(history),
                values: Arc::clone(values),
            };
            tasks.push(client::runtime().spawn(client.run(Arc::clone(&stop))));
        }
        Ok(Self { stop, tasks })
    }

    /// Stops all clients after their current request.
    pub(crate) fn stop_and_join(self) -> anyhow::Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            client::runtime().block_on(task).context("a client panicked")??;
        }
        Ok(())
    }
}

struct LoadClient {
    number: usize,
    route: ClientEndpoints,
    connection: KvClient<Transport>,
    /// The current member, modulo the number of members.
    member: usize,
    rng: StdRng,
    /// The revision at which each key was last written, as far as known.
    mod_revisions: Vec<i64>,
    /// Whether reads are serializable.
    serializable: bool,
    history: Arc<History>,
    values: Arc<AtomicU64>,
}

impl LoadClient {
    async fn run(mut self, stop: Arc<AtomicBool>) -> anyhow::Result<()> {
        while !stop.load(Ordering::Relaxed) {
            let key = self.rng.random_range(0..KEYS);
            let kind = self.random_request(key);
            let began = self.history.elapsed();
            let result = self.execute(key, &kind).await;
            let ended = self.history.elapsed();
            let failed = result.is_err();
            let outcome = match result {
                Err(error) if self.route.allows_no_failure() => {
                    bail!("{kind:?} fails at {}: {error:#}", self.route.address(self.member));
                }
                result => result.unwrap_or(Outcome::Unknown),
            };
            self.track_revision(key, &kind, &outcome);
            self.history.add(Operation { client: self.number, key, kind, outcome, began, ended });
            let pause = if failed { PAUSE } else { self.route.pause };
            if !pause.is_zero() {
                // Reason to sleep: it limits the rate of calls, especially to a dead member.
                tokio::time::sleep(pause).await;
            }
            if failed || self.rng.random_range(0..200) == 0 {
                self.member += 1;
                self.connection = KvClient::new(self.route.connect(self.member, TIMEOUT)?);
            }
        }
        Ok(())
    }

    fn random_request(&mut self, key: usize) -> OpKind {
        let known = self.mod_revisions.get(key).copied().unwrap_or_default();
        match self.rng.random_range(0..20) {
            0..7 => OpKind::Put(self.unique_value()),
            7..12 => OpKind::Swap(known, self.unique_value()),
            12 => OpKind::Delete,
            _ => OpKind::Get,
        }
    }

    /// A unique value. It also contains the number of additional keys that are written with it.
    fn unique_value(&mut self) -> String {
        let number = self.values.fetch_add(1, Ordering::Relaxed);
        match self.rng.random_range(0..10) {
            0..5 => format!("v{number}"),
            _ => format!("v{number}+{}", self.rng.random_range(1..=EXTRA_KEYS_MAX)),
        }
    }

    fn track_revision(&mut self, key: usize, kind: &OpKind, outcome: &Outcome) {
        let known = match outcome {
            Outcome::Written(_) if *kind == OpKind::Delete => 0,
            Outcome::Written(at) => *at,
            Outcome::Read(_, seen) => seen.as_ref().map_or(0, |(_, written)| *written),
            Outcome::Unknown => return,
        };
        if let Some(slot) = self.mod_revisions.get_mut(key) {
            *slot = known;
        }
    }

    /// Fails if the outcome is unknown.
    async fn execute(&mut self, key: usize, kind: &OpKind) -> anyhow::Result<Outcome> {
        let client = &mut self.connection;
        let name = format!("key-{key}");
        match kind {
            OpKind::Put(value) if extra_txn_key_count(value) == 0 => {
                let reply = client.put(put_request(&name, value)).await?.into_inner();
                Ok(Outcome::Written(header_revision(reply.header)?))
            }
            OpKind::Put(value) => {
                let request = TxnRequest { success: put_ops(&name, value), ..TxnRequest::default() };
                let reply = client.txn(request).await?.into_inner();
                Ok(Outcome::Written(header_revision(reply.header)?))
            }
            OpKind::Get => {
                let request = RangeRequest { serializable: self.serializable, ..range_request(&name) };
                range_response_to_outcome(&client.range(request).await?.into_inner(), None)
            }
            OpKind::Delete => {
                let request = TxnRequest { success: delete_ops(&name), ..TxnRequest::default() };
                let reply = client.txn(request).await?.into_inner();
                let at = header_revision(reply.header)?;
                match first_response(&reply)? {
                    Reply::ResponseDeleteRange(none) if none.deleted == 0 => Ok(Outcome::Read(at, None)),
                    _ => Ok(Outcome::Written(at)),
                }
            }
            OpKind::Swap(expected, value) => {
                let compare = Compare {
                    result: CompareResult::Equal.into(),
                    target: CompareTarget::Mod.into(),
                    key: name.clone().into(),
                    target_union: Some(TargetUnion::ModRevision(*expected)),
                    ..Compare::default()
                };
                let request = TxnRequest {
                    compare: vec![compare],
                    success: put_ops(&name, value),
                    failure: vec![RequestOp { request: Some(Op::RequestRange(range_request(&name))) }],
                };
                let reply = client.txn(request).await?.into_inner();
                let at = header_revision(reply.header)?;
                if reply.succeeded {
                    return Ok(Outcome::Written(at));
                }
                match first_response(&reply)? {
                    Reply::ResponseRange(range) => range_response_to_outcome(range, Some(at)),
                    other => bail!("a read is answered with {other:?}"),
                }
            }
        }
    }
}

fn put_request(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..PutRequest::default() }
}

/// Puts the client's key and the additional keys.
fn put_ops(key: &str, value: &str) -> Vec<RequestOp> {
    let others = (0..extra_txn_key_count(value)).map(|number| extra_txn_key(key, number));
    let keys = [key.to_owned()].into_iter().chain(others);
    keys.map(|key| RequestOp { request: Some(Op::RequestPut(put_request(&key, value))) }).collect()
}

/// Deletes the client's key and all additional keys.
fn delete_ops(key: &str) -> Vec<RequestOp> {
    let one = DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
    let (start, end) = (format!("{key}/"), format!("{key}0"));
    let others =
        DeleteRangeRequest { key: start.into(), range_end: end.into(), ..DeleteRangeRequest::default() };
    [one, others].map(|removal| RequestOp { request: Some(Op::RequestDeleteRange(removal)) }).into()
}

fn range_request(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

fn first_response(reply: &TxnResponse) -> anyhow::Result<&Reply> {
    reply.responses.first().and_then(|first| first.response.as_ref()).context("a transaction has no response")
}

fn range_response_to_outcome(reply: &RangeResponse, at: Option<i64>) -> anyhow::Result<Outcome> {
    let at = at.map_or_else(|| header_revision(reply.header), Ok)?;
    let seen = reply.kvs.first();
    let seen = seen.map(|pair| (String::from_utf8_lossy(&pair.value).into_owned(), pair.mod_revision));
    Ok(Outcome::Read(at, seen))
}

fn header_revision(header: Option<ResponseHeader>) -> anyhow::Result<i64> {
    header
        .map(|header| header.revision)
        .filter(|revision| *revision > 0)
        .context("a response has no revision")
}
