//! Tests of the keys, their owners, and the cleanup.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use api::{ApiError, Caller, Code, Member};
use bytes::Bytes;
use fake_member::{FakeMember, FakeStore};
use types::LeaseId;

use crate::{LeaderKey, campaign, leader, lock, observe, proclaim, resign, unlock};

const A: LeaseId = LeaseId(0xa1);
const B: LeaseId = LeaseId(0xb2);
const C: LeaseId = LeaseId(-0xc3);

fn lock_name() -> Bytes {
    Bytes::from_static(b"job")
}

fn static_bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

/// A member with three leases.
async fn fake_member() -> (Arc<FakeStore>, Arc<dyn Member>) {
    let fake = FakeStore::new();
    let member: Arc<dyn Member> = FakeMember::with_store(Arc::clone(&fake));
    for lease in [A, B, C] {
        member.lease_grant(Caller::PUBLIC, lease, 60).await.expect("granted");
    }
    (fake, member)
}

fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> tokio::task::JoinHandle<T> {
    tokio::spawn(work)
}

fn spawn_lock(
    member: &Arc<dyn Member>,
    lease: LeaseId,
) -> tokio::task::JoinHandle<Result<crate::LockReply, ApiError>> {
    let member = Arc::clone(member);
    spawn(async move { lock(&member, Caller::PUBLIC, lock_name(), lease).await })
}

async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(10), work).await.expect("no timeout")
}

#[tokio::test]
async fn lock_is_granted_in_request_order() {
    let (fake, member) = fake_member().await;
    let first = lock(&member, Caller::PUBLIC, lock_name(), A).await.expect("free");
    assert_eq!(first.key, "job/a1");
    assert_eq!(
        lock(&member, Caller::PUBLIC, lock_name(), A).await.expect("held by the same lease").key,
        first.key
    );
    let second = spawn_lock(&member, B);
    fake.wait_for_watches(1).await;
    let third = spawn_lock(&member, C);
    fake.wait_for_watches(2).await;
    assert_eq!(fake.keys(), ["job/-c3=", "job/a1=", "job/b2="]);
    unlock(&member, Caller::PUBLIC, first.key).await.expect("unlocked");
    let second = with_timeout(second).await.expect("no panic").expect("free now");
    assert!(!third.is_finished());
    unlock(&member, Caller::PUBLIC, second.key).await.expect("unlocked");
    with_timeout(third).await.expect("no panic").expect("free now");
    unlock(&member, Caller::PUBLIC, Bytes::from_static(b"nothing")).await.expect("no fault");
}

#[tokio::test]
async fn lock_without_lease_grants_one() {
    let (_, member) = fake_member().await;
    assert_eq!(lock(&member, Caller::PUBLIC, lock_name(), LeaseId::NONE).await.expect("free").key, "job/77");
    assert_eq!(lock(&member, Caller::PUBLIC, Bytes::new(), LeaseId::NONE).await.expect("free").key, "/77");
}

#[tokio::test]
async fn lock_errors_keep_message_but_have_grpc_code_unknown() {
    let (_, member) = fake_member().await;
    let error = lock(&member, Caller::PUBLIC, lock_name(), LeaseId(5)).await.expect_err("no such lease");
    assert_eq!((error.text(), error.code()), ("etcdserver: requested lease not found", Code::Unknown));
    let error = unlock(&member, Caller::PUBLIC, Bytes::new()).await.expect_err("no key");
    assert_eq!((error.text(), error.code()), ("etcdserver: key is not provided", Code::Unknown));
}

#[tokio::test]
async fn lease_expiry_ends_lock_wait() {
    let (fake, member) = fake_member().await;
    lock(&member, Caller::PUBLIC, lock_name(), A).await.expect("free");
    let waiting = spawn_lock(&member, B);
    fake.wait_for_watches(1).await;
    fake.expire_lease(B);
    assert_eq!(with_timeout(waiting).await.expect("no panic"), Err(ApiError::SessionExpired));
    let waiting = spawn_lock(&member, C);
    fake.wait_for_watches(1).await;
    fake.expire_lease(A);
    with_timeout(waiting).await.expect("no panic").expect("the owner's lease has ended");
}

#[tokio::test]
async fn cancelled_waiter_deletes_its_key() {
    let (fake, member) = fake_member().await;
    lock(&member, Caller::PUBLIC, lock_name(), A).await.expect("free");
    let waiting = spawn_lock(&member, B);
    fake.wait_for_watches(1).await;
    waiting.abort();
    with_timeout(fake.wait_for_keys(|keys| keys == ["job/a1="])).await;
}

