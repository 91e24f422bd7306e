//! Tests maintenance: snapshots, the key index cache, defragmentation, compaction, and downgrades.

use std::fs;
use std::sync::Arc;

use api::{
    ApiError, Caller, Consistency, Downgrade, KvApi as _, MaintenanceApi as _, SnapshotOptions,
    StatusApi as _,
};
use backend::{Options, Store};
use command::Command;
use mvcc::Mvcc;
use stdx::ManualClock;
use tempfile::TempDir;
use types::{DeleteRange, KeyRange, MemberId, RangeQuery, Revision};

use super::{all_keys, put_request, single_member_config, static_key, test_handles, wait_ready};
use crate::storage::key_index_cache;
use crate::{Handles, Member};
use quota::Retention;

async fn start_member_in(data_dir: &TempDir) -> (Arc<Member>, datadir::DataDir) {
    let data_dir = datadir::open(data_dir.path(), None).expect("free");
    let member = Member::start(&single_member_config(), &test_handles(), &data_dir).expect("starts");
    wait_ready(&member).await;
    (member, data_dir)
}

/// Returns a complete snapshot, after checking the length that was announced.
async fn download_snapshot(member: &Member) -> Vec<u8> {
    let mut stream =
        member.snapshot(Caller::PUBLIC, SnapshotOptions::default()).await.expect("begins").chunks;
    let (mut bytes, mut end) = (Vec::new(), None);
    while let Some(chunk) = stream.next().await.expect("readable") {
        bytes.extend_from_slice(&chunk.body.bytes);
        let total = bytes.len() as u64 + chunk.body.remaining;
        assert!(*end.get_or_insert(total) == total || chunk.body.remaining == 0);
    }
    assert_eq!(end, Some(bytes.len() as u64 - 32), "the checksum is not counted, as in etcd");
    bytes
}

#[tokio::test]
async fn snapshot_holds_complete_state_at_one_revision() {
    let parent = tempfile::tempdir().expect("a folder for the test");
    let (member, _data_dir) = start_member_in(&parent).await;
    for value in 0..100 {
        member.put(Caller::PUBLIC, put_request("a", format!("{value}"))).await.expect("written");
    }
    member.put(Caller::PUBLIC, put_request("b", vec![7; 900 << 10])).await.expect("written");
    let before = all_keys(&member, Consistency::Serializable).await;
    let revision = member.header().revision;
    let mut stream =
        member.snapshot(Caller::PUBLIC, SnapshotOptions::default()).await.expect("begins").chunks;
    let first = stream.next().await.expect("readable").expect("the head");
    assert_eq!(first.header.revision, revision);
    member.put(Caller::PUBLIC, put_request("later", "1")).await.expect("written");
    let mut bytes = first.body.bytes.to_vec();
    while let Some(chunk) = stream.next().await.expect("readable") {
        bytes.extend_from_slice(&chunk.body.bytes);
    }
    assert_eq!(bytes.len() % 512, 32);

    let (file, sum) = bytes.split_last_chunk::<32>().expect("a checksum");
    assert_eq!(stdx::Sha256::digest(file), *sum);
    let file = bolt::Reader::open(file.to_vec()).expect("right");
    let head = etcd_snapshot::read_header(&file).expect("readable").expect("made here");
    assert_eq!((head.revision, head.member, head.cluster), (revision, member.id(), member.cluster()));
    let store = Arc::new(Store::open(&parent.path().join("restored"), &Options::default()).expect("opens"));
    etcd_snapshot::import_bucket(&file, &store).expect("right");
    let keyspace = Mvcc::open(Arc::clone(&store)).expect("opens");
    let (at, reply) = keyspace.range(&RangeQuery::new(KeyRange::all())).expect("readable");
    assert_eq!((at, reply.kvs.len()), (revision, before.len()));
    let machine = apply::StateMachine::open(store).expect("opens");
    assert_eq!(machine.position().index, head.id.index);
    assert!(machine.members().get(member.id()).is_some(), "it contains the members");
    drop(stream);
    let left = fs::read_dir(parent.path().join("member/snap")).expect("there").count();
    assert_eq!(left, 0, "no files are left");
}

