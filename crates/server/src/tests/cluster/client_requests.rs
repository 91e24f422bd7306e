//! Tests that three members serve clients: through any of them, without one of them, and during leadership transfers.

use std::sync::Arc;

use api::{ApiError, Caller, ClusterApi as _, Consistency, KvApi as _};
use types::MemberId;

use super::Cluster;
use crate::tests::{all_keys, put_request};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_serves_reads_and_writes() {
    let cluster = Cluster::start(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.member(follower).put(Caller::PUBLIC, put_request("a", "1")).await.expect("written at a follower");
    cluster.member(leader).put(Caller::PUBLIC, put_request("b", "2")).await.expect("written at the leader");
    for number in 0..3 {
        let seen = all_keys(cluster.member(number), Consistency::Linearizable).await;
        assert_eq!(seen, ["a=1@2", "b=2@3"], "member {number}");
        let known = cluster
            .member(number)
            .members(Caller::PUBLIC, Consistency::Linearizable)
            .await
            .expect("told")
            .body;
        assert!(known.iter().all(|member| !member.client_urls.is_empty()), "all members are published");
    }
    cluster.wait_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_member_catches_up() {
    let mut cluster = Cluster::start(3).await;
    let stopped = cluster.leader().await;
    cluster.member(stopped).put(Caller::PUBLIC, put_request("a", "1")).await.expect("written");
    cluster.stop(stopped);
    let writer = cluster.follower().await;
    cluster.member(writer).put(Caller::PUBLIC, put_request("a", "2")).await.expect("written without it");
    cluster.restart(stopped);
    cluster.wait_ready(stopped).await;
    assert_eq!(all_keys(cluster.member(stopped), Consistency::Linearizable).await, ["a=2@3"]);
    cluster.wait_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_fails_no_request() {
    let cluster = Cluster::start(3).await;
    let (old, successor) = (cluster.leader().await, cluster.follower().await);
    let heir_id = cluster.member(successor).id();
    assert_eq!(
        cluster.member(successor).move_leader(Caller::PUBLIC, heir_id).await,
        Err(ApiError::NotLeader)
    );
    assert_eq!(
        cluster.member(old).move_leader(Caller::PUBLIC, MemberId(99)).await,
        Err(ApiError::BadTransferee)
    );
    cluster.member(old).move_leader(Caller::PUBLIC, heir_id).await.expect("moved");
    assert_eq!(cluster.leader().await, successor);

    let writer = Arc::clone(cluster.member(successor));
    let writing = tokio::spawn(async move {
        for number in 0..300 {
            writer.put(Caller::PUBLIC, put_request("a", number.to_string())).await.expect("no write fails");
        }
    });
    cluster.member(successor).step_down().await;
    assert!(!cluster.member(successor).node.shared.is_leader(), "another member is the leader");
    writing.await.expect("no write failed");
}
