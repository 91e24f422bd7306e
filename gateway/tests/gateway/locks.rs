//! Tests of the codes and texts with which locks and elections pass on the errors of their member.

use api::ApiError;
use gateway::Limits;
use proto::v3electionpb::CampaignRequest;
use proto::v3electionpb::election_client::ElectionClient;
use proto::v3lockpb::LockRequest;
use proto::v3lockpb::lock_client::LockClient;
use tonic::Code;

use crate::TestGateway;
use crate::grpc::{code_and_text, connect_channel};

/// After this text, etcd's Go client repeats the call at another member.
const NOT_SENT: &str = "there is no connection available";

#[tokio::test]
async fn lock_and_campaign_keep_only_the_codes_of_refusals() {
    let gateway = TestGateway::start(Limits::default()).await;
    let channel = connect_channel(&gateway).await;
    let (mut locks, mut elections) = (LockClient::new(channel.clone()), ElectionClient::new(channel));
    let v2_root_required = "kvorum: permission denied: only v2 has users, so this call needs a root of v2; use `kvorumctl --user` with its \
        correct password; etcdctl cannot send a v2 password, and needs a client certificate with the common name of a root of v2; \
        --require-v2-root=false on the members admits everybody to this call, and so to all v2 data";
    let auth_off = "kvorum: authentication is off, so this member with --initial-root-password-file has not executed the request";
    let auth_required = "kvorum: authentication cannot be disabled at a member with --initial-root-password-file; restart all members \
        without that setting first";
    let loopback = "kvorum: other hosts cannot reach a peer URL on loopback: x";
    let cut_off =
        "kvorum: this standby member has no leader, and has not executed the request; use another member";
    let tokens_pending = "kvorum: this member is still fetching the tokens of the other members, and has not executed the request";
    for (error, code, text, reason) in [
        (ApiError::no_memory("for x"), Code::ResourceExhausted, "kvorum: not enough memory for x", None),
        (
            ApiError::deletion_too_large("x"),
            Code::ResourceExhausted,
            "kvorum: too many keys to delete at once: x",
            None,
        ),
        (ApiError::loopback_peer_url("x"), Code::FailedPrecondition, loopback, None),
        (ApiError::V2RootRequired, Code::PermissionDenied, v2_root_required, None),
        (ApiError::AuthOff, Code::Unavailable, auth_off, None),
        (ApiError::AuthRequired, Code::FailedPrecondition, auth_required, None),
        (ApiError::CutOff, Code::Unavailable, NOT_SENT, Some(cut_off)),
        (ApiError::TokensPending, Code::Unavailable, NOT_SENT, Some(tokens_pending)),
        (ApiError::Stopped, Code::Unavailable, "etcdserver: server stopped", None),
        (ApiError::PermissionDenied, Code::Unknown, "etcdserver: permission denied", None),
        (ApiError::NoSpace, Code::Unknown, "etcdserver: mvcc: database space exceeded", None),
        (ApiError::TimedOut, Code::Unknown, "etcdserver: request timed out", None),
        (ApiError::TooManyLeases, Code::Unknown, "kvorum: too many leases", None),
        (ApiError::Internal("x".to_owned()), Code::Unknown, "x", None),
    ] {
        *gateway.fake.txn_error.lock() = Some(error);
        let lock = locks.lock(LockRequest { name: "a".into(), lease: 1 }).await.expect_err("refused");
        let request = CampaignRequest { name: "a".into(), lease: 1, value: "v".into() };
        let campaign = elections.campaign(request).await.expect_err("refused");
        for status in [lock, campaign] {
            assert_eq!(code_and_text(&status), (code, text));
            let sent = status.metadata().get("kvorum-reason").map(|sent| sent.to_str().expect("ASCII"));
            assert_eq!(sent, reason, "{text}");
        }
    }
    gateway.stop().await;
}
