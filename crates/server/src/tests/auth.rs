//! Tests users and roles through the API.

use ::auth::tokens::{Method, Signer};
use api::{ApiError, AuthReply, AuthRequest, Caller, WatchBody};
use types::{Access, Permission, PutReply, Secret};

use super::watches::watch_spec;
use super::*;

pub(super) async fn auth_request(
    member: &Arc<Member>,
    caller: &Caller,
    request: AuthRequest,
) -> Result<AuthReply, ApiError> {
    let as_caller = Arc::clone(member).for_caller(caller.clone());
    as_caller.auth(request).await.map(|reply| reply.body)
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
    let put = |caller: &Caller, key| {
        let as_caller = Arc::clone(&member).for_caller(caller.clone());
        async move { as_caller.put(put_request(key, LeaseId::NONE)).await.map(|reply| reply.body) }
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
    // Requests to the member itself are unauthenticated.
    assert_eq!(member.put(put_request("a1", LeaseId::NONE)).await.map(drop), Err(ApiError::UserEmpty));
    let query = || RangeQuery::new(KeyRange::single(static_key("x")));
    let read = member.range(query(), Consistency::Linearizable).await.map(drop);
    assert_eq!(read, Err(ApiError::UserEmpty));
    let as_caller = Arc::clone(&member).for_caller(alice.clone());
    assert!(as_caller.range(query(), Consistency::Serializable).await.is_ok());
    let all = RangeQuery::new(KeyRange::all());
    assert_eq!(
        as_caller.range(all, Consistency::Serializable).await.map(drop),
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
    let as_caller = |caller: &Caller| Arc::clone(&member).for_caller(caller.clone());
    let (root, alice) = (as_caller(&root), as_caller(&alice));
    let anonymous = as_caller(&Caller::default());
    let secret = root.lease_grant(LeaseId::NONE, 100).await.expect("granted").body.id;
    root.put(put_request("secret", secret)).await.expect("written");
    let own = alice.lease_grant(LeaseId::NONE, 100).await.expect("granted").body.id;
    alice.put(put_request("a1", own)).await.expect("written");
    assert_eq!(alice.lease_time_to_live(secret, true).await.map(drop), Err(ApiError::PermissionDenied));
    assert!(alice.lease_time_to_live(secret, false).await.is_ok());
    assert_eq!(alice.lease_time_to_live(own, true).await.expect("her own").body.keys, ["a1"]);
    assert_eq!(alice.lease_keep_alive(vec![secret]).await.map(drop), Err(ApiError::PermissionDenied));
    assert_eq!(alice.lease_keep_alive(vec![own]).await.expect("her own").body, [Some(100)]);
    assert_eq!(alice.lease_revoke(secret).await.map(drop), Err(ApiError::PermissionDenied));
    assert_eq!(alice.leases().await.map(drop), Err(ApiError::PermissionDenied));
    assert_eq!(root.leases().await.expect("root").body.len(), 2);
    assert_eq!(alice.put(put_request("a2", secret)).await.map(drop), Err(ApiError::PermissionDenied));
    assert_eq!(anonymous.lease_grant(LeaseId::NONE, 100).await.map(drop), Err(ApiError::UserEmpty));
    assert_eq!(anonymous.lease_revoke(own).await.map(drop), Err(ApiError::UserEmpty));
    assert_eq!(anonymous.lease_time_to_live(own, false).await.map(drop), Err(ApiError::UserEmpty));
    assert_eq!(anonymous.members(Consistency::Serializable).await.map(drop), Err(ApiError::UserEmpty));
    assert_eq!(anonymous.status().await.map(drop), Err(ApiError::UserEmpty));
    assert_eq!(
        alice.compact(Compact { revision: 2, physical: false }).await.map(drop),
        Err(ApiError::PermissionDenied)
    );
    assert_eq!(alice.snapshot().await.map(drop), Err(ApiError::PermissionDenied));
    assert_eq!(alice.hash_kv(None).await.map(drop), Err(ApiError::PermissionDenied));
    assert_eq!(alice.defragment().await, Err(ApiError::PermissionDenied));
    assert!(alice.status().await.is_ok() && alice.members(Consistency::Serializable).await.is_ok());
    alice.lease_revoke(own).await.expect("her own");
}

// GHSA-xg4h-6gfc-h4m8: a permission for one key does not include the keys after it.
#[tokio::test]
async fn ghsa_xg4h_6gfc_h4m8_watch_needs_lasting_read_permission() {
    let (_disks, member, root) = member_with_auth().await;
    let alice = sign_in(&member, "alice").await;
    let alice = Arc::clone(&member).for_caller(alice);
    let mut stream = alice.watch(false).expect("opened");
    stream.create(watch_spec(KeyRange { start: "x".into(), end: types::RangeEnd::Unbounded }, None));
    let reply = stream.next().await.expect("an answer");
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert!(matches!(&reply.body, WatchBody::Refused { reason } if reason == denied), "{reply:?}");
    stream.create(watch_spec(KeyRange::from_wire(static_key("a"), "b".into()), None));
    stream.create(watch_spec(KeyRange::single(static_key("x")), None));
    for _ in 0..2 {
        assert!(matches!(stream.next().await.expect("an answer").body, WatchBody::Created));
    }
    let as_root = Arc::clone(&member).for_caller(root.clone());
    as_root.put(put_request("a1", LeaseId::NONE)).await.expect("written");
    assert!(matches!(stream.next().await.expect("an event").body, WatchBody::Events { .. }));
    let revoke =
        AuthRequest::RoleRevokePermission { role: "r".into(), key: "a".into(), range_end: "b".into() };
    auth_request(&member, &root, revoke).await.expect("it was granted");
    as_root.put(put_request("a1", LeaseId::NONE)).await.expect("written");
    let reply = stream.next().await.expect("an answer");
    assert!(matches!(&reply.body, WatchBody::Canceled { reason, .. } if reason == denied), "{reply:?}");
    as_root.put(put_request("x", LeaseId::NONE)).await.expect("written");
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
        let thief = Arc::clone(&member).for_caller(stolen.clone());
        let mut stream = thief.watch(false).expect("opened");
        stream.create(watch_spec(KeyRange::all(), None));
        assert!(matches!(stream.next().await.expect("an answer").body, WatchBody::Created));
        let change = |password| AuthRequest::UserChangePassword {
            name: "root".into(),
            password: Secret::new(password),
        };
        auth_request(&member, &stolen, change("another password")).await.expect("root may");
        auth_request(&member, &stolen, change("root-password")).await.expect_err("the token is invalid");
        assert_eq!(auth_request(&member, &stolen, AuthRequest::Disable).await, Err(gone.clone()));
        assert_eq!(thief.lease_grant(LeaseId::NONE, 100).await.map(drop), Err(gone.clone()));
        assert_eq!(thief.members(Consistency::Serializable).await.map(drop), Err(gone.clone()));
        assert_eq!(thief.snapshot().await.map(drop), Err(gone));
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
        let as_caller = Arc::clone(&member).for_caller(caller.clone());
        for _ in 0..10 {
            as_caller.put(put_request("x", LeaseId::NONE)).await.expect_err("not permitted");
        }
        auth_request(&member, caller, AuthRequest::Disable).await.expect_err("not permitted");
    }
    assert_eq!(committed(), before);
    Arc::clone(&member).for_caller(root).put(put_request("x", LeaseId::NONE)).await.expect("root may");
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
        member.auth(request).await.expect("legal");
    }
    let quickest = async |name: &str| {
        let mut quickest = Duration::MAX;
        for number in 0..3 {
            let password = Secret::new(format!("wrong {number}"));
            let began = Instant::now();
            let refused = member.auth(AuthRequest::Authenticate { name: name.into(), password }).await;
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
    let mut stream = Arc::clone(&member).for_caller(Caller::default()).watch(false).expect("opened");
    stream.create(watch_spec(KeyRange::all(), None));
    assert!(matches!(stream.next().await.expect("an answer").body, WatchBody::Created));
    let password = Some(Secret::new("root-password"));
    for request in [
        AuthRequest::UserAdd { name: "root".into(), password },
        AuthRequest::UserGrantRole { user: "root".into(), role: "root".into() },
        AuthRequest::Enable,
    ] {
        member.auth(request).await.expect("legal");
    }
    assert_eq!(stream.next().await.map(drop), Err(ApiError::UserEmpty));
}

#[tokio::test]
async fn maintenance_calls_need_root_and_status_needs_a_user() {
    let (_disks, member, root) = member_with_auth().await;
    let as_caller = |caller: Caller| Arc::clone(&member).for_caller(caller);
    let errors = async |view: &dyn api::Member| {
        let for_root = [
            view.hash().await.err(),
            view.hash_kv(None).await.err(),
            view.move_leader(MEMBER).await.err(),
            view.defragment().await.err(),
            view.downgrade(api::Downgrade::Cancel).await.err(),
        ];
        (
            for_root.to_vec(),
            vec![view.status().await.err(), view.members(Consistency::Serializable).await.err()],
        )
    };
    let expect =
        |for_root: Option<ApiError>, for_users: Option<ApiError>| (vec![for_root; 5], vec![for_users; 2]);
    let alice = as_caller(sign_in(&member, "alice").await);
    let (anonymous, no_user) = (as_caller(Caller::default()), Some(ApiError::UserEmpty));
    assert_eq!(errors(&*as_caller(root)).await, expect(None, None));
    assert_eq!(errors(&*alice).await, expect(Some(ApiError::PermissionDenied), None));
    assert_eq!(errors(&*anonymous).await, expect(no_user.clone(), no_user.clone()));
    assert_eq!(errors(&*member).await, expect(no_user.clone(), None));
    assert_eq!(member.snapshot().await.err(), no_user);
}

#[tokio::test]
async fn stats_need_no_permission() {
    let (_disks, member, _root) = member_with_auth().await;
    let anonymous = Arc::clone(&member).for_caller(Caller::default());
    assert_eq!(anonymous.raft_stats().map(|stats| stats.leader), Some(MEMBER));
    assert_eq!(anonymous.reports().await.iter().map(|report| report.id).collect::<Vec<_>>(), [MEMBER]);
    // A single member sends no entries, and a rate is zero a second after the last one.
    cluster::wait_until("the rate of sent entries is forwarded", || {
        member.node.shared.v2_stats.count_append_sent(100);
        anonymous.append_rates().0.bytes > 0.0
    })
    .await;
}
