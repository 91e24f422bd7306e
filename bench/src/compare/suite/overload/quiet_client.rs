//! The quiet client: small requests at a fixed rate, and a lease.
//!
//! It has its own thread and connection, so that the work for the noisy clients does not count as the server's delay.
//!
//! INVARIANT: no request waits for an earlier one, and each has a latency that starts when it was due, even if it fails.
//! So a stall of the server counts for every request that it delays.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, timeout};

use super::errors::ErrorCount;
use super::scenarios::{OverloadScenario, random_bytes};
use crate::compare::suite::client::Client;
use crate::load::CallStats;

const GET_KEY: &str = "/quiet/get";
/// The key of its puts. Each value begins with the time at which the put was due; see [`due_time`].
pub(super) const PUT_KEY: &str = "/quiet/put";
/// The time between two requests.
const INTERVAL: Duration = Duration::from_millis(5);
const LEASE_SECONDS: i64 = 5;
const CALL_TIMEOUT: Duration = Duration::from_mins(1);

/// The kinds of request, which take turns.
#[derive(Clone, Copy)]
pub(super) enum RequestKind {
    Put,
    Get,
    Txn,
    KeepAlive,
}

impl RequestKind {
    pub(super) const ALL: [Self; 4] = [Self::Put, Self::Get, Self::Txn, Self::KeepAlive];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Txn => "txn",
            Self::KeepAlive => "keep-alive",
        }
    }
}

/// What the quiet client has seen.
pub(super) struct QuietClientReport {
    pub(super) all: CallStats,
    /// In the order of [`RequestKind::ALL`].
    pub(super) by_kind: [CallStats; 4],
    pub(super) errors: ErrorCount,
    pub(super) lease_lost: bool,
}

/// A running quiet client. It also ends when it is dropped.
pub(super) struct QuietClient {
    running: oneshot::Sender<()>,
    report: oneshot::Receiver<Result<QuietClientReport>>,
}

impl QuietClient {
    /// Returns when the client has its keys and its lease. The times in its values count from `epoch`.
    pub(super) async fn start(
        authority: &str,
        load: &'static OverloadScenario,
        epoch: Instant,
    ) -> Result<Self> {
        let (running, stop) = oneshot::channel();
        let (ready, started) = oneshot::channel();
        let (done, report) = oneshot::channel();
        let authority = authority.to_owned();
        std::thread::spawn(move || {
            let work = async {
                let session = ClientWithLease::open(&authority, load, epoch).await?;
                // Sending fails only if the measurement was abandoned, here and below.
                let _ = ready.send(());
                let mut report = run_open_loop(stop, |kind, due| session.clone().call(kind, due)).await?;
                report.lease_lost = session.is_lease_lost().await?;
                Ok(report)
            };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let _ = done.send(runtime.context("no runtime").and_then(|runtime| runtime.block_on(work)));
        });
        let quiet = Self { running, report };
        if started.await.is_err() {
            return Err(quiet.stop().await.err().context("the quiet client did not start")?);
        }
        Ok(quiet)
    }

    /// Waits for the last responses.
    pub(super) async fn stop(self) -> Result<QuietClientReport> {
        drop(self.running);
        self.report
            .await
            .context("the quiet client ended without a report")?
            .context("the quiet client failed")
    }
}

/// When the put of `value` was due. `None` for the first value, which is written before the measurement.
pub(super) fn due_time(value: &[u8], epoch: Instant) -> Option<Instant> {
    let micros = u64::from_be_bytes(*value.first_chunk()?);
    (micros > 0).then(|| epoch + Duration::from_micros(micros))
}

