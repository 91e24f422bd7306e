//! Watchers during faults. Each watches the clients' keys at one member. When its stream ends, it continues at the
//! next member after the last revision that it has received, like etcd's client. Half of them begin without
//! a start revision.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::tests::cluster::ProxyKind;
use ::tests::{client, until};
use anyhow::{Context, ensure};
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::endpoints::ClientEndpoints;
use super::events::{self, WatchEvent};
use super::history::Operation;

/// Number of watchers of each member, and behind a proxy.
const WATCHERS: usize = 2;

/// Timeout for the creation of a watch.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// How often a watcher without events checks whether it should stop, and the pause before it reconnects.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// After this many checks without events, a watcher switches to another member, as its own may be isolated. Behind
/// the gRPC proxy it never does, because the proxy has to move the watch.
const SILENT_MAX: usize = 15;

/// Timeout for all events to arrive once all members are healthy.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);

/// The running watchers.
pub(crate) struct Watchers {
    stop: Arc<AtomicBool>,
    all: Vec<(Arc<EventLog>, JoinHandle<()>)>,
}

/// The events that a watcher received.
#[derive(Debug, Default)]
struct EventLog {
    events: Mutex<Vec<WatchEvent>>,
    /// All events up to this revision were received.
    revision: AtomicI64,
    /// Whether the next watch asks for the events after `revision`, and not for those from now on.
    has_start: AtomicBool,
    violation: Mutex<Option<String>>,
    resumed: AtomicI64,
}

impl Watchers {
    /// Starts all watchers of an empty store.
    pub(super) fn start(route: &ClientEndpoints) -> anyhow::Result<Self> {
        Self::start_with_earlier_events(route, &[])
    }

    /// Starts other watchers for a store that was restored to `revision`.
    pub(super) fn restart_after_restore(
        &self,
        route: &ClientEndpoints,
        revision: i64,
    ) -> anyhow::Result<Self> {
        let mut events = self.all[0].0.events.lock().expect("no watcher panics").clone();
        events.retain(|event| event.revision <= revision);
        Self::start_with_earlier_events(route, &events)
    }

    /// Nobody may write until this returns. `earlier` has all events so far.
    fn start_with_earlier_events(route: &ClientEndpoints, earlier: &[WatchEvent]) -> anyhow::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut all = Vec::new();
        // The gRPC proxy gets more, which share their watches.
        let factor = if route.proxy == Some(ProxyKind::Grpc) { 2 } else { route.addresses.len() };
        for number in 0..WATCHERS * factor {
            let has_start = number % 2 == 0;
            let events = if has_start { Vec::new() } else { earlier.to_vec() };
            let log = Arc::new(EventLog {
                revision: events.last().map_or(1, |event| event.revision).into(),
                events: events.into(),
                has_start: has_start.into(),
                ..EventLog::default()
            });
            let one = Watcher {
                route: route.clone(),
                member: number,
                log: Arc::clone(&log),
                stop: Arc::clone(&stop),
            };
            all.push((Arc::clone(&log), client::runtime().spawn(one.run())));
            until(CATCH_UP_TIMEOUT, || log.has_start.load(Ordering::Relaxed).then_some(()))
                .context("a watch is not created")?;
        }
        Ok(Self { stop, all })
    }

    /// The revision that all watchers have reached.
    pub(super) fn min_revision(&self) -> i64 {
        self.all.iter().map(|(log, _)| log.revision.load(Ordering::Relaxed)).min().unwrap_or_default()
    }

    /// Waits until all watchers have received everything up to `revision`.
    pub(super) fn wait_for_revision(&self, revision: i64) -> anyhow::Result<()> {
        for (number, (log, _)) in self.all.iter().enumerate() {
            let caught_up = until(CATCH_UP_TIMEOUT, || {
                let wrong = log.violation.lock().expect("no watcher panics").is_some();
                (wrong || log.revision.load(Ordering::Relaxed) >= revision).then_some(())
            });
            if let Some(wrong) = &*log.violation.lock().expect("no watcher panics") {
                anyhow::bail!("watcher {number}: {wrong}");
            }
            let seen = log.revision.load(Ordering::Relaxed);
            ensure!(caught_up.is_some(), "watcher {number} is stuck at {seen}; the store is at {revision}");
        }
        Ok(())
    }

    /// Waits until all watchers have received everything up to `revision`, and checks the events. Returns how many
    /// times watchers had to reconnect.
    pub(crate) fn check_received_events(
        &self,
        revision: i64,
        operations: &[Operation],
    ) -> anyhow::Result<i64> {
        self.wait_for_revision(revision)?;
        let mut resumed = 0;
        for (number, (log, _)) in self.all.iter().enumerate() {
            let events = log.events.lock().expect("no watcher panics").clone();
            events::check_watch_events(&events, revision, operations)
                .with_context(|| format!("watcher {number}"))?;
            resumed += log.resumed.load(Ordering::Relaxed);
        }
        Ok(resumed)
    }

    /// Stops all watchers.
    pub(crate) fn finish(self) -> anyhow::Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        for (_, task) in self.all {
            client::runtime().block_on(task).context("a watcher panicked")?;
        }
        Ok(())
    }
}