#[tokio::test]
async fn start_recovers_from_stale_or_damaged_key_index_cache() {
    let parent = tempfile::tempdir().expect("a folder for the test");
    let data_dir = datadir::open(parent.path(), None).expect("free");
    let mut config = single_member_config();
    config.storage.key_index_cache_bytes_min = 0;
    let database = parent.path().join("member/db");
    let file = database.join("inventory");
    let start = async || {
        let member = Member::start(&config, &test_handles(), &data_dir).expect("starts");
        wait_ready(&member).await;
        member
    };
    let is_taken_up = || {
        let store = Store::open(&database, &Options::default()).expect("opens");
        key_index_cache::load_cache(&database, &store).expect("readable").is_some()
    };
    let member = start().await;
    for name in ["a", "b", "c"] {
        member.put(Caller::PUBLIC, put_request(name, "1")).await.expect("written");
    }
    drop(member);
    let older = fs::read(&file).expect("written when the member stopped");
    let member = start().await;
    member.put(Caller::PUBLIC, put_request("a", "2")).await.expect("written");
    let range = KeyRange::single(static_key("b"));
    member.delete_range(Caller::PUBLIC, DeleteRange { range, prev_kv: false }).await.expect("deleted");
    member.put(Caller::PUBLIC, put_request("d", "1")).await.expect("written");
    let expect = all_keys(&member, Consistency::Serializable).await;
    assert_eq!(expect, ["a=2@5", "c=1@4", "d=1@7"]);
    drop(member);
    // The situation after a crash: a key index cache that does not contain the latest changes.
    fs::write(&file, &older).expect("writable");
    assert!(is_taken_up());
    assert_eq!(all_keys(&*start().await, Consistency::Serializable).await, expect);

    let mut damaged = fs::read(&file).expect("there");
    if let Some(last) = damaged.last_mut() {
        *last ^= 1;
    }
    fs::write(&file, &damaged).expect("writable");
    assert!(!is_taken_up(), "it is damaged");
    assert_eq!(all_keys(&*start().await, Consistency::Serializable).await, expect);
}