/// Starts a call at every interval until `stop`, and then waits for all of them.
async fn run_open_loop<F>(
    mut stop: oneshot::Receiver<()>,
    call: impl Fn(RequestKind, Instant) -> F,
) -> Result<QuietClientReport>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let mut calls = JoinSet::new();
    // After a delay, an interval yields every missed tick with its original time.
    let mut ticks = interval(INTERVAL);
    for kind in RequestKind::ALL.into_iter().cycle() {
        let due = tokio::select! {
            biased;
            due = ticks.tick() => due,
            _ = &mut stop => break,
        };
        let call = timeout(CALL_TIMEOUT, call(kind, due));
        calls.spawn(async move {
            let outcome = call.await.context("no response in time").flatten();
            (kind, due.elapsed(), outcome)
        });
    }
    let by_kind = RequestKind::ALL.map(|_| CallStats::new());
    let mut report = QuietClientReport {
        all: CallStats::new(),
        by_kind,
        errors: ErrorCount::default(),
        lease_lost: false,
    };
    while let Some(ended) = calls.join_next().await {
        let (kind, latency, outcome) = ended?;
        report.all.add_success(latency, 1, true);
        report.by_kind[kind as usize].add_success(latency, 1, true);
        if let Err(error) = outcome {
            report.errors.record(&error);
        }
    }
    Ok(report)
}

#[derive(Clone)]
struct ClientWithLease {
    client: Client,
    lease: i64,
    epoch: Instant,
    /// The value of a put, after its time.
    padding: Bytes,
}

impl ClientWithLease {
    async fn open(authority: &str, load: &OverloadScenario, epoch: Instant) -> Result<Self> {
        let client = Client::connect(authority, None).await?;
        let value = random_bytes(load.quiet_get_bytes);
        client.kv_client().put(PutRequest { key: GET_KEY.into(), value, ..PutRequest::default() }).await?;
        let padding = random_bytes(load.quiet_put_bytes - size_of::<u64>());
        let session = Self { lease: client.grant_lease(LEASE_SECONDS).await?, client, epoch, padding };
        session.client.kv_client().put(session.put(epoch)).await?;
        Ok(session)
    }

    fn put(&self, due: Instant) -> PutRequest {
        let micros = (due - self.epoch).as_micros() as u64;
        let value = [&micros.to_be_bytes()[..], &self.padding].concat().into();
        PutRequest { key: PUT_KEY.into(), value, prev_kv: true, ..PutRequest::default() }
    }

    async fn call(self, kind: RequestKind, due: Instant) -> Result<()> {
        let get = RangeRequest { key: GET_KEY.into(), ..RangeRequest::default() };
        match kind {
            RequestKind::Put => {
                let response = self.client.kv_client().put(self.put(due)).await?.into_inner();
                ensure!(response.prev_kv.is_some(), "a put has no previous value");
            }
            RequestKind::Get => ensure!(self.client.range(get).await?.kvs.len() == 1, "a get finds no key"),
            RequestKind::Txn => {
                let success = vec![RequestOp { request: Some(Request::RequestRange(get)) }];
                let response =
                    self.client.kv_client().txn(TxnRequest { success, ..TxnRequest::default() }).await?;
                ensure!(response.into_inner().responses.len() == 1, "a transaction has no result");
            }
            RequestKind::KeepAlive => {
                let request = tokio_stream::once(LeaseKeepAliveRequest { id: self.lease });
                let mut responses = self.client.lease_client().lease_keep_alive(request).await?.into_inner();
                responses.message().await?.context("a keep-alive has no response")?;
                // Leaving before the end of the stream would reset it.
                ensure!(responses.message().await?.is_none(), "a keep-alive has two responses");
            }
        }
        Ok(())
    }

    async fn is_lease_lost(&self) -> Result<bool> {
        let request = LeaseTimeToLiveRequest { id: self.lease, keys: false };
        Ok(self.client.lease_client().lease_time_to_live(request).await?.into_inner().ttl < 0)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    async fn stall_adds_latency_to_every_due_request() {
        // No call is answered until the ninth has started, and then each fails.
        let (running, stop) = oneshot::channel::<()>();
        let running = Arc::new(Mutex::new(Some(running)));
        let started = watch::Sender::new(0);
        let report = run_open_loop(stop, |_, _| {
            started.send_modify(|count| *count += 1);
            let (mut started, running) = (started.subscribe(), Arc::clone(&running));
            async move {
                started.wait_for(|&count| count >= 9).await?;
                running.lock().expect("no panic").take();
                anyhow::bail!("refused")
            }
        });
        let report = report.await.expect("a report");
        let count = *started.borrow();
        assert_eq!((report.all.request_count(), report.errors.count), (count, count));
        assert_eq!(report.errors.first.as_deref(), Some("refused"));
        assert!(report.all.latency().max >= 8.0 * INTERVAL.as_micros() as f64);
    }
}
