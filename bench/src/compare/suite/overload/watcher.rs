//! A watch on the connection of the noisy clients, which must receive every put of the quiet client.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use proto::etcdserverpb::{DeleteRangeRequest, WatchCreateRequest};
use proto::mvccpb::event::EventType;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, timeout};

use super::quiet_client::{PUT_KEY, due_time};
use crate::compare::suite::client::{Client, WatchStream};
use crate::load::{CallStats, LatencyPercentiles};

const END_TIMEOUT: Duration = Duration::from_secs(30);

/// A running watch.
pub(super) struct WatchLatencyProbe {
    client: Client,
    task: JoinHandle<Result<LatencyPercentiles>>,
}

impl WatchLatencyProbe {
    /// Must be called before the quiet client starts with the same `epoch`.
    pub(super) async fn start(client: &Client, epoch: Instant) -> Result<Self> {
        let watch = client.watch(WatchCreateRequest { key: PUT_KEY.into(), ..WatchCreateRequest::default() });
        Ok(Self { client: client.clone(), task: spawn_local(check_events(watch.await?, epoch)) })
    }

    /// Deletes the key, and waits for that event. Returns the times from when a put was due until its event.
    pub(super) async fn stop(self) -> Result<LatencyPercentiles> {
        let delete = DeleteRangeRequest { key: PUT_KEY.into(), ..DeleteRangeRequest::default() };
        self.client.kv_client().delete_range(delete).await?;
        timeout(END_TIMEOUT, self.task).await.context("the last event did not arrive")??
    }
}

async fn check_events(mut watch: WatchStream, epoch: Instant) -> Result<LatencyPercentiles> {
    let mut delays = CallStats::new();
    let mut version = 0;
    loop {
        for event in watch.next_events().await? {
            if event.r#type() == EventType::Delete {
                return Ok(delays.latency());
            }
            let pair = event.kv.context("an event has no key")?;
            version += 1;
            ensure!(pair.version == version, "version {} arrived instead of {version}", pair.version);
            if let Some(due) = due_time(&pair.value, epoch) {
                delays.add_success(due.elapsed(), 1, true);
            }
        }
    }
}
