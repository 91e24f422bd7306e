//! Tests leases in a cluster: any member answers with the leader's times, and a new leader starts with the full TTL.

use api::{Caller, Consistency, KvApi as _, LeaseApi as _};
use std::sync::LazyLock;
use stdx::ManualClock;
use types::LeaseId;

use super::super::all_keys;
use super::super::leases::{keep_alive, leased_put};
use super::*;

async fn has_keys(member: &Member) -> bool {
    !all_keys(member, Consistency::Linearizable).await.is_empty()
}

#[tokio::test]
async fn follower_forwards_keep_alive_and_time_to_live() {
    let cluster = Cluster::start(3).await;
    let follower = cluster.follower().await;
    let member = cluster.member(follower);
    member.lease_grant(Caller::PUBLIC, LeaseId(7), 2).await.expect("granted");
    member.put(Caller::PUBLIC, leased_put("a", 7)).await.expect("written");
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(4) {
        assert_eq!(keep_alive(member, &[7, 8]).await, [2, 0]);
        let status =
            member.lease_time_to_live(Caller::PUBLIC, LeaseId(7), true).await.expect("answered").body;
        assert!((0..=2).contains(&status.ttl) && status.granted_ttl == 2, "{status:?}");
        // Reason to sleep: the interval between keep-alives.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(has_keys(member).await);
    let many: Vec<i64> = (0..40_000).collect();
    let times = keep_alive(member, &many).await;
    assert_eq!((times.len(), times[7], times[8]), (40_000, 2, 0));
    while has_keys(member).await {
        assert!(began.elapsed() < TIMEOUT, "it never expires");
        // Reason to sleep: the polling interval.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(keep_alive(member, &[7]).await, [0]);
    cluster.wait_converged().await;
}

#[tokio::test]
async fn new_leader_restarts_leases_with_full_ttl() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    cluster.member(leader).lease_grant(Caller::PUBLIC, LeaseId(7), 3).await.expect("granted");
    cluster.member(leader).put(Caller::PUBLIC, leased_put("a", 7)).await.expect("written");
    // Reason to sleep: most of the TTL has to pass.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let changed = Instant::now();
    cluster.stop(leader);
    let new = cluster.leader().await;
    while has_keys(cluster.member(new)).await {
        assert!(changed.elapsed() < TIMEOUT, "it never expires");
        // Reason to sleep: the polling interval.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(changed.elapsed() >= Duration::from_secs(3), "it ended after {:?}", changed.elapsed());
    cluster.restart(leader);
    cluster.wait_ready(leader).await;
    cluster.wait_converged().await;
}

#[tokio::test]
async fn keep_alive_fails_without_leader() {
    let mut cluster = Cluster::start(3).await;
    let follower = cluster.follower().await;
    cluster.member(follower).lease_grant(Caller::PUBLIC, LeaseId(7), 60).await.expect("granted");
    for other in (0..3).filter(|number| *number != follower) {
        cluster.stop(other);
    }
    // Until it notices, its queries fail. It may also have received the leadership, which it then gives up.
    let member = cluster.member(follower);
    wait_until("it knows of no leader", || member.node.shared.leader() == types::MemberId(0)).await;
    let refused = cluster.member(follower).lease_keep_alive(Caller::PUBLIC, vec![LeaseId(7)]).await;
    assert_eq!(refused.err(), Some(api::ApiError::NoLeader));
}

#[tokio::test]
async fn mass_lease_expiry_does_not_block_writes() {
    const LEASES: i64 = 5000;
    static CLOCK: LazyLock<Arc<ManualClock>> = LazyLock::new(|| Arc::new(ManualClock::new(0)));
    let cluster = Cluster::start_with(3, |_, handles| handles.clock = CLOCK.clone()).await;
    let member = Arc::clone(cluster.member(cluster.follower().await));
    let mut grants = tokio::task::JoinSet::new();
    for id in 1..=LEASES {
        let member = Arc::clone(&member);
        grants.spawn(async move {
            member.lease_grant(Caller::PUBLIC, LeaseId(id), 4).await.expect("granted");
            let key = types::Key::new(format!("k{id}").into()).expect("not empty");
            member.put(Caller::PUBLIC, types::Put { key, ..leased_put("k", id) }).await.expect("written");
        });
    }
    grants.join_all().await;
    let count = || member.node.state.load().leases.len();
    assert_eq!(count(), LEASES as usize);
    let began = Instant::now();
    while count() > 0 {
        assert!(began.elapsed() < TIMEOUT, "{} never expire", count());
        CLOCK.advance(Duration::from_millis(100));
        member.put(Caller::PUBLIC, super::super::put_request("other", "v")).await.expect("written");
        // Reason to sleep: the polling interval.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(all_keys(&member, Consistency::Linearizable).await.len(), 1);
    cluster.wait_converged().await;
}
