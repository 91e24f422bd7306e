//! Tests simple tokens in a cluster whose members have different clocks.

use std::sync::atomic::{AtomicI64, Ordering};

use api::{AuthRequest, Caller, MaintenanceApi as _};
use stdx::ManualClock;
use types::Secret;

use super::super::auth::{auth_request, sign_in};
use super::*;

#[tokio::test]
async fn new_token_works_at_once_at_members_whose_clocks_differ_by_days() {
    const TWO_DAYS_NS: i64 = 48 * 3600 * 1_000_000_000;
    static MEMBERS: AtomicI64 = AtomicI64::new(1);
    let cluster = Cluster::start_with(3, |_, handles| {
        let clock = ManualClock::new(MEMBERS.fetch_add(1, Ordering::Relaxed) * TWO_DAYS_NS);
        handles.clock = Arc::new(clock);
    })
    .await;
    for request in [
        AuthRequest::UserAdd { name: "root".into(), password: Some(Secret::new("root-password")) },
        AuthRequest::UserGrantRole { user: "root".into(), role: "root".into() },
        AuthRequest::Enable,
    ] {
        auth_request(cluster.member(0), &Caller::default(), request).await.expect("legal");
    }
    cluster.wait_converged().await;
    for issuer in 0..3 {
        let root = sign_in(cluster.member(issuer), "root").await;
        for number in 0..3 {
            assert_eq!(
                cluster.member(number).status(&root).await.map(drop),
                Ok(()),
                "from {issuer} at {number}"
            );
        }
    }
}
