//! The rules of the scheduler, as the clients of a real member with default flags see them.
//!
//! Responses that nobody reads fill a queue, and the metrics tell when requests wait. Each test ends with all memory
//! returned. Most also read their stalled responses in the end, which shows that none was ended to let others pass.

mod fairness;
mod queued_requests;
mod small_requests;
mod stalls;

use std::net::SocketAddr;
use std::time::Duration;

use ::tests::client::runtime;
use ::tests::cluster::{Cluster, ClusterConfig};
use ::tests::http2::{Connection, PendingCall};
use ::tests::metrics::queues;
use ::tests::{Client, ServerBinary, until};
use anyhow::{Context as _, ensure};
use prost::Message;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest};
use proto::mvccpb::KeyValue;
use tokio::task::JoinSet;

/// A list has 8 MB. That is more than the kernel buffers for a socket, and belongs to the queue [`LARGE`].
const VALUES: usize = 8;
const VALUE_BYTES: usize = 1_000_000;
const LARGE: &str = "large-responses";
/// So many lists are more than the capacity of their queue.
const LIST_COUNT: usize = 24;
const TIMEOUT: Duration = Duration::from_mins(2);

/// A member with large values, whose keys begin with `key-`.
struct MemberFixture {
    cluster: Cluster,
    address: SocketAddr,
}

impl MemberFixture {
    fn start() -> anyhow::Result<Self> {
        Self::start_with_flags(&["--bcrypt-cost=4"])
    }

    fn start_with_flags(flags: &[&str]) -> anyhow::Result<Self> {
        let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(flags))?;
        let server = Self { address: cluster.member(0).address(), cluster };
        server.put_large_values("key-")?;
        Ok(server)
    }

    fn put_large_values(&self, prefix: &str) -> anyhow::Result<()> {
        let client = Client::with_timeout(self.address, TIMEOUT)?;
        (0..VALUES)
            .try_for_each(|number| client.put(&format!("{prefix}{number}"), &large_value(number)).map(drop))
    }

    /// Connects from 127.0.0.`host`.
    fn connect(&self, host: u8) -> anyhow::Result<Connection> {
        block_on_with_timeout(Connection::open(host, self.address))
    }

    /// Sends [`LIST_COUNT`] lists on each connection, and returns when each list is either answered or waiting.
    fn send_unread_lists(&self, connections: &[&Connection]) -> anyhow::Result<Vec<PendingCall>> {
        let windows = || connections.iter().map(|connection| connection.received_windows()).sum::<usize>();
        let earlier_windows = windows();
        let calls: Vec<PendingCall> = connections
            .iter()
            .flat_map(|connection| start_calls(connection, "Range", &list_request(), LIST_COUNT))
            .collect();
        // What a response sends until its window is full frees memory, so that a further list can be admitted.
        loop {
            let waiting = self.wait_queued_or_answered(LARGE, &calls)?;
            until(TIMEOUT, || (windows() - earlier_windows >= calls.len() - waiting).then_some(()))
                .context("the responses do not fill their windows")?;
            // The member answers these after it has noticed that it can send no more.
            for call in connections.iter().flat_map(|one| start_calls(one, "Absent", &(), 1)) {
                block_on_with_timeout(async { call.read::<()>().await.err().context("the method exists") })?;
            }
            if self.wait_queued_or_answered(LARGE, &calls)? == waiting {
                return Ok(calls);
            }
        }
    }

    /// Like [`Self::send_unread_lists`], with a connection for each list. So only the shares of clients limit them.
    fn stall_connections(
        &self,
        connect: impl Fn(u8) -> anyhow::Result<Connection>,
    ) -> anyhow::Result<(Vec<Connection>, Vec<PendingCall>)> {
        let connections = (0..LIST_COUNT as u8).map(connect).collect::<anyhow::Result<Vec<_>>>()?;
        let calls: Vec<PendingCall> =
            connections.iter().flat_map(|one| start_calls(one, "Range", &list_request(), 1)).collect();
        self.wait_queued_or_answered(LARGE, &calls)?;
        Ok((connections, calls))
    }

    /// Waits until some of these unary calls wait in `queue`, and all others are answered.
    fn wait_queued_or_answered(&self, queue: &str, calls: &[PendingCall]) -> anyhow::Result<usize> {
        let unanswered = || calls.iter().filter(|call| !call.is_answered()).count();
        queues::wait_queue_length(self.address, queue, |length| length > 0 && length == unanswered())
            .with_context(|| format!("{} of {} calls are not answered", unanswered(), calls.len()))
    }

    fn ensure_queue_not_empty(&self, queue: &str) -> anyhow::Result<()> {
        ensure!(queues::queue_length(self.address, queue)? > 0, "nothing waits in {queue} any more");
        Ok(())
    }

    fn mark_passed(self) -> anyhow::Result<()> {
        queues::wait_idle(self.address)?;
        self.cluster.mark_passed()
    }
}

