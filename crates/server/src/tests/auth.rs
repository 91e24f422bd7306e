//! Tests users and roles through the API.

use ::auth::tokens::{Method, Signer};
use api::{ApiError, AuthReply, AuthRequest, Caller, SnapshotOptions, WatchBody};
use types::{Access, Permission, PutReply, Secret};

use super::watches::watch_spec;
use super::*;

pub(super) async fn auth_request(
    member: &Arc<Member>,
    caller: &Caller,
    request: AuthRequest,
) -> Result<AuthReply, ApiError> {
    member.auth(caller, request, None).await.map(|reply| reply.body)
}

pub(super) async fn sign_in(member: &Arc<Member>, name: &str) -> Caller {
    let password = Secret::new(format!("{name}-password"));
    let request = AuthRequest::Authenticate { name: name.into(), password };
    let AuthReply::Token(token) = auth_request(member, &Caller::default(), request).await.expect("a token")
    else {
        panic!("an unexpected answer")
    };
    Caller { token: Some(Secret::new(token)), ..Caller::default() }
}

fn grant_permission_request(
    role: &str,
    access: Access,
    key: &'static str,
    range_end: &'static str,
) -> AuthRequest {
    let permission = Permission { access, key: key.into(), range_end: range_end.into() };
    AuthRequest::RoleGrantPermission { role: role.into(), permission: Some(permission) }
}

/// A member with authentication enabled. alice may read and write keys that begin with `a`, and read `x`.
async fn member_with_auth() -> (TestDisks, Arc<Member>, Caller) {
    member_with_token_provider(Tokens::Simple(SimpleTokens::new(Duration::from_mins(5)))).await
}

async fn member_with_token_provider(tokens: Tokens) -> (TestDisks, Arc<Member>, Caller) {
    let disks = TestDisks::new();
    let handles = Handles { tokens: Arc::new(tokens), ..test_handles() };
    let member = disks.start_member_with(&single_member_config(), &handles).await;
    let anonymous = Caller::default();
    let add = |name: &str| AuthRequest::UserAdd {
        name: name.into(),
        password: Some(Secret::new(format!("{name}-password"))),
    };
    for request in [
        add("root"),
        AuthRequest::UserGrantRole { user: "root".into(), role: "root".into() },
        add("alice"),
        AuthRequest::RoleAdd { name: "r".into() },
        grant_permission_request("r", Access::ReadWrite, "a", "b"),
        grant_permission_request("r", Access::Read, "x", ""),
        AuthRequest::UserGrantRole { user: "alice".into(), role: "r".into() },
        AuthRequest::Enable,
    ] {
        auth_request(&member, &anonymous, request).await.expect("legal");
    }
    let root = sign_in(&member, "root").await;
    (disks, member, root)
}

fn static_key(text: &'static str) -> Key {
    Key::new(text.into()).expect("not empty")
}

