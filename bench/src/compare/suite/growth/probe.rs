//! A client that repeats a small put on a key that it watches, to see how long an operation delays other clients.
//!
//! It has its own thread and connection, so that decoding a large response does not count as the server's delay.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use proto::etcdserverpb::{PutRequest, WatchCreateRequest};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{sleep, timeout};

use crate::compare::suite::client::{Client, WatchStream};

const KEY: &str = "/probe";
/// The pause between an event and the next put.
const PAUSE: Duration = Duration::from_millis(1);
const EVENT_TIMEOUT: Duration = Duration::from_mins(1);

/// The longest times from sending a put.
#[derive(Default)]
pub(super) struct MaxLatencies {
    /// Until its response.
    pub(super) put: Duration,
    /// Until its event.
    pub(super) event: Duration,
}

/// A running probe. It also ends when it is dropped.
pub(super) struct LatencyProbe {
    running: oneshot::Sender<()>,
    result: oneshot::Receiver<Result<MaxLatencies>>,
}

impl LatencyProbe {
    /// Returns when the probe's first put, which is not measured, has its event.
    pub(super) async fn start(authority: &str) -> Self {
        let (running, stop) = oneshot::channel();
        let (ready, started) = oneshot::channel();
        let (done, result) = oneshot::channel();
        let authority = authority.to_owned();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let delays = runtime
                .context("no runtime")
                .and_then(|runtime| runtime.block_on(run(&authority, ready, stop)));
            // If the operation has failed, the result is not needed.
            let _ = done.send(delays);
        });
        // If the probe could not start, `stop` returns the reason.
        let _ = started.await;
        Self { running, result }
    }

    /// Waits for the last put and its event.
    pub(super) async fn stop(self) -> Result<MaxLatencies> {
        drop(self.running);
        self.result.await.context("the probe ended without a result")?.context("the probe failed")
    }
}

async fn run(
    authority: &str,
    ready: oneshot::Sender<()>,
    mut stop: oneshot::Receiver<()>,
) -> Result<MaxLatencies> {
    let client = Client::connect(authority, None).await?;
    let mut watch =
        client.watch(WatchCreateRequest { key: KEY.into(), ..WatchCreateRequest::default() }).await?;
    put_once(&client, &mut watch).await?;
    drop(ready);
    let mut longest = MaxLatencies::default();
    loop {
        let delays = put_once(&client, &mut watch).await?;
        longest = MaxLatencies { put: longest.put.max(delays.put), event: longest.event.max(delays.event) };
        if stop.try_recv() != Err(TryRecvError::Empty) {
            return Ok(longest);
        }
        sleep(PAUSE).await;
    }
}

async fn put_once(client: &Client, watch: &mut WatchStream) -> Result<MaxLatencies> {
    let start = Instant::now();
    let put = async {
        client
            .kv_client()
            .put(PutRequest { key: KEY.into(), value: "x".into(), ..PutRequest::default() })
            .await?;
        anyhow::Ok(start.elapsed())
    };
    let event = async {
        let events = timeout(EVENT_TIMEOUT, watch.next_events()).await.context("a put has no event")??;
        ensure!(events.len() == 1, "a put has {} events", events.len());
        Ok(start.elapsed())
    };
    let (put, event) = tokio::try_join!(put, event)?;
    Ok(MaxLatencies { put, event })
}
