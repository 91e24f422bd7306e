//! Tests that a member gets a snapshot if it lags too far behind for the WAL, while clients read from it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::{Caller, Consistency, KvApi as _, StatusApi as _};

use super::{Cluster, TIMEOUT, wait_until};
use crate::tests::{all_keys, put_request};
use crate::{Config, Handles};

/// Keeps almost nothing of the WAL.
fn short_wal_config(config: &mut Config, _: &mut Handles) {
    config.storage.replay_bytes_max = 64 << 10;
    config.storage.wal_bytes_kept = 1 << 10;
    config.storage.wal_segment_bytes = 64 << 10;
}

/// Three members, one of which has only the first key, is stopped, and needs a snapshot when it is restarted.
pub(super) async fn cluster_with_lagging_member() -> (Cluster, usize) {
    let mut cluster = Cluster::start_with(3, short_wal_config).await;
    let lagging = cluster.follower().await;
    cluster.member(lagging).put(Caller::PUBLIC, put_request("a", "1")).await.expect("written");
    cluster.wait_converged().await;
    cluster.stop(lagging);
    write_until_wal_released(&cluster).await;
    (cluster, lagging)
}

/// Writes until the leader has deleted the beginning of its WAL.
async fn write_until_wal_released(cluster: &Cluster) {
    let writer = cluster.leader().await;
    let node = &cluster.member(writer).node;
    for _ in 0..600 {
        cluster
            .member(writer)
            .put(Caller::PUBLIC, put_request("a", vec![b'x'; 2_000]))
            .await
            .expect("written");
    }
    cluster.member(writer).put(Caller::PUBLIC, put_request("b", "last")).await.expect("written");
    let began = Instant::now();
    // The WAL is deleted up to where it was at an earlier check. On a busy machine, all writes can be between two checks.
    while node.shared.wal_released_index().0 <= 100 {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting until the log was deleted");
        cluster.member(writer).put(Caller::PUBLIC, put_request("b", "last")).await.expect("written");
        // Reason to sleep: the polling interval.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_member_catches_up_by_snapshot() {
    let (mut cluster, lagging) = cluster_with_lagging_member().await;
    cluster.restart(lagging);
    cluster.wait_ready(lagging).await;
    let seen = all_keys(cluster.member(lagging), Consistency::Linearizable).await;
    assert_eq!(seen.len(), 2);
    cluster.wait_converged().await;
    let live = cluster.slots[lagging].parent.path().join("member/current");
    assert!(live.exists(), "it received a snapshot");

    // From now on, it uses the new files.
    cluster.stop(lagging);
    cluster.restart(lagging);
    cluster.wait_ready(lagging).await;
    assert_eq!(all_keys(cluster.member(lagging), Consistency::Linearizable).await, seen);
    cluster.wait_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_continue_during_snapshot_install() {
    let (mut cluster, slow) = cluster_with_lagging_member().await;
    cluster.restart(slow);
    let reader = Arc::clone(cluster.member(slow));
    let stop = Arc::new(AtomicBool::new(false));
    let reading = tokio::spawn({
        let (reader, stop) = (Arc::clone(&reader), Arc::clone(&stop));
        async move {
            let mut last = 0;
            while !stop.load(Ordering::Relaxed) {
                let revision = reader.header().revision.0;
                assert!(revision >= last, "the revision went back from {last} to {revision}");
                last = revision;
                assert!(!all_keys(&reader, Consistency::Serializable).await.is_empty());
            }
        }
    });
    let leader = cluster.leader().await;
    let revision = cluster.member(leader).header().revision;
    wait_until("it has caught up", || reader.header().revision >= revision).await;
    stop.store(true, Ordering::Relaxed);
    reading.await.expect("all reads were consistent");
    cluster.wait_converged().await;
    // When it has no readers any more, the old database is deleted.
    let old = cluster.slots[slow].parent.path().join("member/db");
    wait_until("the old database is gone", || {
        reader.applier.remove_unused_files();
        !old.exists()
    })
    .await;
}