#[tokio::test]
async fn cancelled_retry_keeps_earlier_call_queued() {
    let (fake, member) = fake_member().await;
    lock(&member, Caller::PUBLIC, lock_name(), A).await.expect("free");
    let first = spawn_lock(&member, B);
    fake.wait_for_watches(1).await;
    let second = spawn_lock(&member, B);
    fake.wait_for_watches(2).await;
    second.abort();
    let _ = second.await;
    // The first call finds that its key was withdrawn, and queues up again.
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(fake.keys(), ["job/a1=", "job/b2="]);
    fake.expire_lease(A);
    with_timeout(first).await.expect("no panic").expect("it is the next one");
}

#[tokio::test]
async fn lock_cancelled_during_write_leaves_no_key() {
    let (fake, member) = fake_member().await;
    lock(&member, Caller::PUBLIC, lock_name(), B).await.expect("free");
    fake.txn_permits.forget_permits(1_000);
    let waiting = spawn_lock(&member, A);
    tokio::task::yield_now().await;
    waiting.abort();
    let _ = waiting.await;
    fake.txn_permits.add_permits(1);
    with_timeout(fake.wait_for_keys(|keys| keys == ["job/a1=", "job/b2="])).await;
    fake.txn_permits.add_permits(1);
    with_timeout(fake.wait_for_keys(|keys| keys == ["job/b2="])).await;
}

#[tokio::test]
async fn cancelled_lock_with_implicit_lease_leaves_no_key() {
    let (fake, member) = fake_member().await;
    fake.txn_permits.forget_permits(1_000);
    let waiting = spawn_lock(&member, LeaseId::NONE);
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    waiting.abort();
    let _ = waiting.await;
    fake.txn_permits.add_permits(1);
    with_timeout(fake.wait_for_keys(|keys| keys == ["job/77="])).await;
    fake.txn_permits.add_permits(1);
    with_timeout(fake.wait_for_keys(<[String]>::is_empty)).await;
}

#[tokio::test]
async fn retried_lock_keeps_key_of_first_call() {
    let (fake, member) = fake_member().await;
    fake.txn_permits.forget_permits(1_000);
    let first = spawn_lock(&member, A);
    tokio::task::yield_now().await;
    first.abort();
    let _ = first.await;
    let again = spawn_lock(&member, A);
    tokio::task::yield_now().await;
    fake.txn_permits.add_permits(1_000);
    let held = with_timeout(again).await.expect("no panic").expect("free");
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!((held.key, fake.keys()), (Bytes::from_static(b"job/a1"), vec!["job/a1=".to_owned()]));
}

#[tokio::test]
async fn cancelled_waiter_deletes_its_key_even_after_becoming_owner() {
    let (fake, member) = fake_member().await;
    lock(&member, Caller::PUBLIC, lock_name(), A).await.expect("free");
    for calls in 1..=2 {
        fake.txn_permits.add_permits(1_000);
        // The second time, the key is left over from a call that its member cut off.
        if calls == 2 {
            lock(&member, Caller::PUBLIC, lock_name(), C).await.expect("free");
            let key = crate::session::waiter_key(&lock_name(), B);
            let success = vec![crate::lock_waiter::put_op(&key, Bytes::new(), B)];
            let txn = types::Txn { compare: Vec::new(), success, failure: Vec::new() };
            member.txn(Caller::PUBLIC, txn, false).await.expect("written");
        }
        let waiting = spawn_lock(&member, B);
        fake.wait_for_watches(1).await;
        fake.txn_permits.forget_permits(usize::MAX);
        waiting.abort();
        let _ = waiting.await;
        fake.expire_lease(if calls == 1 { A } else { C });
        assert_eq!(fake.keys(), ["job/b2="]);
        fake.txn_permits.add_permits(1);
        with_timeout(fake.wait_for_keys(<[String]>::is_empty)).await;
    }
}

#[tokio::test]
async fn late_cleanup_of_cancelled_call_keeps_lock_of_its_retry() {
    let (fake, member) = fake_member().await;
    lock(&member, Caller::PUBLIC, lock_name(), A).await.expect("free");
    let first = spawn_lock(&member, B);
    fake.wait_for_watches(1).await;
    let second = spawn_lock(&member, B);
    fake.wait_for_watches(2).await;
    first.abort();
    fake.expire_lease(A);
    with_timeout(second).await.expect("no panic").expect("free now");
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(fake.keys(), ["job/b2="]);
}

