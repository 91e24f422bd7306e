//! Tests leases on a single member: errors as in etcd 3.4.23, expiry, and clock jumps.

use api::{LeaseStatus, Reply};

use super::*;

pub(super) fn leased_put(name: &'static str, lease: i64) -> Put {
    Put { lease: LeaseId(lease), ..put_request(name, "v") }
}

fn unknown_lease_status(id: i64) -> LeaseStatus {
    LeaseStatus { id: LeaseId(id), ttl: -1, granted_ttl: 0, keys: vec![] }
}

async fn lease_status(member: &Member, id: i64) -> LeaseStatus {
    member.lease_time_to_live(Caller::PUBLIC, LeaseId(id), true).await.expect("answered").body
}

/// Asks again while an entry on one of the leases is pending, as the gateway does.
pub(super) async fn keep_alive(member: &Member, ids: &[i64]) -> Vec<i64> {
    let ids: Vec<LeaseId> = ids.iter().copied().map(LeaseId).collect();
    let renewed = async {
        loop {
            let answers = member.lease_keep_alive(Caller::PUBLIC, ids.clone()).await.expect("answered").body;
            if let Some(times) = answers.into_iter().collect::<Option<Vec<i64>>>() {
                return times;
            }
            // Reason to sleep: the caller of a pending renewal has to ask again.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(member.node.config.raft.request_timeout(), renewed)
        .await
        .expect("no entry stays pending")
}

#[tokio::test]
async fn lease_edge_cases_are_answered_as_in_etcd() {
    let member = TestDisks::new().start_member(&single_member_config()).await;
    let grant = async |id, ttl| {
        let granted = member.lease_grant(Caller::PUBLIC, LeaseId(id), ttl).await;
        granted.map(|Reply { header, body }| (header.revision.0, body.id.0, body.ttl))
    };
    let (revision, id, ttl) = grant(0, 10).await.expect("granted");
    assert!(revision == 1 && id > 0 && ttl == 10, "{id}");
    assert_eq!(grant(7, 10).await, Ok((1, 7, 10)));
    assert_eq!(grant(7, 20).await, Err(ApiError::LeaseExists));
    assert_eq!(grant(-7, 10).await, Ok((1, -7, 10)));
    // One and a half election timeouts, in whole seconds.
    assert_eq!(grant(8, 0).await, Ok((1, 8, 1)));
    assert_eq!(grant(9, -5).await, Ok((1, 9, 1)));
    assert_eq!(grant(10, 9_000_000_000).await, Ok((1, 10, 9_000_000_000)));
    assert_eq!(grant(11, 9_000_000_001).await, Err(ApiError::LeaseTtlTooLarge));
    assert_eq!(lease_status(&member, 999).await, unknown_lease_status(999));
    assert_eq!(lease_status(&member, 0).await, unknown_lease_status(0));
    assert_eq!(keep_alive(&member, &[999, 7, 0, -7]).await, [0, 10, 0, 10]);
    for id in [999, 0] {
        assert_eq!(
            member.lease_revoke(Caller::PUBLIC, LeaseId(id)).await.err(),
            Some(ApiError::LeaseNotFound)
        );
    }
    assert_eq!(member.put(Caller::PUBLIC, leased_put("a", 999)).await.err(), Some(ApiError::LeaseNotFound));
    for name in ["b", "a", "c"] {
        member.put(Caller::PUBLIC, leased_put(name, 7)).await.expect("written");
    }
    member.put(Caller::PUBLIC, leased_put("c", 10)).await.expect("written");
    let status = lease_status(&member, 7).await;
    assert!((9..=10).contains(&status.ttl) && status.granted_ttl == 10, "{status:?}");
    assert_eq!(status.keys, ["a", "b"]);
    // Revoking a lease creates a revision only if the lease has keys.
    assert_eq!(
        member.lease_revoke(Caller::PUBLIC, LeaseId(-7)).await.map(|reply| reply.header.revision),
        Ok(Revision(5))
    );
    assert_eq!(
        member.lease_revoke(Caller::PUBLIC, LeaseId(7)).await.map(|reply| reply.header.revision),
        Ok(Revision(6))
    );
    assert_eq!(all_keys(&member, Consistency::Linearizable).await, ["c=v@5"]);
    let leases = member.leases(Caller::PUBLIC).await.expect("answered").body;
    assert!(leases.len() >= 2 && leases.ends_with(&[LeaseId(10)]), "{leases:?}");
    let metrics = member.metrics();
    for line in
        ["etcd_debugging_lease_granted_total 6", "etcd_debugging_lease_revoked_total 2", "renewed_total 2"]
    {
        assert!(metrics.contains(line), "{line} in {metrics}");
    }
}

#[tokio::test]
async fn expired_lease_deletes_its_keys_at_one_revision() {
    let member = TestDisks::new().start_member(&single_member_config()).await;
    member.lease_grant(Caller::PUBLIC, LeaseId(7), 1).await.expect("granted");
    for name in ["a", "b"] {
        member.put(Caller::PUBLIC, leased_put(name, 7)).await.expect("written");
    }
    let began = Instant::now();
    while began.elapsed() < Duration::from_millis(2500) {
        assert_eq!(keep_alive(&member, &[7]).await, [1]);
        // Reason to sleep: the interval between keep-alives.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let last = Instant::now();
    assert_eq!(keep_alive(&member, &[7]).await, [1]);
    while !all_keys(&member, Consistency::Linearizable).await.is_empty() {
        assert!(last.elapsed() < Duration::from_secs(20), "it never expires");
        // Reason to sleep: the polling interval.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(last.elapsed() >= Duration::from_secs(1), "it ended after {:?}", last.elapsed());
    assert_eq!(member.header().revision, Revision(4));
    assert_eq!(
        (lease_status(&member, 7).await, keep_alive(&member, &[7]).await),
        (unknown_lease_status(7), vec![0])
    );
    // The thread that ended the lease learns the outcome a moment later.
    while !member.metrics().contains("etcd_debugging_server_lease_expired_total 1") {
        assert!(last.elapsed() < Duration::from_secs(20), "it is not counted");
        // Reason to sleep: the polling interval.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn lease_survives_member_stall() {
    let clock = Arc::new(ManualClock::new(NEW_YEAR_NS));
    let handles = Handles { clock: Arc::clone(&clock) as _, ..test_handles() };
    let member = TestDisks::new().start_member_with(&single_member_config(), &handles).await;
    member.lease_grant(Caller::PUBLIC, LeaseId(7), 2).await.expect("granted");
    member.put(Caller::PUBLIC, leased_put("a", 7)).await.expect("written");
    clock.advance(Duration::from_hours(1));
    // Reason to sleep: nothing should happen, and otherwise it would happen within these rounds.
    tokio::time::sleep(Duration::from_millis(400)).await;
    assert_eq!(all_keys(&member, Consistency::Linearizable).await.len(), 1);
    assert_eq!(keep_alive(&member, &[7]).await, [2]);
    let mut passed = Duration::ZERO;
    while !all_keys(&member, Consistency::Linearizable).await.is_empty() {
        clock.advance(Duration::from_millis(100));
        passed += Duration::from_millis(100);
        assert!(passed < Duration::from_mins(10), "it never expires");
        // Reason to sleep: the member only checks its clock from time to time.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(passed >= Duration::from_secs(2), "it ended after {passed:?}");
}

#[tokio::test]
async fn restart_keeps_leases_and_checkpointed_ttl() {
    let clock = Arc::new(ManualClock::new(NEW_YEAR_NS));
    let handles = Handles { clock: Arc::clone(&clock) as _, ..test_handles() };
    let mut config = single_member_config();
    config.api.lease_checkpoint_interval = Some(Duration::from_secs(2));
    let disks = TestDisks::new();
    let member = disks.start_member_with(&config, &handles).await;
    member.lease_grant(Caller::PUBLIC, LeaseId(7), 100).await.expect("granted");
    member.put(Caller::PUBLIC, leased_put("a", 7)).await.expect("written");
    let left = || member.node.state.load().leases.get(LeaseId(7)).map(|info| info.remaining);
    let mut passed = 0;
    while left() == Some(0) {
        clock.advance(Duration::from_millis(500));
        passed += 1;
        assert!(passed < 1000, "there is no checkpoint");
        // Reason to sleep: the member only checks its clock from time to time.
        tokio::time::sleep(Duration::from_millis(150)).await;
    }
    let left = left().expect("the lease exists");
    assert!((2..100).contains(&left), "{left} s");
    drop(member);
    let member = disks.start_member_with(&config, &handles).await;
    let status = self::lease_status(&member, 7).await;
    assert!(status.ttl <= left && status.granted_ttl == 100, "{status:?}");
    assert_eq!(status.keys, ["a"]);
    // A renewal first resets the checkpoint.
    assert_eq!(keep_alive(&member, &[7]).await, [100]);
    let info = member.node.state.load().leases.get(LeaseId(7));
    assert_eq!(info.map(|info| info.remaining), Some(0));
}