struct Watcher {
    route: ClientEndpoints,
    /// The current member, modulo the number of members.
    member: usize,
    log: Arc<EventLog>,
    stop: Arc<AtomicBool>,
}

impl Watcher {
    async fn run(mut self) {
        while !self.stop.load(Ordering::Relaxed) {
            // A stream ends when its member stops. Wrong events are in the log.
            if let Err(error) = self.follow_stream().await
                && self.route.allows_no_failure()
            {
                self.log.record_violation(format!("its stream is broken: {error:#}"));
            }
            self.member += 1;
            self.log.resumed.fetch_add(1, Ordering::Relaxed);
            // Reason to sleep: a dead member is not called too often.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn follow_stream(&mut self) -> anyhow::Result<()> {
        let has_start = self.log.has_start.load(Ordering::Relaxed);
        let start_revision = if has_start { self.log.revision.load(Ordering::Relaxed) + 1 } else { 0 };
        let (_requests, mut stream) = open_watch(&self.route, self.member, start_revision).await?;
        let (mut silent, mut pending) = (0, Vec::new());
        let stays = self.route.proxy == Some(ProxyKind::Grpc) || self.route.allows_no_failure();
        while (stays || silent < SILENT_MAX) && !self.stop.load(Ordering::Relaxed) {
            match tokio::time::timeout(POLL_INTERVAL, next_response(&mut stream)).await {
                Ok(message) => {
                    self.handle_response(&mut pending, message?)?;
                    silent = 0;
                }
                Err(_) => silent += 1,
            }
        }
        Ok(())
    }

    /// Processes a message. A fragmented one is processed when its last part has arrived.
    fn handle_response(&self, pending: &mut Vec<WatchEvent>, message: WatchResponse) -> anyhow::Result<()> {
        if message.compact_revision != 0 {
            self.log
                .record_violation(format!("it is canceled by a compaction at {}", message.compact_revision));
        }
        ensure!(!message.canceled, "canceled: {}", message.cancel_reason);
        let header = message.header.context("a message without a header")?.revision;
        if message.created && !self.log.has_start.load(Ordering::Relaxed) {
            if header != self.log.revision.load(Ordering::Relaxed) {
                self.log.record_violation(format!(
                    "it is created at revision {header}, not at {:?}",
                    self.log.revision
                ));
            }
            self.log.has_start.store(true, Ordering::Relaxed);
        }
        for event in message.events {
            pending.push(WatchEvent::from_proto(event)?);
        }
        if message.fragment {
            return Ok(());
        }
        // All events of a revision are in one message, so the next message starts with a later revision.
        let mut last = self.log.revision.load(Ordering::Relaxed);
        for of_revision in pending.chunk_by(|one, other| one.revision == other.revision) {
            let Some(first) = of_revision.first() else { continue };
            if first.revision <= last || first.revision > header {
                self.log.record_violation(format!(
                    "{first:?} came after revision {last}, under a header of {header}"
                ));
            }
            last = first.revision;
        }
        self.log.events.lock().expect("no watcher panics").append(pending);
        self.log.revision.store(last, Ordering::Relaxed);
        Ok(())
    }
}

impl EventLog {
    fn record_violation(&self, reason: String) {
        self.violation.lock().expect("no watcher panics").get_or_insert(reason);
    }
}

/// The compact revision in the first response to a watch from the beginning, after that of its creation.
pub(super) fn compact_revision(route: &ClientEndpoints) -> anyhow::Result<i64> {
    client::runtime().block_on(async {
        let (_requests, mut stream) = open_watch(route, 0, 2).await?;
        loop {
            let message = tokio::time::timeout(TIMEOUT, next_response(&mut stream)).await??;
            if message.canceled || !message.created {
                return Ok(message.compact_revision);
            }
        }
    })
}

async fn open_watch(
    route: &ClientEndpoints,
    at: usize,
    start_revision: i64,
) -> anyhow::Result<(mpsc::Sender<WatchRequest>, Streaming<WatchResponse>)> {
    let (requests, receiver) = mpsc::channel(1);
    let create = WatchCreateRequest {
        key: "key-".into(),
        range_end: "key.".into(),
        start_revision,
        prev_kv: true,
        fragment: at.is_multiple_of(2),
        ..WatchCreateRequest::default()
    };
    requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await?;
    let mut client = WatchClient::new(route.connect(at, TIMEOUT)?);
    let open = tokio::time::timeout(route.timeout(TIMEOUT), client.watch(ReceiverStream::new(receiver)));
    Ok((requests, open.await.context("no answer")??.into_inner()))
}

async fn next_response(stream: &mut Streaming<WatchResponse>) -> anyhow::Result<WatchResponse> {
    stream.message().await?.context("the stream ended")
}
