//! Tests membership changes while the cluster serves clients.

use api::{ApiError, Caller, ClusterApi as _, Consistency, KvApi as _, StatusApi as _};
use types::MemberId;

use super::{Cluster, RestartableMember, peer_urls, wait_until};
use crate::StopReason;
use crate::tests::{all_keys, put_request};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_grows_to_three_and_shrinks_to_one() {
    let mut cluster = Cluster::start(1).await;
    cluster.member(0).put(Caller::PUBLIC, put_request("a", "1")).await.expect("written");
    for number in [1, 2] {
        let (slot, listener) = RestartableMember::new(number + 1);
        let added =
            cluster.member(0).member_add(Caller::PUBLIC, peer_urls(&slot), false).await.expect("added").body;
        assert!(!added.member.is_started() && added.members.len() as u64 == number + 1);
        let joined = cluster.join(slot, listener, added.member.id, &added.members);
        cluster.wait_ready(joined).await;
        cluster
            .member(joined)
            .put(Caller::PUBLIC, put_request("a", "2"))
            .await
            .expect("written by the new member");
        assert_eq!(all_keys(cluster.member(joined), Consistency::Linearizable).await.len(), 1);
    }
    cluster.wait_converged().await;

    // The leader can be removed too, here by a request to another member.
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let id = cluster.member(leader).id();
    let left = cluster.member(follower).member_remove(Caller::PUBLIC, id).await.expect("removed").body;
    assert!(left.iter().all(|member| member.id != id) && left.len() == 2);
    assert_eq!(cluster.member(leader).wait_stop_reason().await, StopReason::Removed);
    cluster.stop(leader);
    let survivor = cluster.leader().await;
    cluster.member(survivor).put(Caller::PUBLIC, put_request("a", "3")).await.expect("the others continue");
    assert_eq!(
        cluster.member(survivor).member_remove(Caller::PUBLIC, id).await.err(),
        Some(ApiError::MemberRemoved)
    );

    let other = cluster.follower().await;
    let id = cluster.member(other).id();
    cluster.member(survivor).member_remove(Caller::PUBLIC, id).await.expect("removed");
    assert_eq!(cluster.member(other).wait_stop_reason().await, StopReason::Removed);
    cluster.stop(other);
    cluster.member(survivor).put(Caller::PUBLIC, put_request("a", "4")).await.expect("alone again");
    let id = cluster.member(survivor).id();
    assert_eq!(
        cluster.member(survivor).member_remove(Caller::PUBLIC, id).await.err(),
        Some(ApiError::NotEnoughStarted)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_is_promoted_only_after_catching_up() {
    let mut cluster = Cluster::start(3).await;
    for number in 0..50 {
        cluster.member(0).put(Caller::PUBLIC, put_request("a", number.to_string())).await.expect("written");
    }
    let (slot, listener) = RestartableMember::new(4);
    let follower = cluster.follower().await;
    let added = cluster
        .member(follower)
        .member_add(Caller::PUBLIC, peer_urls(&slot), true)
        .await
        .expect("added")
        .body;
    let id = added.member.id;
    assert_eq!(
        cluster.member(follower).member_promote(Caller::PUBLIC, id).await.err(),
        Some(ApiError::LearnerNotReady)
    );
    let (another, _) = RestartableMember::new(5);
    let refused = cluster.member(follower).member_add(Caller::PUBLIC, peer_urls(&another), true).await.err();
    assert_eq!(refused, Some(ApiError::TooManyLearners));
    assert_eq!(
        cluster.member(follower).member_promote(Caller::PUBLIC, MemberId(9)).await.err(),
        Some(ApiError::MemberNotFound)
    );
    let joined = cluster.join(slot, listener, id, &added.members);
    cluster.wait_ready(joined).await;
    assert!(cluster.member(joined).is_learner());
    cluster.wait_converged().await;
    // It has caught up, but the leader may learn that a moment later.
    let members = loop {
        match cluster.member(follower).member_promote(Caller::PUBLIC, id).await {
            Err(ApiError::LearnerNotReady) => tokio::task::yield_now().await,
            promoted => break promoted.expect("it has caught up").body,
        }
    };
    assert!(members.iter().all(|member| !member.learner));
    assert_eq!(
        cluster.member(follower).member_promote(Caller::PUBLIC, id).await.err(),
        Some(ApiError::MemberNotLearner)
    );
    let learner = cluster.member(joined);
    wait_until("it knows that it is a voter", || !learner.is_learner()).await;
    cluster.wait_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_peer_url_is_refused() {
    let cluster = Cluster::start(3).await;
    let taken = peer_urls(&cluster.slots[1]);
    let member = cluster.member(0);
    assert_eq!(
        member.member_add(Caller::PUBLIC, taken.clone(), false).await.err(),
        Some(ApiError::PeerUrlExists)
    );
    assert_eq!(
        member.member_update(Caller::PUBLIC, MemberId(1), taken).await.err(),
        Some(ApiError::PeerUrlExists)
    );
    let (slot, _) = RestartableMember::new(7);
    let members =
        member.member_update(Caller::PUBLIC, MemberId(1), peer_urls(&slot)).await.expect("changed").body;
    assert_eq!(members[0].peer_urls, slot.record.peer_urls);
}

/// A wrong `--data-dir` with `--force-new-cluster` must not bootstrap an empty cluster that removes the members with the data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_new_cluster_has_no_effect_without_data() {
    let cluster = Cluster::start_with(3, |config, _| config.cluster.force_new_cluster = true).await;
    let members =
        cluster.member(0).members(Caller::PUBLIC, Consistency::Linearizable).await.expect("told").body;
    assert_eq!(members.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_new_cluster_keeps_data_and_removes_others() {
    let mut cluster = Cluster::start(3).await;
    cluster.member(0).put(Caller::PUBLIC, put_request("a", "1")).await.expect("written");
    cluster.wait_converged().await;
    let survivor = cluster.follower().await;
    for number in 0..3 {
        cluster.stop(number);
    }
    cluster.settings = |config, _| config.cluster.force_new_cluster = true;
    cluster.restart(survivor);
    cluster.wait_ready(survivor).await;
    let member = cluster.member(survivor);
    // The key gets the revision of the jump if the survivor had not stored that it is committed.
    let kept = all_keys(member, Consistency::Linearizable).await;
    assert!(kept.len() == 1 && kept[0].starts_with("a=1@"), "{kept:?}");
    member.put(Caller::PUBLIC, put_request("a", "2")).await.expect("it serves alone");
    let written = all_keys(member, Consistency::Linearizable).await;
    let revision = written[0].strip_prefix("a=2@").and_then(|revision| revision.parse::<u64>().ok());
    assert!(revision > Some(types::REVISION_BUMP_DEFAULT), "{written:?}");
    assert_eq!(member.members(Caller::PUBLIC, Consistency::Linearizable).await.expect("told").body.len(), 1);

    // Any other old member learns that it was removed, and new members can join.
    let other = (survivor + 1) % 3;
    cluster.settings = |_, _| {};
    cluster.restart(other);
    assert_eq!(cluster.member(other).wait_stop_reason().await, StopReason::Removed);
    cluster.stop(other);
    let (slot, listener) = RestartableMember::new(9);
    let added = cluster
        .member(survivor)
        .member_add(Caller::PUBLIC, peer_urls(&slot), false)
        .await
        .expect("added")
        .body;
    let joined = cluster.join(slot, listener, added.member.id, &added.members);
    cluster.wait_ready(joined).await;
    assert_eq!(all_keys(cluster.member(joined), Consistency::Linearizable).await, written);
}