#[tokio::test]
async fn snapshot_beyond_the_per_connection_limit_waits() {
    let parent = tempfile::tempdir().expect("a folder for the test");
    let (member, _data_dir) = start_member_in(&parent).await;
    let registry = telemetry::Registry::new();
    let scheduler = admission::Scheduler::new(admission::Config::default(), &registry);
    let connection = scheduler.open_memory_account(None);
    // Without a read index, the call reaches its queue when it is first polled.
    let options = SnapshotOptions { allows_stale: true, ..SnapshotOptions::default() };
    let begin = || {
        admission::Request::new(connection.clone()).scope(member.snapshot(Caller::PUBLIC, options.clone()))
    };
    let mut share = Vec::new();
    for _ in 0..4 {
        share.push(begin().await.expect("begins"));
    }
    let mut next = Box::pin(begin());
    tokio::time::timeout(std::time::Duration::ZERO, &mut next).await.expect_err("it waits");
    scheduler.update_metrics();
    assert!(registry.render().contains(r#"kvorum_queue_length{queue="snapshots"} 1"#));
    drop(share);
    next.await.expect("begins");
    let bytes = download_snapshot(&member).await;
    bolt::Reader::open(bytes).expect("right").bucket_names().expect("readable");
}

#[tokio::test]
async fn defragment_frees_space_while_serving() {
    let parent = tempfile::tempdir().expect("a folder for the test");
    let (member, _data_dir) = start_member_in(&parent).await;
    for value in 0..50_u8 {
        member.put(Caller::PUBLIC, put_request("a", vec![value; 100 << 10])).await.expect("written");
    }
    let revision = member.header().revision;
    member
        .compact(Caller::PUBLIC, super::Compact { revision: revision.to_wire(), physical: true })
        .await
        .expect("compacted");
    member.defragment(Caller::PUBLIC).await.expect("accepted");
    member.defragment(Caller::PUBLIC).await.expect("accepted again");
    member.put(Caller::PUBLIC, put_request("b", "1")).await.expect("written");
    assert!(!member.defragmenter.is_running(), "the answer comes when it is done");
    assert!(member.status(Caller::PUBLIC).await.expect("answers").body.db_bytes < 1 << 20);
    assert_eq!(all_keys(&member, Consistency::Linearizable).await.len(), 2);
}

#[tokio::test]
async fn defragment_frees_rows_that_the_corruption_check_reads() {
    let parent = tempfile::tempdir().expect("a folder for the test");
    let (member, _data_dir) = start_member_in(&parent).await;
    let (store, hashes) = (Arc::clone(&member.node.state.load().store), &member.node.content_hashes);
    super::cluster::wait_until("the first check is over", || hashes.newest_hash_index().is_some()).await;
    for number in 0..200 {
        let key: &str = number.to_string().leak();
        member.put(Caller::PUBLIC, put_request(key, vec![7; 1 << 20])).await.expect("written");
        member.put(Caller::PUBLIC, put_request(key, "")).await.expect("written");
    }
    member.defragment(Caller::PUBLIC).await.expect("accepted");
    let (before, first) = (store.db_size_bytes(), hashes.wanted_index());
    member.node.propose_without_reply(&Command::CheckHash);
    super::cluster::wait_until("the check has begun", || hashes.wanted_index() > first).await;
    let revision = member.header().revision;
    member
        .compact(Caller::PUBLIC, super::Compact { revision: revision.to_wire(), physical: true })
        .await
        .expect("compacted");
    member.defragment(Caller::PUBLIC).await.expect("accepted");
    let after = store.db_size_bytes();
    assert!(after < before / 10, "{after} of {before} bytes remain");
    assert_eq!(hashes.newest_hash_index(), Some(hashes.wanted_index()), "the check is not given up");
}

#[tokio::test]
async fn auto_compaction_follows_revision_and_time_retention() {
    use std::time::Duration;
    let compacted = |member: &Member| member.node.state.load().mvcc.compacted_revision();
    for retention in [Retention::Revisions(2), Retention::Time(Duration::from_hours(2))] {
        let clock = Arc::new(ManualClock::new(0));
        let handles = Handles { clock: Arc::clone(&clock) as _, ..test_handles() };
        let mut config = single_member_config();
        config.storage.auto_compaction_retention = retention;
        let member = super::TestDisks::new().start_member_with(&config, &handles).await;
        for value in 0..5 {
            member.put(Caller::PUBLIC, put_request("a", format!("{value}"))).await.expect("written");
        }
        assert_eq!(compacted(&member), Revision(0));
        let expect = if retention == Retention::Revisions(2) { Revision(4) } else { Revision(6) };
        super::cluster::wait_until("the history is compacted", || {
            clock.advance(Duration::from_mins(6));
            compacted(&member) == expect
        })
        .await;
    }
}

#[tokio::test]
async fn downgrade_is_always_refused() {
    let parent = tempfile::tempdir().expect("a folder for the test");
    let (member, _data_dir) = start_member_in(&parent).await;
    let ask = async |action| member.downgrade(Caller::PUBLIC, action).await.map(|reply| reply.body);
    assert_eq!(ask(Downgrade::Validate("x".to_owned())).await, Err(ApiError::BadVersion));
    assert_eq!(ask(Downgrade::Validate("3.6.0".to_owned())).await, Err(ApiError::BadDowngrade));
    assert_eq!(ask(Downgrade::Enable("3.6".to_owned())).await, Err(ApiError::BadDowngrade));
    assert_eq!(ask(Downgrade::Cancel).await.as_deref(), Ok("3.7"));
    assert_ne!(member.id(), MemberId(0));
}