fn put_request(key: &'static str, lease: LeaseId) -> Put {
    Put {
        key: static_key(key),
        value: "v".into(),
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

#[tokio::test]
async fn requests_are_authorized_by_the_callers_roles() {
    let (_disks, member, root) = member_with_auth().await;
    let alice = sign_in(&member, "alice").await;
    let put = async |caller: &Caller, key| {
        member.put(caller, put_request(key, LeaseId::NONE)).await.map(|reply| reply.body)
    };
    assert_eq!(put(&alice, "a1").await, Ok(PutReply::default()));
    assert_eq!(put(&alice, "x").await, Err(ApiError::PermissionDenied));
    assert_eq!(put(&root, "x").await, Ok(PutReply::default()));
    assert_eq!(put(&Caller::default(), "a1").await, Err(ApiError::UserEmpty));
    let wrong = Caller { token: Some(Secret::new("abc.1")), ..Caller::default() };
    assert_eq!(put(&wrong, "a1").await, Err(ApiError::InvalidAuthToken));
    // A name from a certificate works like a token, and a token takes precedence.
    let by_name = |name: &str| Caller { peer_name: Some(name.into()), ..Caller::default() };
    assert_eq!(put(&by_name("alice"), "a1").await, Ok(PutReply::default()));
    assert_eq!(put(&by_name("alice"), "x").await, Err(ApiError::PermissionDenied));
    assert_eq!(put(&by_name("nobody"), "a1").await, Err(ApiError::PermissionDenied));
    let both = Caller { peer_name: Some("root".into()), ..alice.clone() };
    assert_eq!(put(&both, "x").await, Err(ApiError::PermissionDenied));
    // The public caller has no credentials.
    assert_eq!(
        member.put(Caller::PUBLIC, put_request("a1", LeaseId::NONE)).await.map(drop),
        Err(ApiError::UserEmpty)
    );
    let query = || RangeQuery::new(KeyRange::single(static_key("x")));
    let read = member.range(Caller::PUBLIC, query(), Consistency::Linearizable).await.map(drop);
    assert_eq!(read, Err(ApiError::UserEmpty));
    assert!(member.range(&alice, query(), Consistency::Serializable).await.is_ok());
    let all = RangeQuery::new(KeyRange::all());
    assert_eq!(
        member.range(&alice, all, Consistency::Serializable).await.map(drop),
        Err(ApiError::PermissionDenied)
    );
    let wrong = AuthRequest::Authenticate { name: "alice".into(), password: Secret::new("x") };
    assert_eq!(auth_request(&member, &Caller::default(), wrong).await, Err(ApiError::AuthFailed));
    // Changed permissions apply to the next request, with the same token.
    let revoke = AuthRequest::UserRevokeRole { user: "alice".into(), role: "r".into() };
    auth_request(&member, &root, revoke).await.expect("the role was granted");
    assert_eq!(put(&alice, "a1").await, Err(ApiError::PermissionDenied));
    // A new password invalidates the user's tokens.
    let password = Secret::new("another password");
    let change = AuthRequest::UserChangePassword { name: "alice".into(), password };
    auth_request(&member, &root, change).await.expect("the user exists");
    assert_eq!(put(&alice, "a1").await, Err(ApiError::InvalidAuthToken));
}

// CVE-2023-32082 and CVE-2026-33413: the keys of a lease are not visible to everybody, nor can everybody renew it.
#[tokio::test]
async fn cve_2023_32082_lease_keys_need_read_permission() {
    let (_disks, member, root) = member_with_auth().await;
    let alice = sign_in(&member, "alice").await;
    let anonymous = Caller::default();
    let secret = member.lease_grant(&root, LeaseId::NONE, 100).await.expect("granted").body.id;
    member.put(&root, put_request("secret", secret)).await.expect("written");
    let own = member.lease_grant(&alice, LeaseId::NONE, 100).await.expect("granted").body.id;
    member.put(&alice, put_request("a1", own)).await.expect("written");
    assert_eq!(
        member.lease_time_to_live(&alice, secret, true).await.map(drop),
        Err(ApiError::PermissionDenied)
    );
    assert!(member.lease_time_to_live(&alice, secret, false).await.is_ok());
    assert_eq!(member.lease_time_to_live(&alice, own, true).await.expect("her own").body.keys, ["a1"]);
    assert_eq!(
        member.lease_keep_alive(&alice, vec![secret]).await.map(drop),
        Err(ApiError::PermissionDenied)
    );
    assert_eq!(member.lease_keep_alive(&alice, vec![own]).await.expect("her own").body, [Some(100)]);
    assert_eq!(member.lease_revoke(&alice, secret).await.map(drop), Err(ApiError::PermissionDenied));
    assert_eq!(member.leases(&alice).await.map(drop), Err(ApiError::PermissionDenied));
    assert_eq!(member.leases(&root).await.expect("root").body.len(), 2);
    assert_eq!(
        member.put(&alice, put_request("a2", secret)).await.map(drop),
        Err(ApiError::PermissionDenied)
    );
    assert_eq!(member.lease_grant(&anonymous, LeaseId::NONE, 100).await.map(drop), Err(ApiError::UserEmpty));
    assert_eq!(member.lease_revoke(&anonymous, own).await.map(drop), Err(ApiError::UserEmpty));
    assert_eq!(member.lease_time_to_live(&anonymous, own, false).await.map(drop), Err(ApiError::UserEmpty));
    assert_eq!(
        member.members(&anonymous, Consistency::Serializable).await.map(drop),
        Err(ApiError::UserEmpty)
    );
    assert_eq!(member.status(&anonymous).await.map(drop), Err(ApiError::UserEmpty));
    assert_eq!(
        member.compact(&alice, Compact { revision: 2, physical: false }).await.map(drop),
        Err(ApiError::PermissionDenied)
    );
    assert_eq!(
        member.snapshot(&alice, SnapshotOptions::default()).await.map(drop),
        Err(ApiError::PermissionDenied)
    );
    assert_eq!(member.hash_kv(&alice, None).await.map(drop), Err(ApiError::PermissionDenied));
    assert_eq!(member.defragment(&alice).await, Err(ApiError::PermissionDenied));
    assert!(
        member.status(&alice).await.is_ok()
            && member.members(&alice, Consistency::Serializable).await.is_ok()
    );
    member.lease_revoke(&alice, own).await.expect("her own");
}

// GHSA-xg4h-6gfc-h4m8: a permission for one key does not include the keys after it.
#[tokio::test]
async fn ghsa_xg4h_6gfc_h4m8_watch_needs_lasting_read_permission() {
    let (_disks, member, root) = member_with_auth().await;
    let alice = sign_in(&member, "alice").await;
    let mut stream = member.watch(&alice, false).expect("opened");
    stream.create(watch_spec(KeyRange { start: "x".into(), end: types::RangeEnd::Unbounded }, None));
    let reply = stream.next().await.expect("an answer");
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert!(matches!(&reply.body, WatchBody::Refused { reason } if reason == denied), "{reply:?}");
    stream.create(watch_spec(KeyRange::from_wire(static_key("a"), "b".into()), None));
    stream.create(watch_spec(KeyRange::single(static_key("x")), None));
    for _ in 0..2 {
        assert!(matches!(stream.next().await.expect("an answer").body, WatchBody::Created));
    }
    member.put(&root, put_request("a1", LeaseId::NONE)).await.expect("written");
    assert!(matches!(stream.next().await.expect("an event").body, WatchBody::Events { .. }));
    let revoke =
        AuthRequest::RoleRevokePermission { role: "r".into(), key: "a".into(), range_end: "b".into() };
    auth_request(&member, &root, revoke).await.expect("it was granted");
    member.put(&root, put_request("a1", LeaseId::NONE)).await.expect("written");
    let reply = stream.next().await.expect("an answer");
    assert!(matches!(&reply.body, WatchBody::Canceled { reason, .. } if reason == denied), "{reply:?}");
    member.put(&root, put_request("x", LeaseId::NONE)).await.expect("written");
    let reply = stream.next().await.expect("the other watch continues");
    assert!(
        matches!(&reply.body, WatchBody::Events { events, .. } if events[0].event.kv.key == "x"),
        "{reply:?}"
    );
}

#[tokio::test]
async fn password_change_ends_tokens_and_watches() {
    let signer = Signer::new(Method::Hs256, Duration::from_hours(1), None, Some(b"secret")).expect("a key");
    for tokens in
        [Tokens::Simple(SimpleTokens::new(Duration::from_hours(1))), Tokens::Signed(Box::new(signer))]
    {
        let gone = if matches!(tokens, Tokens::Simple(_)) {
            ApiError::InvalidAuthToken
        } else {
            ApiError::AuthOldRevision
        };
        let (_disks, member, stolen) = member_with_token_provider(tokens).await;
        let mut stream = member.watch(&stolen, false).expect("opened");
        stream.create(watch_spec(KeyRange::all(), None));
        assert!(matches!(stream.next().await.expect("an answer").body, WatchBody::Created));
        let change = |password| AuthRequest::UserChangePassword {
            name: "root".into(),
            password: Secret::new(password),
        };
        auth_request(&member, &stolen, change("another password")).await.expect("root may");
        auth_request(&member, &stolen, change("root-password")).await.expect_err("the token is invalid");
        assert_eq!(auth_request(&member, &stolen, AuthRequest::Disable).await, Err(gone.clone()));
        assert_eq!(member.lease_grant(&stolen, LeaseId::NONE, 100).await.map(drop), Err(gone.clone()));
        assert_eq!(member.members(&stolen, Consistency::Serializable).await.map(drop), Err(gone.clone()));
        assert_eq!(member.snapshot(&stolen, SnapshotOptions::default()).await.map(drop), Err(gone));
        let reply = stream.next().await.expect("an answer");
        assert!(matches!(&reply.body, WatchBody::Canceled { .. }), "the watch continues: {reply:?}");
    }
}

#[tokio::test]
async fn unauthorized_writes_do_not_enter_the_log() {
    let (_disks, member, root) = member_with_auth().await;
    let alice = sign_in(&member, "alice").await;
    let committed = || member.node.shared.commit_index();
    let before = committed();
    for caller in [&Caller::default(), &alice] {
        for _ in 0..10 {
            member.put(caller, put_request("x", LeaseId::NONE)).await.expect_err("not permitted");
        }
        auth_request(&member, caller, AuthRequest::Disable).await.expect_err("not permitted");
    }
    assert_eq!(committed(), before);
    member.put(&root, put_request("x", LeaseId::NONE)).await.expect("root may");
    assert!(committed() > before);
}

#[tokio::test]
async fn login_timing_does_not_reveal_user_existence() {
    let disks = TestDisks::new();
    let mut config = single_member_config();
    config.auth.bcrypt_cost = 10;
    let member = disks.start_member(&config).await;
    let password = Some(Secret::new("root-password"));
    for request in [
        AuthRequest::UserAdd { name: "root".into(), password },
        AuthRequest::UserGrantRole { user: "root".into(), role: "root".into() },
        AuthRequest::Enable,
    ] {
        member.auth(Caller::PUBLIC, request, None).await.expect("legal");
    }
    let quickest = async |name: &str| {
        let mut quickest = Duration::MAX;
        for number in 0..3 {
            let password = Secret::new(format!("wrong {number}"));
            let began = Instant::now();
            let refused = member
                .auth(Caller::PUBLIC, AuthRequest::Authenticate { name: name.into(), password }, None)
                .await;
            assert_eq!(refused.map(drop), Err(ApiError::AuthFailed));
            quickest = quickest.min(began.elapsed());
        }
        quickest
    };
    let (root, anonymous) = (quickest("root").await, quickest("nobody").await);
    // Without a comparison, it would take a hundredth of the time.
    assert!(anonymous > root / 5, "{anonymous:?} and {root:?}");
}

#[tokio::test]
async fn enabling_auth_ends_unauthenticated_watches() {
    let disks = TestDisks::new();
    let member = disks.start_member(&single_member_config()).await;
    let mut stream = member.watch(&Caller::default(), false).expect("opened");
    stream.create(watch_spec(KeyRange::all(), None));
    assert!(matches!(stream.next().await.expect("an answer").body, WatchBody::Created));
    let password = Some(Secret::new("root-password"));
    for request in [
        AuthRequest::UserAdd { name: "root".into(), password },
        AuthRequest::UserGrantRole { user: "root".into(), role: "root".into() },
        AuthRequest::Enable,
    ] {
        member.auth(Caller::PUBLIC, request, None).await.expect("legal");
    }
    assert_eq!(stream.next().await.map(drop), Err(ApiError::UserEmpty));
}

#[tokio::test]
async fn maintenance_calls_need_root_and_status_needs_a_user() {
    let (_disks, member, root) = member_with_auth().await;
    let errors = async |caller: &Caller| {
        let for_root = [
            member.hash(caller).await.err(),
            member.hash_kv(caller, None).await.err(),
            member.move_leader(caller, MEMBER).await.err(),
            member.defragment(caller).await.err(),
            member.downgrade(caller, api::Downgrade::Cancel).await.err(),
        ];
        (
            for_root.to_vec(),
            vec![
                member.status(caller).await.err(),
                member.members(caller, Consistency::Serializable).await.err(),
            ],
        )
    };
    let expect =
        |for_root: Option<ApiError>, for_users: Option<ApiError>| (vec![for_root; 5], vec![for_users; 2]);
    let alice = sign_in(&member, "alice").await;
    let (anonymous, no_user) = (Caller::default(), Some(ApiError::UserEmpty));
    assert_eq!(errors(&root).await, expect(None, None));
    assert_eq!(errors(&alice).await, expect(Some(ApiError::PermissionDenied), None));
    assert_eq!(errors(&anonymous).await, expect(no_user.clone(), no_user.clone()));
    assert_eq!(errors(Caller::PUBLIC).await, expect(no_user.clone(), None));
    assert_eq!(member.snapshot(Caller::PUBLIC, SnapshotOptions::default()).await.err(), no_user);
}

#[tokio::test]
async fn stats_need_no_permission() {
    let (_disks, member, _root) = member_with_auth().await;
    assert_eq!(member.raft_stats().map(|stats| stats.leader), Some(MEMBER));
    assert_eq!(member.reports().await.iter().map(|report| report.id).collect::<Vec<_>>(), [MEMBER]);
    // A single member sends no entries, and a rate is zero a second after the last one.
    cluster::wait_until("the rate of sent entries is forwarded", || {
        member.node.shared.v2_stats.count_append_sent(100);
        member.append_rates().0.bytes > 0.0
    })
    .await;
}
