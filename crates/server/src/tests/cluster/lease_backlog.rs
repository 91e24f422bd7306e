//! Tests renewals while a member does not apply its log.

use api::{Caller, KvApi as _, LeaseApi as _};
use types::LeaseId;

use super::super::leases::keep_alive;
use super::super::put_request;
use super::*;

/// A leader that applies nothing steps down after some election timeouts, so they are long here.
async fn start_cluster() -> Cluster {
    Cluster::start_with(3, |config, _| config.raft.election_timeout = Duration::from_secs(2)).await
}

/// Grants the leases 1 and 2 for a minute, and waits until every member has them.
async fn grant_two_leases(cluster: &Cluster) {
    for id in [1, 2] {
        cluster.member(0).lease_grant(Caller::PUBLIC, LeaseId(id), 60).await.expect("granted");
    }
    cluster.wait_converged().await;
}

/// Lease 1 is renewed in the same call.
async fn assert_renewal_waits(member: &Member, id: i64) {
    let answers =
        member.lease_keep_alive(Caller::PUBLIC, vec![LeaseId(id), LeaseId(1)]).await.expect("answered").body;
    assert_eq!(answers, [None, Some(60)], "lease {id}");
}

#[tokio::test]
async fn leader_with_a_backlog_renews_all_leases_but_those_that_it_ends() {
    let cluster = start_cluster().await;
    grant_two_leases(&cluster).await;
    let (leader, follower) =
        (cluster.member(cluster.leader().await), cluster.member(cluster.follower().await));
    // A leader knows the time that is left only once it has caught up in its term.
    leader.lease_time_to_live(Caller::PUBLIC, LeaseId(1), false).await.expect("answered");
    let stall = leader.applier.stall();
    follower.lease_revoke(Caller::PUBLIC, LeaseId(2)).await.expect("revoked");
    follower.lease_grant(Caller::PUBLIC, LeaseId(3), 30).await.expect("granted");
    follower.lease_grant(Caller::PUBLIC, LeaseId(4), i64::MAX).await.expect_err("the TTL is too large");
    assert_eq!(keep_alive(follower, &[1, 3, 9]).await, [60, 30, 0]);
    assert_eq!(keep_alive(leader, &[1, 9]).await, [60, 0]);
    assert_eq!(
        follower
            .lease_time_to_live(Caller::PUBLIC, LeaseId(1), false)
            .await
            .expect("answered")
            .body
            .granted_ttl,
        60
    );
    for (member, id) in [(follower, 2), (leader, 2), (leader, 3), (follower, 4)] {
        assert_renewal_waits(member, id).await;
    }
    drop(stall);
    assert_eq!(keep_alive(leader, &[1, 2, 3, 4]).await, [60, 0, 30, 0]);
}

#[tokio::test]
async fn member_with_a_backlog_renews_as_a_follower_and_as_the_new_leader() {
    let cluster = start_cluster().await;
    grant_two_leases(&cluster).await;
    let (old, new) = (cluster.member(cluster.leader().await), cluster.member(cluster.follower().await));
    let stall = new.applier.stall();
    old.lease_revoke(Caller::PUBLIC, LeaseId(2)).await.expect("revoked");
    old.lease_grant(Caller::PUBLIC, LeaseId(3), 30).await.expect("granted");
    old.put(Caller::PUBLIC, put_request("a", "v")).await.expect("written");
    assert_eq!(keep_alive(new, &[1, 2, 3]).await, [60, 0, 30]);
    old.node.driver.transfer_leadership(new.id);
    wait_until("the member with the backlog leads", || new.node.shared.is_confirmed_leader()).await;
    assert_eq!(keep_alive(old, &[1, 3, 9]).await, [60, 30, 0]);
    assert_eq!(keep_alive(new, &[1]).await, [60]);
    assert_renewal_waits(old, 2).await;
    drop(stall);
    assert_eq!(keep_alive(old, &[1, 2, 3]).await, [60, 0, 30]);
}

#[tokio::test]
async fn checkpoint_survives_restart_of_all_members_unless_a_renewal_has_followed() {
    let settings: Settings = |config, _| config.api.lease_checkpoint_interval = Some(Duration::from_secs(4));
    let mut cluster = Cluster::start_with(3, settings).await;
    grant_two_leases(&cluster).await;
    let remaining =
        |member: &Member, id| member.node.state.load().leases.get(LeaseId(id)).expect("exists").remaining;
    let leader = cluster.member(cluster.leader().await);
    wait_until("there are checkpoints", || remaining(leader, 1) > 0 && remaining(leader, 2) > 0).await;
    assert_eq!(keep_alive(cluster.member(cluster.follower().await), &[1]).await, [60]);
    (0..3).for_each(|number| cluster.stop(number));
    (0..3).for_each(|number| cluster.restart(number));
    for number in 0..3 {
        cluster.wait_ready(number).await;
    }
    let member = cluster.member(0);
    let left = async |id| {
        member.lease_time_to_live(Caller::PUBLIC, LeaseId(id), false).await.expect("answered").body.ttl
    };
    let (dead, renewed) = (left(2).await, left(1).await);
    assert!(dead <= 56 && renewed >= dead + 2, "{renewed} s and {dead} s");
}

#[tokio::test]
async fn leader_with_a_backlog_resets_a_checkpoint_once() {
    let settings: Settings = |config, _| {
        config.raft.election_timeout = Duration::from_secs(2);
        config.api.lease_checkpoint_interval = Some(Duration::from_secs(4));
    };
    let cluster = Cluster::start_with(3, settings).await;
    cluster.member(0).lease_grant(Caller::PUBLIC, LeaseId(1), 60).await.expect("granted");
    let leader = cluster.member(cluster.leader().await);
    let has_checkpoint =
        || leader.node.state.load().leases.get(LeaseId(1)).is_some_and(|info| info.remaining > 0);
    wait_until("there is a checkpoint", has_checkpoint).await;
    cluster.wait_converged().await;
    let follower = cluster.member(cluster.follower().await);
    let _stall = leader.applier.stall();
    follower.put(Caller::PUBLIC, put_request("a", "v")).await.expect("written");
    let last = leader.node.driver.status().last;
    for _ in 0..3 {
        assert_eq!(keep_alive(follower, &[1]).await, [60]);
    }
    assert_eq!(leader.node.driver.status().last.0, last.0 + 1);
}
