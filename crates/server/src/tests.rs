//! Tests a whole member through its API: real threads with a real data directory, or with disks that can fail.

mod admission_control;
mod auth;
mod cluster;
mod leases;
mod maintenance;
mod range_stream;
mod sorted_ranges;
mod watches;
mod write_checks;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use ::auth::tokens::{SimpleTokens, Tokens};
use api::{
    ApiError, AuthApi as _, Caller, ClusterApi as _, Compact, Consistency, KvApi as _, LeaseApi as _,
    MaintenanceApi as _, StatusApi as _, V2Api as _, V2Ttl, V2Writer, WatchApi as _,
};
use backend::{Options, Store};
use bytes::Bytes;
use stdx::{Clock, ManualClock, SystemClock};
use telemetry::Registry;
use types::v2::{self, Expiry, Write};
use types::{
    ClusterId, Compare, CompareResult, CompareTarget, Key, KeyRange, LeaseId, MemberId, MemberRecord,
    OpReply, Put, RangeQuery, Revision, Txn, TxnOp,
};
use wal::sim::SimDisk;

use crate::{Config, Handles, Member};

const MEMBER: MemberId = MemberId(0xbee);

/// 2026-01-01, the start of the manual clock.
const NEW_YEAR_NS: i64 = 1_767_225_600_000_000_000;

fn single_member_config() -> Config {
    let record = MemberRecord {
        id: MEMBER,
        name: "n".to_owned(),
        peer_urls: vec!["http://127.0.0.1:2380".to_owned()],
        client_urls: Vec::new(),
        learner: false,
    };
    let mut config = Config::default();
    config.cluster.name = "n".to_owned();
    config.cluster.advertise_client_urls = vec!["http://127.0.0.1:2379".to_owned()];
    config.cluster.strict_reconfig_check = true;
    config.cluster.max_learners = 1;
    config.initial_cluster.cluster = ClusterId(0xcafe);
    config.initial_cluster.member = MEMBER;
    config.initial_cluster.members = vec![record];
    config.raft.heartbeat_interval = Duration::from_millis(10);
    config.raft.election_timeout = Duration::from_millis(100);
    config.api.enable_v2 = true;
    config.api.watch_progress_notify_interval = Duration::from_mins(10);
    config.api.warning_apply_duration = Duration::from_millis(100);
    config.auth.bcrypt_cost = 4;
    config.auth.require_v2_root = true;
    config.storage.quota_backend_bytes = Some(2 << 30);
    config.storage.wal_segment_bytes = 1 << 20;
    config.storage.wal_bytes_kept = 64 << 20;
    config.storage.replay_bytes_max = 64 << 20;
    config.storage.key_index_cache_bytes_min = 1 << 30;
    config.memory.database_bytes = 8 << 20;
    config.memory.refuse_growth = true;
    config
}

fn test_handles() -> Handles {
    Handles {
        clock: Arc::new(SystemClock),
        registry: Registry::new(),
        condition: tokio::sync::watch::Sender::default(),
        audit: None,
        scheduler: admission::Scheduler::new(admission::Config::default(), &Registry::new()),
        tokens: Arc::new(Tokens::Simple(SimpleTokens::new(Duration::from_mins(5)))),
        peer_runtime: tokio::runtime::Handle::current(),
        peer_tls: None,
        is_peer_port_open: Arc::default(),
    }
}

/// Disks that outlive their members, to test restarts.
#[derive(Clone)]
struct TestDisks {
    wal: SimDisk,
    database: Options,
}

impl TestDisks {
    fn new() -> Self {
        Self { wal: SimDisk::default(), database: Options::in_memory() }
    }

    async fn start_member(&self, config: &Config) -> Arc<Member> {
        self.start_member_with(config, &test_handles()).await
    }

    async fn start_member_with(&self, config: &Config, handles: &Handles) -> Arc<Member> {
        let store = Store::open_in_memory(&self.database).expect("opens");
        let member = Member::start_with_storage(config, handles, store, None, Arc::new(self.wal.clone()))
            .expect("starts");
        wait_ready(&member).await;
        member
    }
}

async fn wait_ready(member: &Member) {
    tokio::time::timeout(Duration::from_secs(20), member.wait_ready()).await.expect("ready within 20 s");
}

fn static_key(text: &'static str) -> Key {
    Key::new(Bytes::from_static(text.as_bytes())).expect("not empty")
}