#[tokio::test]
async fn lock_wait_survives_compaction() {
    let (fake, member) = fake_member().await;
    let held = lock(&member, Caller::PUBLIC, lock_name(), A).await.expect("free");
    let waiting = spawn_lock(&member, B);
    fake.wait_for_watches(1).await;
    member.lease_grant(Caller::PUBLIC, LeaseId(9), 1).await.expect("granted");
    unlock(&member, Caller::PUBLIC, held.key).await.expect("unlocked");
    fake.compact();
    with_timeout(waiting).await.expect("no panic").expect("free now");
}

#[tokio::test]
async fn election_has_one_leader_at_a_time() {
    let (fake, member) = fake_member().await;
    assert_eq!(
        leader(&member, Caller::PUBLIC, lock_name()).await.expect_err("no leader"),
        ApiError::NoElectedLeader
    );
    let won = campaign(&member, Caller::PUBLIC, lock_name(), A, static_bytes("one")).await.expect("free");
    assert_eq!(won.leader.key, "job/a1");
    let theirs = Arc::clone(&member);
    let second =
        spawn(async move { campaign(&theirs, Caller::PUBLIC, lock_name(), B, static_bytes("two")).await });
    fake.wait_for_watches(1).await;
    assert_eq!(leader(&member, Caller::PUBLIC, lock_name()).await.expect("a leader").1.value, "one");
    proclaim(&member, Caller::PUBLIC, &won.leader, static_bytes("still one")).await.expect("it is leader");
    assert_eq!(fake.keys(), ["job/a1=still one", "job/b2=two"]);
    let again =
        campaign(&member, Caller::PUBLIC, lock_name(), A, static_bytes("again")).await.expect("it is leader");
    assert_eq!((again.leader.rev, fake.keys()[0].as_str()), (won.leader.rev, "job/a1=again"));
    resign(&member, Caller::PUBLIC, &won.leader).await.expect("resigned");
    resign(&member, Caller::PUBLIC, &won.leader).await.expect("resigning twice succeeds");
    let second = with_timeout(second).await.expect("no panic").expect("free now");
    assert_eq!(leader(&member, Caller::PUBLIC, lock_name()).await.expect("a leader").1.value, "two");
    let stale = LeaderKey { rev: won.leader.rev, ..second.leader };
    assert_eq!(
        proclaim(&member, Caller::PUBLIC, &stale, static_bytes("three")).await,
        Err(ApiError::NotElected)
    );
}

#[tokio::test]
async fn campaign_fails_when_its_lease_expires() {
    let (fake, member) = fake_member().await;
    campaign(&member, Caller::PUBLIC, lock_name(), A, static_bytes("one")).await.expect("free");
    let theirs = Arc::clone(&member);
    let second =
        spawn(async move { campaign(&theirs, Caller::PUBLIC, lock_name(), B, static_bytes("two")).await });
    fake.wait_for_watches(1).await;
    fake.expire_lease(B);
    assert_eq!(with_timeout(second).await.expect("no panic"), Err(ApiError::NotElected));
}

#[tokio::test]
async fn observer_receives_every_leader_and_value() {
    let (fake, member) = fake_member().await;
    let mut observer = observe(Arc::clone(&member), Caller::default(), lock_name());
    let no_leader = tokio::time::timeout(Duration::from_millis(1), observer.next()).await;
    assert!(no_leader.is_err(), "there is no leader: {no_leader:?}");
    let one = campaign(&member, Caller::PUBLIC, lock_name(), A, static_bytes("one")).await.expect("free");
    let (header, kv) = with_timeout(observer.next()).await.expect("a leader");
    assert_eq!((header.revision, kv.value), (kv.mod_revision, static_bytes("one")));
    proclaim(&member, Caller::PUBLIC, &one.leader, static_bytes("two")).await.expect("it is leader");
    assert_eq!(with_timeout(observer.next()).await.expect("a leader").1.value, "two");
    let theirs = Arc::clone(&member);
    let second =
        spawn(async move { campaign(&theirs, Caller::PUBLIC, lock_name(), B, static_bytes("three")).await });
    fake.wait_for_keys(|keys| keys.len() == 2).await;
    resign(&member, Caller::PUBLIC, &one.leader).await.expect("resigned");
    assert_eq!(with_timeout(observer.next()).await.expect("a leader").1.value, "three");
    with_timeout(second).await.expect("no panic").expect("free now");
}
