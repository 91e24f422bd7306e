//! Tests that a member whose data differs is detected, and stops serving clients.

use std::time::Duration;

use api::{AlarmAction, ApiError, Caller, Consistency, KvApi as _, MaintenanceApi as _, V2Api as _};
use types::{Alarm, AlarmKind};

use super::{Cluster, wait_until};
use crate::tests::{all_keys, put_request};
use crate::{Config, Handles};

/// Compares the members often, and not only every 30 seconds.
fn frequent_check_config(config: &mut Config, _: &mut Handles) {
    config.checks.corrupt_check_time = Some(Duration::from_millis(300));
    config.checks.initial_corrupt_check = true;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_member_gets_corrupt_alarm_and_stops_serving() {
    let cluster = Cluster::start_with(3, frequent_check_config).await;
    let (leader, wrong) = (cluster.leader().await, cluster.follower().await);
    cluster.member(leader).put(Caller::PUBLIC, put_request("a", "1")).await.expect("written");
    cluster.wait_converged().await;
    cluster.member(wrong).applier.inject_corruption(&put_request("ghost", "?"));
    cluster.member(leader).put(Caller::PUBLIC, put_request("a", "2")).await.expect("written");

    let member = cluster.member(wrong);
    wait_until("it knows that it is corrupt", || member.node.shared.is_corrupt()).await;
    assert_eq!(member.put(Caller::PUBLIC, put_request("b", "1")).await.err(), Some(ApiError::Corrupt));
    let all = types::RangeQuery::new(types::KeyRange::all());
    assert_eq!(
        member.range(Caller::PUBLIC, all, Consistency::Serializable).await.err(),
        Some(ApiError::Corrupt)
    );
    let watch = types::v2::Watch {
        path: types::v2::Path::clean("/"),
        recursive: true,
        stream: false,
        since: Some(1),
    };
    assert_eq!(member.v2_watch(watch).await.err(), Some(ApiError::Corrupt));
    let alarm = Alarm { member: member.id(), kind: AlarmKind::Corrupt };
    let alarms =
        cluster.member(leader).alarm(Caller::PUBLIC, AlarmAction::Get(None)).await.expect("told").body;
    assert_eq!(alarms, [alarm], "no other member is declared corrupt");
    cluster.member(leader).put(Caller::PUBLIC, put_request("a", "3")).await.expect("the others continue");
    assert_eq!(all_keys(cluster.member(leader), Consistency::Linearizable).await, ["a=3@4"]);
}
