//! Tests watches in a cluster: without a leader, and while a snapshot is installed.

use api::{ApiError, Caller, KvApi as _, StatusApi as _, WatchApi as _, WatchBody};
use types::{KeyRange, MemberId};

use super::snapshots::cluster_with_lagging_member;
use super::{Cluster, TIMEOUT, wait_until};
use crate::tests::put_request;
use crate::tests::watches::{next_reply, watch_spec};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn require_leader_stream_ends_without_leader() {
    let mut cluster = Cluster::start(3).await;
    let (leader, stays) = (cluster.leader().await, cluster.follower().await);
    let mut required = cluster.member(stays).watch(Caller::PUBLIC, true).expect("there is a leader");
    let mut optional = cluster.member(stays).watch(Caller::PUBLIC, false).expect("opened");
    required.create(watch_spec(KeyRange::all(), None));
    assert!(matches!(next_reply(&mut *required).await.body, WatchBody::Created));
    cluster.stop(leader);
    // There soon is another leader, so the stream does not end.
    let successor = cluster.leader().await;
    cluster.member(successor).put(Caller::PUBLIC, put_request("a", "1")).await.expect("written");
    assert!(matches!(next_reply(&mut *required).await.body, WatchBody::Events { .. }));
    for other in (0..3).filter(|other| *other != stays && *other != leader) {
        cluster.stop(other);
    }
    let ended = tokio::time::timeout(TIMEOUT, required.next()).await.expect("it ends");
    assert_eq!(ended.err(), Some(ApiError::NoLeader));
    wait_until("it knows of no leader", || cluster.member(stays).node.shared.leader() == MemberId(0)).await;
    assert_eq!(cluster.member(stays).watch(Caller::PUBLIC, true).err(), Some(ApiError::NoLeader));
    optional.create(watch_spec(KeyRange::all(), Some(2)));
    assert!(matches!(next_reply(&mut *optional).await.body, WatchBody::Created));
    assert!(matches!(next_reply(&mut *optional).await.body, WatchBody::Events { .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_misses_no_event_during_snapshot_install() {
    let (mut cluster, slow) = cluster_with_lagging_member().await;
    let leader = cluster.leader().await;
    let newest = cluster.member(leader).header().revision.0;
    cluster.restart(slow);
    let member = cluster.member(slow);
    let mut stream = member.watch(Caller::PUBLIC, false).expect("opened");
    let start = member.header().revision.0;
    stream.create(watch_spec(KeyRange::all(), Some(start + 1)));
    stream.create(watch_spec(KeyRange::all(), Some(2)));
    let mut expect = [start + 1, 2];
    while expect.iter().any(|expect| *expect <= newest) {
        let reply = next_reply(&mut *stream).await;
        let WatchBody::Events { events, .. } = &reply.body else { continue };
        let expect = &mut expect[usize::try_from(reply.id.0).expect("small")];
        for event in events.iter() {
            assert_eq!(event.event.kv.mod_revision.0, *expect, "no event is missing or repeated");
            *expect += 1;
        }
    }
    // It also gets later events.
    cluster.member(leader).put(Caller::PUBLIC, put_request("c", "new")).await.expect("written");
    assert!(matches!(next_reply(&mut *stream).await.body, WatchBody::Events { .. }));
}
