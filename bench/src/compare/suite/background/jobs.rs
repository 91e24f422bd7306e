//! The jobs that an operator or a schedule starts on a member. Each returns when it has ended.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, DefragmentRequest, PutRequest, SnapshotRequest, StatusRequest};
use tokio::time::{sleep, timeout};

use super::member::{Member, POLL_INTERVAL, TIMEOUT};
use crate::call;
use crate::compare::server::{InitialCluster, ServerProcess};
use crate::compare::suite::client::Client;

/// The responses count as written bytes, so more frequent scrapes would keep the member from becoming idle.
const SCRAPE_INTERVAL: Duration = Duration::from_millis(200);

/// Polls until `is_met`, which `what` describes.
async fn wait_until(
    what: &str,
    interval: Duration,
    mut is_met: impl AsyncFnMut() -> Result<bool>,
) -> Result<()> {
    let poll = async {
        while !is_met().await? {
            sleep(interval).await;
        }
        Ok(())
    };
    timeout(TIMEOUT, poll).await.with_context(|| format!("waited {} s until {what}", TIMEOUT.as_secs()))?
}

/// It makes a new revision, so that a compaction covers all earlier ones.
pub(super) async fn small_put(client: &Client) -> Result<()> {
    let put = PutRequest { key: "probe".into(), value: "probe".into(), ..PutRequest::default() };
    client.kv_client().put(put).await?;
    Ok(())
}

/// Compacts all history. With `physical`, it also waits until the rows are removed.
pub(super) async fn compact(client: &Client, physical: bool) -> Result<()> {
    client.compact(client.current_revision().await?, physical).await.context("the compaction failed")
}

pub(super) async fn defragment(client: &Client) -> Result<()> {
    client
        .maintenance_client()
        .defragment(DefragmentRequest {})
        .await
        .context("the defragmentation failed")?;
    Ok(())
}

pub(super) async fn disarm_alarms(client: &Client) -> Result<()> {
    let mut maintenance = client.maintenance_client();
    for raised in maintenance.alarm(AlarmRequest::default()).await?.into_inner().alarms {
        let action = AlarmAction::Deactivate.into();
        maintenance.alarm(AlarmRequest { action, member_id: raised.member_id, alarm: raised.alarm }).await?;
    }
    Ok(())
}

/// Receives a snapshot, and discards it.
pub(super) async fn download_snapshot(client: &Client) -> Result<()> {
    let download = async {
        let mut chunks = client.maintenance_client().snapshot(SnapshotRequest {}).await?.into_inner();
        while chunks.message().await?.is_some() {}
        anyhow::Ok(())
    };
    timeout(TIMEOUT, download).await.context("it took too long").flatten().context("the snapshot failed")
}

/// Adds a learner, waits until it has what the `member` had then, and removes it again.
pub(super) async fn catch_up(member: &Member, client: &Client) -> Result<()> {
    let applied = async |client: &Client| {
        anyhow::Ok(
            client.maintenance_client().status(StatusRequest {}).await?.into_inner().raft_applied_index,
        )
    };
    let (address, (system, config)) = (member.process.client_address(), member.learner_config()?);
    let id = call::add_learner(&address, &config.peer_url()).await?;
    let target = applied(client).await?;
    let cluster = InitialCluster::existing(&[member.process.config().clone(), config.clone()]);
    let mut learner = ServerProcess::launch(system, &config, &cluster)?;
    wait_until("the learner has caught up", POLL_INTERVAL, async || {
        learner.check_alive().context("the learner has ended")?;
        // It answers nothing while it starts.
        let index = async { applied(&Client::connect(&learner.client_address(), None).await?).await };
        Ok(index.await.is_ok_and(|index| index >= target))
    })
    .await?;
    member.keep_io_of(&learner)?;
    drop(learner);
    call::remove_member(&address, id).await
}

/// The numbers of scheduled backups that were saved, and that have failed.
async fn backup_results(member: &Member) -> Result<[u64; 2]> {
    member.metrics(["kvorum_snapshots_saved_total", "kvorum_snapshots_failed_total"]).await
}

/// Waits until the scheduled backup has ended.
pub(super) async fn wait_for_backup(member: &Member) -> Result<()> {
    wait_until("the backup ends", SCRAPE_INTERVAL, async || Ok(backup_results(member).await? != [0, 0]))
        .await?;
    let [_, failed] = backup_results(member).await?;
    ensure!(failed == 0, "the scheduled backup failed");
    Ok(())
}

/// Waits until the member merges its files, or has nothing left to do.
pub(super) async fn wait_for_merge_or_idle(member: &Member) -> Result<()> {
    let is_merging = async || Ok(member.metrics(["etcd_disk_defrag_inflight"]).await? != [0]);
    tokio::select! {
        result = wait_until("a merge begins", SCRAPE_INTERVAL, is_merging) => result,
        result = member.wait_until_idle() => result,
    }
}

/// Waits until the member has reclaimed so much that its DB size is below `bytes`. It fails when the member is idle after `limit`.
pub(super) async fn wait_for_size_below(member: &Member, bytes: u64, limit: Duration) -> Result<()> {
    let is_below = async || anyhow::Ok(member.metrics(["etcd_mvcc_db_total_size_in_bytes"]).await? < [bytes]);
    if let Ok(ended) = timeout(limit, wait_until("the DB size falls", SCRAPE_INTERVAL, &is_below)).await {
        return ended;
    }
    member.wait_until_idle().await?;
    ensure!(
        is_below().await?,
        "the DB size has not fallen below {} MiB in {} s",
        bytes >> 20,
        limit.as_secs()
    );
    Ok(())
}