fn block_on_with_timeout<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    runtime().block_on(async { tokio::time::timeout(TIMEOUT, work).await.context("no response")? })
}

fn start_calls(
    connection: &Connection,
    method: &str,
    request: &impl Message,
    count: usize,
) -> Vec<PendingCall> {
    let _runtime = runtime().enter();
    (0..count).map(|_| connection.start_kv_call(method, request)).collect()
}

/// Starts puts of 1 MiB that lack their last byte until their responses are read.
fn start_uploads(connection: &Connection, count: usize) -> Vec<PendingCall> {
    let _runtime = runtime().enter();
    connection.start_incomplete_calls("Put", &put_request("upload", "u".repeat(1 << 20)), count)
}

/// Reads all responses at the same time. Returns what `check` says about the messages of each, or its error.
fn read_responses<M: Message + Default + 'static>(
    calls: Vec<PendingCall>,
    check: fn(Vec<M>) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<Result<anyhow::Result<()>, tonic::Status>>> {
    let read = move |call: PendingCall| async move { call.read().await.map(check) };
    block_on_with_timeout(async { Ok(calls.into_iter().map(read).collect::<JoinSet<_>>().join_all().await) })
}

/// Like [`read_responses`], and all calls must succeed.
fn read_successful_responses<M: Message + Default + 'static>(
    calls: Vec<PendingCall>,
    check: fn(Vec<M>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    read_responses(calls, check)?.into_iter().try_for_each(|result| result?)
}

fn read_and_check_lists(calls: Vec<PendingCall>) -> anyhow::Result<()> {
    read_successful_responses(calls, check_list_complete)
}

/// Fails unless the parts together have all values.
fn check_list_complete(parts: Vec<RangeResponse>) -> anyhow::Result<()> {
    check_large_values(&parts.into_iter().flat_map(|part| part.kvs).collect::<Vec<_>>(), VALUES)
}

/// Fails unless these are the first `count` values.
fn check_large_values(pairs: &[KeyValue], count: usize) -> anyhow::Result<()> {
    ensure!(pairs.len() == count, "{} of {count} keys have arrived", pairs.len());
    ensure!(
        pairs.iter().enumerate().all(|(number, pair)| pair.value == large_value(number)),
        "a value is damaged"
    );
    Ok(())
}

fn large_value(number: usize) -> String {
    number.to_string().repeat(VALUE_BYTES)
}

fn list_request() -> RangeRequest {
    RangeRequest { range_end: "key.".into(), ..get_request("key-") }
}

fn get_request(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..Default::default() }
}

fn put_request(key: &'static str, value: String) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..Default::default() }
}

fn txn_request(operations: impl IntoIterator<Item = Op>) -> TxnRequest {
    let success = operations.into_iter().map(|operation| RequestOp { request: Some(operation) }).collect();
    TxnRequest { success, ..Default::default() }
}