fn put_request(name: &'static str, value: impl Into<Bytes>) -> Put {
    Put {
        key: static_key(name),
        value: value.into(),
        lease: LeaseId::default(),
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

/// All keys in the form `key=value@revision`.
async fn all_keys(member: &Member, consistency: Consistency) -> Vec<String> {
    let reply =
        member.range(Caller::PUBLIC, RangeQuery::new(KeyRange::all()), consistency).await.expect("readable");
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let pair = |kv: &types::KeyValue| format!("{}={}@{}", text(&kv.key), text(&kv.value), kv.mod_revision.0);
    reply.body.kvs.iter().map(pair).collect()
}

#[tokio::test]
async fn restart_keeps_both_keyspaces_and_revision() {
    let parent = tempfile::tempdir().expect("a folder for the test");
    let data_dir = datadir::open(parent.path(), None).expect("free");
    let member = Member::start(&single_member_config(), &test_handles(), &data_dir).expect("starts");
    wait_ready(&member).await;
    let first = member.put(Caller::PUBLIC, put_request("a", "1")).await.expect("written");
    assert_eq!((first.header.revision, first.header.member), (Revision(2), MEMBER));
    let swap = Txn {
        compare: vec![Compare {
            range: KeyRange::single(static_key("a")),
            result: CompareResult::Equal,
            target: CompareTarget::Mod(2),
        }],
        success: vec![TxnOp::Put(put_request("a", "2")), TxnOp::Put(put_request("b", ""))],
        failure: vec![],
    };
    let swapped = member.txn(Caller::PUBLIC, swap.clone(), false).await.expect("done").body;
    assert!(swapped.succeeded && matches!(swapped.responses[..], [_, _]));
    assert!(
        !member.txn(Caller::PUBLIC, swap, false).await.expect("done").body.succeeded,
        "the revision has changed"
    );
    let compact = Compact { revision: 3, physical: true };
    member.compact(Caller::PUBLIC, compact).await.expect("compacted, and gone from disk");
    assert_eq!(member.compact(Caller::PUBLIC, compact).await.err(), Some(ApiError::Compacted));
    let write = v2_set("/v2", Expiry::Never);
    assert_eq!(
        member
            .v2_write(&V2Writer::default(), write, V2Ttl::Never)
            .await
            .expect("written")
            .result
            .expect("done")
            .index,
        4
    );
    let hash = member.hash_kv(Caller::PUBLIC, None).await.expect("hashed").body;
    member.stop();
    drop(member);

    let member = Member::start(&single_member_config(), &test_handles(), &data_dir).expect("starts again");
    wait_ready(&member).await;
    assert_eq!(all_keys(&member, Consistency::Linearizable).await, ["a=2@3", "b=@3"]);
    assert_eq!(member.hash_kv(Caller::PUBLIC, None).await.expect("hashed").body, hash);
    assert_eq!(v2_value(&member, "/v2").await.as_deref(), Some("v"), "both keyspaces are restored");
    assert_eq!(
        member.put(Caller::PUBLIC, put_request("c", "3")).await.expect("written").header.revision,
        Revision(4),
        "revisions continue"
    );
}

#[tokio::test]
async fn linearizable_read_sees_acknowledged_writes() {
    let member = TestDisks::new().start_member(&single_member_config()).await;
    for number in 0..200_u64 {
        member.put(Caller::PUBLIC, put_request("a", number.to_string())).await.expect("written");
        assert_eq!(
            all_keys(&member, Consistency::Linearizable).await,
            [format!("a={number}@{}", number + 2)]
        );
    }
    let read = Txn { success: vec![TxnOp::Range(RangeQuery::new(KeyRange::all()))], ..Txn::default() };
    let reply = member.txn(Caller::PUBLIC, read, false).await.expect("readable").body;
    assert!(
        matches!(&reply.responses[..], [one] if matches!(&one.reply, OpReply::Range(range) if range.count == 1))
    );
}

#[tokio::test]
async fn oversized_request_is_refused_without_effect() {
    let mut config = single_member_config();
    config.api.limits.request_bytes_max = 1000;
    let member = TestDisks::new().start_member(&config).await;
    let before = member.header().revision;
    assert_eq!(
        member.put(Caller::PUBLIC, put_request("a", vec![0; 1000])).await.err(),
        Some(ApiError::RequestTooLarge)
    );
    assert_eq!(member.header().revision, before);
    member.put(Caller::PUBLIC, put_request("a", vec![0; 900])).await.expect("it fits");
}

#[tokio::test]
async fn wal_failure_stops_member_and_keeps_acknowledged_writes() {
    let disks = TestDisks::new();
    let member = disks.start_member(&single_member_config()).await;
    member.put(Caller::PUBLIC, put_request("a", "kept")).await.expect("written");
    disks.wal.fail_next_sync_of("00000001.seg").expect("the first segment");
    assert_eq!(
        member.put(Caller::PUBLIC, put_request("a", "unknown")).await.err(),
        Some(ApiError::Stopped),
        "not a timeout"
    );
    let reason = member.wait_stop_reason().await.to_string();
    assert!(reason.starts_with("cannot sync 00000001.seg in the log directory"), "{reason}");
    assert_eq!(member.put(Caller::PUBLIC, put_request("b", "late")).await.err(), Some(ApiError::Stopped));
    let read = RangeQuery::new(KeyRange::all());
    assert_eq!(
        member.range(Caller::PUBLIC, read.clone(), Consistency::Linearizable).await.err(),
        Some(ApiError::Stopped)
    );
    assert_eq!(
        member.range(Caller::PUBLIC, read, Consistency::Serializable).await.err(),
        Some(ApiError::Stopped)
    );
    let physical = Compact { revision: 2, physical: true };
    assert_eq!(member.compact(Caller::PUBLIC, physical).await.err(), Some(ApiError::Stopped));
    drop(member);

    // A failed member flushes nothing, so all of this comes from the WAL.
    let member = TestDisks { wal: disks.wal.restart(), ..disks }.start_member(&single_member_config()).await;
    let found = all_keys(&member, Consistency::Linearizable).await;
    assert!(found == ["a=kept@2"] || found == ["a=unknown@3"], "{found:?}");
}

/// A clock that panics on some threads once it is broken, as a bug would.
struct FaultyClock {
    broken: AtomicBool,
    fails_on: fn(&str) -> bool,
    /// A thread that is about to panic waits here twice: once to announce it, and once for the test's signal.
    pause: Option<Barrier>,
}

impl Clock for FaultyClock {
    fn wall_ns(&self) -> i64 {
        NEW_YEAR_NS
    }

    fn now(&self) -> Instant {
        let fails = (self.fails_on)(std::thread::current().name().unwrap_or_default());
        if fails && self.broken.load(Ordering::SeqCst) {
            if let Some(pause) = &self.pause {
                pause.wait();
                self.broken.store(false, Ordering::SeqCst);
                pause.wait();
            }
            panic!("the clock is broken");
        }
        Instant::now()
    }
}

#[tokio::test]
async fn thread_panic_stops_the_member() {
    let of_leases = |thread: &str| thread == "leases";
    let of_others = |thread: &str| !["leases", "periodic"].contains(&thread);
    for (fails_on, reason) in [
        (of_leases as fn(&str) -> bool, "the thread 'leases' has panicked: the clock is broken"),
        (of_others, "applying an entry has panicked: the clock is broken"),
    ] {
        let clock = Arc::new(FaultyClock { broken: AtomicBool::new(false), fails_on, pause: None });
        let handles = Handles { clock: Arc::clone(&clock) as _, ..test_handles() };
        let member = TestDisks::new().start_member_with(&single_member_config(), &handles).await;
        member.put(Caller::PUBLIC, put_request("a", "kept")).await.expect("written");
        clock.broken.store(true, Ordering::SeqCst);
        // Whether this lease is granted depends on which thread fails.
        let _ = member.lease_grant(Caller::PUBLIC, LeaseId(7), 60).await;
        assert_eq!(member.wait_stop_reason().await.to_string(), reason);
        assert_eq!(member.put(Caller::PUBLIC, put_request("a", "late")).await.err(), Some(ApiError::Stopped));
    }
}

#[tokio::test]
async fn read_behind_a_failing_entry_is_not_released() {
    let fails_on = |thread: &str| ["wal", "apply"].contains(&thread);
    let clock =
        Arc::new(FaultyClock { broken: AtomicBool::new(false), fails_on, pause: Some(Barrier::new(2)) });
    let handles = Handles { clock: Arc::clone(&clock) as _, ..test_handles() };
    let member = TestDisks::new().start_member_with(&single_member_config(), &handles).await;
    let meet_applier = || {
        let clock = Arc::clone(&clock);
        tokio::task::spawn_blocking(move || clock.pause.as_ref().map(Barrier::wait))
    };
    clock.broken.store(true, Ordering::SeqCst);
    let read = async {
        meet_applier().await.expect("no panic");
        let (release, released) = tokio::sync::oneshot::channel();
        member
            .node
            .driver
            .queue_read(crate::state::ticket::ReadTicket { release, waits_for_apply: true })
            .expect("queued");
        member.node.driver.step();
        meet_applier().await.expect("no panic");
        released.await
    };
    let (granted, released) = tokio::join!(member.lease_grant(Caller::PUBLIC, LeaseId(7), 60), read);
    assert!(granted.is_err());
    assert!(released.is_err(), "the state may be half changed");
}

fn v2_set(path: &str, expiry: Expiry) -> Write {
    let path = v2::Path::clean(path);
    Write::Set { path, value: Bytes::from_static(b"v"), dir: false, expiry, refresh: false }
}

async fn v2_value(member: &Member, path: &str) -> Option<String> {
    let get = v2::Get { path: v2::Path::clean(path), recursive: false, sorted: false };
    let event = member
        .v2_get(get, v2::Page::ALL, Consistency::Serializable)
        .await
        .expect("answered")
        .0
        .result
        .ok()?;
    event.node.value.as_ref().map(|value| String::from_utf8_lossy(value).into_owned())
}

#[tokio::test]
async fn v2_node_expires_after_its_ttl() {
    let clock = Arc::new(ManualClock::new(NEW_YEAR_NS));
    let handles = Handles { clock: Arc::clone(&clock) as _, ..test_handles() };
    let member = TestDisks::new().start_member_with(&single_member_config(), &handles).await;
    let answer = member
        .v2_write(&V2Writer::default(), v2_set("/short", Expiry::Never), V2Ttl::Seconds(30))
        .await
        .expect("written");
    assert_eq!(answer.result.expect("done").node.ttl, 30);
    clock.advance(Duration::from_secs(29));
    assert_eq!(v2_value(&member, "/short").await.as_deref(), Some("v"));
    clock.advance(Duration::from_secs(1));
    let due = Instant::now();
    while v2_value(&member, "/short").await.is_some() {
        assert!(due.elapsed() < Duration::from_mins(1), "it never expires");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn metrics_have_etcd_names() {
    let member = TestDisks::new().start_member(&single_member_config()).await;
    member.put(Caller::PUBLIC, put_request("a", "1")).await.expect("written");
    all_keys(&member, Consistency::Linearizable).await;
    let metrics = member.metrics();
    for line in [
        "etcd_cluster_version{cluster_version=\"3.7\"} 1",
        "etcd_server_version{server_version=\"3.7.",
        "etcd_server_id{server_id=\"bee\"} 1",
        "etcd_server_has_leader 1",
        "etcd_server_is_leader 1",
        "etcd_server_is_learner 0",
        "etcd_server_leader_changes_seen_total 1",
        "etcd_server_proposals_applied_total ",
        "etcd_server_proposals_committed_total ",
        "etcd_server_proposals_failed_total 0",
        "etcd_server_proposals_pending 0",
        "etcd_server_read_indexes_failed_total 0",
        "etcd_server_quota_backend_bytes 2147483648",
        "kvorum_memory_bytes{part=\"key_index\"}",
        "kvorum_memory_bytes{part=\"v2_tree\"}",
        "kvorum_memory_bytes{part=\"watches\"}",
        "kvorum_memory_bytes{part=\"log\"}",
        "kvorum_database_removed_bytes",
        "kvorum_database_quota_used_ratio 0.0",
        "kvorum_compaction_waiting_revisions 0",
        "etcd_mvcc_put_total 1",
        "etcd_mvcc_range_total 1",
        "etcd_mvcc_delete_total 0",
        "etcd_mvcc_txn_total 0",
        "etcd_debugging_mvcc_put_total 1",
        "etcd_debugging_mvcc_total_put_size_in_bytes 2",
        "etcd_mvcc_db_total_size_in_bytes ",
        "etcd_mvcc_db_total_size_in_use_in_bytes ",
        "etcd_debugging_mvcc_keys_total 1",
        "etcd_debugging_mvcc_current_revision 2",
        "etcd_debugging_mvcc_compact_revision ",
        "etcd_disk_wal_write_bytes_total ",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.001\"} ",
        "etcd_disk_backend_commit_duration_seconds_bucket{le=\"8.192\"} ",
    ] {
        assert!(metrics.lines().any(|found| found.starts_with(line)), "{line} is not in\n{metrics}");
    }
}
