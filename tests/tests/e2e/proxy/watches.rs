//! Shared watches of the gRPC proxy.

use ::tests::client::{lazy_channel, runtime};
use ::tests::cluster::{BackgroundWriter, ClusterConfig, LinkState};
use ::tests::metrics::metric_sum;
use ::tests::operator_actions::KEEP_HISTORY;
use ::tests::{Client, Cluster, EtcdRelease, ServerBinary, StandaloneServer, etcdctl};
use anyhow::{Context, ensure};
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    AuthenticateRequest, CompactionRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest,
    WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::proxy::{
    Proxy, ProxyKind, TIMEOUT, expect_error_text, http_request, peer_url, start_node, wait_for_metric_line,
};

/// A watch stream on a connection of its own. It does not reconnect, so that it shows what the proxy does.
struct WatchStream {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl WatchStream {
    fn open(proxy: &Proxy, metadata: &[(&'static str, &str)]) -> anyhow::Result<Self> {
        let (requests, receiver) = mpsc::channel(1024);
        let mut request = tonic::Request::new(ReceiverStream::new(receiver));
        for (name, value) in metadata {
            request.metadata_mut().insert(*name, value.parse()?);
        }
        let mut client =
            WatchClient::new(lazy_channel(proxy.address, TIMEOUT)?).max_decoding_message_size(usize::MAX);
        Ok(Self { requests, responses: runtime().block_on(client.watch(request))?.into_inner() })
    }

    fn send(&self, request: RequestUnion) -> anyhow::Result<()> {
        Ok(self.requests.blocking_send(WatchRequest { request_union: Some(request) })?)
    }

    fn receive(&mut self) -> anyhow::Result<WatchResponse> {
        let next =
            runtime().block_on(async { tokio::time::timeout(TIMEOUT, self.responses.message()).await });
        next??.context("the stream has ended")
    }

    fn create_watch(&mut self, create: WatchCreateRequest) -> anyhow::Result<WatchResponse> {
        self.send(RequestUnion::CreateRequest(create))?;
        let response = self.receive()?;
        ensure!(response.created, "{response:?}");
        Ok(response)
    }

    /// Requests progress. Returns the revision of the answer, which has to be the next response.
    fn request_progress(&mut self) -> anyhow::Result<i64> {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}))?;
        let response = self.receive()?;
        ensure!(response.watch_id == -1 && !response.created, "{response:?}");
        Ok(response.header.context("a header")?.revision)
    }

    /// The revisions of the next events, up to `last`.
    fn receive_revisions(&mut self, last: i64) -> anyhow::Result<Vec<i64>> {
        let mut seen = Vec::new();
        while seen.last().is_none_or(|seen| *seen < last) {
            let response = self.receive()?;
            ensure!(!response.canceled, "{response:?}");
            seen.extend(response.events.into_iter().filter_map(|event| Some(event.kv?.mod_revision)));
        }
        Ok(seen)
    }
}

/// A watch of all keys that start with `key-`.
fn prefix_watch_request(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: "key-".into(), range_end: "key.".into(), start_revision, ..Default::default() }
}

fn key_watch_request(key: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: key.to_owned().into(), start_revision, ..Default::default() }
}

/// A new stream with one watch.
fn start_watch(proxy: &Proxy, create: WatchCreateRequest) -> anyhow::Result<WatchStream> {
    let mut stream = WatchStream::open(proxy, &[])?;
    let response = stream.create_watch(create)?;
    ensure!(!response.canceled, "{response:?}");
    Ok(stream)
}

/// Kvorum and etcd 3.5.
fn kvorum_and_etcd_programs() -> anyhow::Result<[ServerBinary; 2]> {
    Ok([ServerBinary::kvorum()?, ServerBinary::etcd_release(EtcdRelease::V3_5)?])
}

fn compact(node: &StandaloneServer, revision: i64) -> anyhow::Result<()> {
    let request = CompactionRequest { revision, physical: true };
    runtime().block_on(KvClient::new(lazy_channel(node.address(), TIMEOUT)?).compact(request))?;
    Ok(())
}

fn wait_member_watch_stream_count(node: &StandaloneServer, count: usize) -> anyhow::Result<()> {
    wait_for_metric_line(
        node.address(),
        "/metrics",
        &format!("etcd_debugging_mvcc_watch_stream_total {count}"),
    )
}

/// Two streams with one token.
fn log_in(proxy: &Proxy, name: &str, password: &str) -> anyhow::Result<[WatchStream; 2]> {
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    let mut client = AuthClient::new(lazy_channel(proxy.address, TIMEOUT)?);
    let token = runtime().block_on(client.authenticate(request))?.into_inner().token;
    Ok([WatchStream::open(proxy, &[("token", &token)])?, WatchStream::open(proxy, &[("token", &token)])?])
}

fn wait_upstream_watches(proxy: &Proxy, count: usize) -> anyhow::Result<()> {
    wait_for_metric_line(proxy.address, "/proxy/metrics", &format!("kvorum_proxy_upstream_watches {count}"))
}

#[test]
fn ten_thousand_watchers_need_one_watch_at_the_member() -> anyhow::Result<()> {
    const WATCHES_PER_STREAM: usize = 1000;
    let node = start_node()?;
    let (proxy, client) = (Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?, Client::new(node.address())?);
    let mut streams = (0..10).map(|_| WatchStream::open(&proxy, &[])).collect::<anyhow::Result<Vec<_>>>()?;
    for stream in &mut streams {
        (0..WATCHES_PER_STREAM)
            .try_for_each(|_| stream.send(RequestUnion::CreateRequest(prefix_watch_request(0))))?;
        for id in 0..WATCHES_PER_STREAM as i64 {
            let response = stream.receive()?;
            ensure!(response.created && !response.canceled && response.watch_id == id, "{response:?}");
        }
    }
    wait_for_metric_line(node.address(), "/metrics", "etcd_debugging_mvcc_watcher_total 1")?;
    wait_for_metric_line(proxy.address, "/proxy/metrics", "etcd_grpc_proxy_watchers_coalescing_total 9999")?;
    let revision = client.put("key-a", "1")?;
    for stream in &mut streams {
        let mut ids = Vec::new();
        for _ in 0..WATCHES_PER_STREAM {
            let response = stream.receive()?;
            ensure!(
                response
                    .events
                    .iter()
                    .map(|event| event.kv.as_ref().map(|kv| kv.mod_revision))
                    .eq([Some(revision)])
            );
            ids.push(response.watch_id);
        }
        ids.sort_unstable();
        ensure!(ids.into_iter().eq(0..WATCHES_PER_STREAM as i64));
    }
    drop(streams);
    wait_upstream_watches(&proxy, 0)?;
    wait_for_metric_line(node.address(), "/metrics", "etcd_debugging_mvcc_watcher_total 0")
}

#[test]
fn watch_gets_each_event_once_while_each_member_dies() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let urls: Vec<String> = (0..3).map(|number| cluster.member(number).setup.client_url()).collect();
    let proxy = Proxy::start(ProxyKind::Grpc, &urls, &[])?;
    let mut streams = [WatchStream::open(&proxy, &[])?, WatchStream::open(&proxy, &[])?];
    for stream in &mut streams {
        stream.create_watch(WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            ..Default::default()
        })?;
    }
    let writer = BackgroundWriter::start(proxy.address, "key-", TIMEOUT)?;
    for number in 0..3 {
        writer.wait_more_writes(10)?;
        cluster.member_mut(number).kill()?;
        writer.wait_more_writes(10)?;
        cluster.restart(number)?;
    }
    writer.finish()?.check_no_lost_writes(&cluster.member(0).client()?)?;
    let last = cluster.member(0).client()?.put("key-last", "")?;
    for stream in &mut streams {
        let seen = stream.receive_revisions(last)?;
        ensure!(seen.iter().copied().eq(2..=last), "{seen:?}");
    }
    cluster.mark_passed()
}

#[test]
fn slow_watcher_delays_no_other_and_catches_up() -> anyhow::Result<()> {
    let node = start_node()?;
    let (proxy, client) = (Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?, Client::new(node.address())?);
    let [mut slow, mut fast] = [WatchStream::open(&proxy, &[])?, WatchStream::open(&proxy, &[])?];
    slow.create_watch(prefix_watch_request(0))?;
    fast.create_watch(prefix_watch_request(0))?;
    // More than the log of a shared watch and all buffers hold.
    let (value, mut last) = ("x".repeat(1 << 20), 0);
    for _ in 0..40 {
        last = client.put("key-large", &value)?;
        ensure!(fast.receive_revisions(last)? == [last]);
    }
    let seen = slow.receive_revisions(last)?;
    ensure!(seen.iter().copied().eq(2..=last), "{seen:?}");
    // It has fallen out of the log, and has read the rest through a second stream to the member.
    let streams = r#"grpc_server_started_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#;
    let page = http_request(node.address(), "GET", "/metrics")?.body_text();
    let count: u32 =
        page.lines().find_map(|line| line.strip_prefix(streams)).context("a count")?.trim().parse()?;
    ensure!(count >= 2, "the proxy has kept everything");
    let last = client.put("key-small", "")?;
    ensure!(slow.receive_revisions(last)? == [last] && fast.receive_revisions(last)? == [last]);
    wait_upstream_watches(&proxy, 1)
}

#[test]
fn unread_watch_is_closed_upstream_until_it_is_read() -> anyhow::Result<()> {
    let node = start_node()?;
    let (proxy, client) = (Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?, Client::new(node.address())?);
    let mut stream = WatchStream::open(&proxy, &[])?;
    stream.create_watch(prefix_watch_request(0))?;
    let value = "x".repeat(1 << 20);
    for _ in 2..=16 {
        client.put("key-large", &value)?;
    }
    wait_for_metric_line(node.address(), "/metrics", "etcd_debugging_mvcc_watcher_total 0")?;
    ensure!(stream.receive_revisions(16)?.into_iter().eq(2..=16));
    Ok(())
}

#[test]
fn shared_watches_start_and_end_independently() -> anyhow::Result<()> {
    let node = start_node()?;
    let (proxy, client) = (Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?, Client::new(node.address())?);
    let open = || WatchStream::open(&proxy, &[]);
    let [mut first, mut now, mut past, mut future, mut compacted] =
        [open()?, open()?, open()?, open()?, open()?];
    first.create_watch(prefix_watch_request(0))?;
    for _ in 2..=5 {
        client.put("key-a", "")?;
    }
    let compaction = CompactionRequest { revision: 3, physical: false };
    runtime().block_on(KvClient::new(lazy_channel(proxy.address, TIMEOUT)?).compact(compaction))?;
    ensure!(now.create_watch(prefix_watch_request(0))?.header.context("a header")?.revision == 5);
    past.create_watch(prefix_watch_request(4))?;
    future.create_watch(prefix_watch_request(7))?;
    compacted.create_watch(prefix_watch_request(2))?;
    let end = compacted.receive()?;
    ensure!(end.canceled && end.compact_revision == 3, "{end:?}");
    for _ in 6..=7 {
        client.put("key-a", "")?;
    }
    for (stream, from) in [(&mut first, 2), (&mut now, 6), (&mut past, 4), (&mut future, 7)] {
        ensure!(stream.receive_revisions(7)?.into_iter().eq(from..=7), "from {from}");
    }
    wait_upstream_watches(&proxy, 1)?;

    let other = |watch_id| WatchCreateRequest { key: "other".into(), watch_id, ..Default::default() };
    ensure!(now.create_watch(other(9))?.watch_id == 9);
    ensure!(now.create_watch(other(9))?.cancel_reason.contains("duplicate watch ID"));
    ensure!(
        now.create_watch(WatchCreateRequest { range_end: "a".into(), ..other(0) })?
            .cancel_reason
            .contains("range is empty")
    );
    ensure!(client.put("unwatched", "")? == now.request_progress()?);
    now.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }))?;
    let end = now.receive()?;
    ensure!(end.canceled && end.watch_id == 0, "{end:?}");
    let (shared, own) = (client.put("key-a", "")?, client.put("other", "")?);
    ensure!(first.receive_revisions(shared)? == [shared] && now.receive_revisions(own)? == [own]);
    Ok(())
}

#[test]
fn shared_watch_checks_each_users_permissions() -> anyhow::Result<()> {
    let node = start_node()?;
    let proxy = Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?;
    etcdctl::create_users(|arguments| proxy.run_etcdctl(arguments).map(drop))?;
    let root = |arguments: &[&str]| proxy.run_etcdctl(&[&["--user=root:secret"], arguments].concat());
    root(&["user", "add", "bob:none"])?;
    let open = |name, password| log_in(&proxy, name, password);
    let ([mut of_root, _], [mut ana, mut ana_again]) = (open("root", "secret")?, open("ana", "word")?);
    for stream in [&mut of_root, &mut ana, &mut ana_again] {
        ensure!(!stream.create_watch(prefix_watch_request(0))?.canceled);
    }
    wait_upstream_watches(&proxy, 2)?;
    wait_member_watch_stream_count(&node, 2)?;
    let [mut bob, _] = open("bob", "none")?;
    ensure!(bob.create_watch(prefix_watch_request(0))?.cancel_reason.contains("permission denied"));
    ensure!(
        WatchStream::open(&proxy, &[])?
            .create_watch(prefix_watch_request(0))?
            .cancel_reason
            .contains("user name is empty")
    );
    root(&["put", "key-a", "1"])?;
    ensure!(ana.receive_revisions(2)? == [2] && ana_again.receive_revisions(2)? == [2]);
    ensure!(
        expect_error_text(proxy.run_etcdctl(&["--user=bob:none", "get", "key-a"]))?
            .contains("permission denied")
    );
    ensure!(
        expect_error_text(proxy.run_etcdctl(&["--user=ana:word", "put", "key-a", "2"]))?
            .contains("permission denied")
    );
    ensure!(proxy.http_request("GET", "/health")?.status == 200);

    root(&["user", "revoke-role", "ana", "reader"])?;
    root(&["put", "key-a", "2"])?;
    ensure!(of_root.receive_revisions(3)? == [2, 3]);
    for stream in [&mut ana, &mut ana_again] {
        let end = stream.receive()?;
        ensure!(end.canceled && end.events.is_empty(), "{end:?}");
        ensure!(stream.create_watch(prefix_watch_request(0))?.cancel_reason.contains("permission denied"));
    }
    Ok(())
}

/// etcd does not end a watch whose permission is revoked.
#[test]
#[ignore = "make test-interop: needs etcd"]
fn revoked_user_can_neither_join_nor_resume_a_watch_at_etcd() -> anyhow::Result<()> {
    let mut node = StandaloneServer::start(&ServerBinary::etcd()?, &["--bcrypt-cost=4"])?;
    let proxy = Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?;
    etcdctl::create_users(|arguments| proxy.run_etcdctl(arguments).map(drop))?;
    let [mut early, mut late] = log_in(&proxy, "ana", "word")?;
    ensure!(!early.create_watch(prefix_watch_request(0))?.canceled);
    proxy.run_etcdctl(&["--user=root:secret", "user", "revoke-role", "ana", "reader"])?;
    ensure!(late.create_watch(prefix_watch_request(0))?.cancel_reason.contains("permission denied"));
    wait_upstream_watches(&proxy, 1)?;
    node.kill()?;
    node.spawn()?;
    let error = expect_error_text(early.receive())?;
    ensure!(error.contains("the watch cannot continue"), "{error}");
    Ok(())
}

#[test]
fn entry_that_takes_long_to_apply_ends_no_leader_requiring_watch() -> anyhow::Result<()> {
    use ::tests::cluster::{ClusterConfig, LagInjector, LagKind};
    let mut cluster =
        ::tests::Cluster::new_unstarted(&ClusterConfig::new(&::tests::ServerBinary::kvorum()?, 1))?;
    LagInjector::compile_library(cluster.dir())?.set_ld_preload(&mut cluster.member_mut(0).setup);
    cluster.start_all()?;
    let (member, client) = (cluster.member(0), cluster.member(0).client()?);
    client.put("cold", &"v".repeat(20_000))?;
    cluster.etcdctl(&[0], &["defrag"])?;
    let proxy = Proxy::start(ProxyKind::Grpc, &[member.setup.client_url()], &[])?;
    let mut strict = WatchStream::open(&proxy, &[("hasleader", "true")])?;
    strict.create_watch(WatchCreateRequest { key: "cold".into(), ..Default::default() })?;
    // Applying the deletion reads the value, which takes longer than the proxy tolerates a member without a leader.
    member.inject_lag(LagKind::ReadLag, std::time::Duration::from_secs(6))?;
    let delete = serde_json::json!({"key": ::tests::json::base64("cold"), "prev_kv": true});
    let _call = ::tests::json::start_v3_call(member.address(), "kv/deleterange", &delete)?;
    proxy.process.wait_for_output("it does not answer linearizable reads")?;
    ensure!(
        ::tests::until(TIMEOUT, || (member.injected_delay_count(LagKind::ReadLag) > 0).then_some(()))
            .is_some()
    );
    member.inject_lag(LagKind::ReadLag, std::time::Duration::ZERO)?;
    ensure!(strict.receive()?.events.len() == 1);
    cluster.mark_passed()
}

#[test]
fn outage_fails_only_new_and_leader_requiring_watches() -> anyhow::Result<()> {
    let mut node = start_node()?;
    let proxy = Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?;
    let [mut patient, mut strict] =
        [WatchStream::open(&proxy, &[])?, WatchStream::open(&proxy, &[("hasleader", "true")])?];
    patient.create_watch(prefix_watch_request(0))?;
    strict.create_watch(prefix_watch_request(0))?;
    node.kill()?;
    ensure!(
        expect_error_text(WatchStream::open(&proxy, &[])?.create_watch(prefix_watch_request(0)))?
            .contains("no member is reachable")
    );
    ensure!(expect_error_text(strict.receive())?.contains("no member is reachable"));
    node.restart()?;
    let revision = Client::new(node.address())?.put("key-a", "")?;
    ensure!(patient.receive_revisions(revision)? == [revision]);
    Ok(())
}

#[test]
fn watches_get_events_from_their_own_revision_after_restore() -> anyhow::Result<()> {
    let mut node = start_node()?;
    let (proxy, client) = (Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?, Client::new(node.address())?);
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup").display().to_string();
    etcdctl::kvorumctl(&["--endpoints", &node.url(), "snapshot", "save", &backup])?;
    let [mut old, mut confirmed] =
        [start_watch(&proxy, prefix_watch_request(0))?, start_watch(&proxy, prefix_watch_request(0))?];
    for key in ["other", "other", "key-a", "other", "other"] {
        client.put(key, "")?;
    }
    ensure!(
        old.receive_revisions(4)? == [4]
            && confirmed.receive_revisions(4)? == [4]
            && confirmed.request_progress()? == 6
    );

    node.kill()?;
    std::fs::remove_dir_all(node.data_dir())?;
    let flags = [
        format!("--data-dir={}", node.data_dir().display()),
        format!("--initial-cluster=default={}", peer_url(&node)),
        format!("--initial-advertise-peer-urls={}", peer_url(&node)),
    ];
    let words = ["snapshot", "restore", &backup, &flags[0], &flags[1], &flags[2]];
    etcdctl::kvorumctl(&[&words[..], &KEEP_HISTORY].concat())?;
    node.restart()?;
    wait_member_watch_stream_count(&node, 1)?;
    let (mut new, client) = (start_watch(&proxy, prefix_watch_request(0))?, Client::new(node.address())?);
    ensure!(new.request_progress()? == 1);
    ensure!(client.put("key-b", "")? == 2 && new.receive_revisions(2)? == [2]);
    let mut listed = start_watch(&proxy, prefix_watch_request(2))?;
    for _ in 3..=8 {
        client.put("key-b", "")?;
    }
    for (stream, from) in [(&mut new, 3), (&mut listed, 2), (&mut old, 5), (&mut confirmed, 7)] {
        let seen = stream.receive_revisions(8)?;
        ensure!(seen.iter().copied().eq(from..=8), "from {from}: {seen:?}");
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn watch_resumes_after_its_last_progress_revision() -> anyhow::Result<()> {
    for program in kvorum_and_etcd_programs()? {
        let mut node = StandaloneServer::start(&program, &[])?;
        let (proxy, client) =
            (Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?, Client::new(node.address())?);
        let mut stream = start_watch(&proxy, prefix_watch_request(0))?;
        for _ in 2..=6 {
            client.put("other", "")?;
        }
        ensure!(stream.request_progress()? == 6);
        compact(&node, 6)?;
        node.kill()?;
        node.restart()?;
        let revision = Client::new(node.address())?.put("key-a", "")?;
        ensure!(stream.receive_revisions(revision)? == [revision]);
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn distinct_watches_share_one_stream_and_do_not_disturb_each_other() -> anyhow::Result<()> {
    const COUNT: i64 = 600;
    for program in kvorum_and_etcd_programs()? {
        let mut node = StandaloneServer::start(&program, &[])?;
        let (proxy, client) =
            (Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?, Client::new(node.address())?);
        for _ in 2..=4 {
            client.put("past", "")?;
        }
        compact(&node, 3)?;
        let mut many = WatchStream::open(&proxy, &[])?;
        (0..COUNT).try_for_each(|id| {
            many.send(RequestUnion::CreateRequest(key_watch_request(&id.to_string(), 5)))
        })?;
        for id in 0..COUNT {
            let response = many.receive()?;
            ensure!(response.created && !response.canceled && response.watch_id == id, "{response:?}");
        }
        let mut future = start_watch(&proxy, key_watch_request("7", 1000))?;
        let _other_future = start_watch(&proxy, key_watch_request("future", 1000))?;
        let mut failing = start_watch(&proxy, key_watch_request("past", 2))?;
        ensure!(failing.receive()?.compact_revision == 3);
        let refusal = failing
            .create_watch(WatchCreateRequest { range_end: "a".into(), ..key_watch_request("b", 0) })?;
        ensure!(refusal.cancel_reason.contains("range is empty"), "{refusal:?}");
        wait_member_watch_stream_count(&node, 1)?;

        // The answer comes behind the history, and only to the stream that has asked.
        let mut past = start_watch(&proxy, key_watch_request("past", 3))?;
        past.send(RequestUnion::ProgressRequest(WatchProgressRequest {}))?;
        ensure!(past.receive()?.events.len() == 2 && past.receive()?.watch_id == -1);
        ensure!(many.request_progress()? == 4);
        for id in [7, COUNT - 1] {
            if id != 7 {
                node.kill()?;
                node.restart()?;
            }
            let revision = Client::new(node.address())?.put(&id.to_string(), "")?;
            let response = many.receive()?;
            ensure!(response.watch_id == id && response.events.len() == 1, "{response:?}");
            ensure!(past.request_progress()? == revision);
        }
        future.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }))?;
        ensure!(future.receive()?.canceled);
        drop(many);
        wait_for_metric_line(node.address(), "/metrics", "etcd_debugging_mvcc_watcher_total 2")?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn paused_and_historical_watches_leave_the_shared_stream() -> anyhow::Result<()> {
    for program in kvorum_and_etcd_programs()? {
        let node = StandaloneServer::start(&program, &[])?;
        let (proxy, client) =
            (Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?, Client::new(node.address())?);
        let [mut paused, mut other] = [
            start_watch(&proxy, prefix_watch_request(0))?,
            start_watch(&proxy, key_watch_request("other", 0))?,
        ];
        let (value, mut large) = ("x".repeat(1 << 20), Vec::new());
        for _ in 0..15 {
            large.push(client.put("key-large", &value)?);
            let revision = client.put("other", "")?;
            ensure!(
                other.receive_revisions(revision)? == [revision] && other.request_progress()? == revision
            );
        }
        wait_for_metric_line(node.address(), "/metrics", "etcd_debugging_mvcc_watcher_total 1")?;
        let last = large[large.len() - 1];
        let mut history = start_watch(&proxy, key_watch_request("key-large", 1))?;
        ensure!(history.receive_revisions(last)? == large);
        wait_member_watch_stream_count(&node, 2)?;
        ensure!(paused.receive_revisions(last)? == large);
    }
    Ok(())
}

#[test]
fn oversized_message_ends_only_its_own_stream() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--max-request-bytes=100000"])?;
    let proxy = Proxy::start_for_node(ProxyKind::Grpc, &node, &["--max-recv-bytes=10000"])?;
    let client = Client::new(node.address())?;
    let [mut large, mut other] =
        [start_watch(&proxy, prefix_watch_request(0))?, start_watch(&proxy, key_watch_request("other", 0))?];
    let error = expect_error_text(
        WatchStream::open(&proxy, &[])?.create_watch(key_watch_request(&"k".repeat(1 << 20), 0)),
    )?;
    ensure!(error.contains("message larger than max"), "{error}");
    client.put("key-large", &"x".repeat(20_000))?;
    let error = expect_error_text(large.receive())?;
    ensure!(error.contains("received message larger than max"), "{error}");
    let revision = client.put("other", "")?;
    ensure!(other.receive_revisions(revision)? == [revision]);
    Ok(())
}

#[test]
fn watch_fails_over_from_partitioned_or_frozen_member() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links())?;
    let urls: Vec<String> = (0..3).map(|number| cluster.member(number).setup.client_url()).collect();
    let proxy = Proxy::start(ProxyKind::Grpc, &urls, &["--dial-keepalive-time=1h"])?;
    let mut stream = start_watch(&proxy, prefix_watch_request(0))?;
    for is_frozen in [false, true] {
        let serves = |number: &usize| {
            let page = http_request(cluster.member(*number).address(), "GET", "/metrics");
            page.is_ok_and(|page| page.body_text().contains("\netcd_debugging_mvcc_watcher_total 1\n"))
        };
        let lost = ::tests::until(TIMEOUT, || (0..3).find(serves)).context("no member has the watch")?;
        let others = cluster.other_members(lost);
        if is_frozen {
            cluster.member(lost).pause()?;
        } else {
            cluster.links().partition(&[lost], &others, LinkState::Cut);
        }
        let leader = cluster.wait_leader_among(&others)?;
        let revision = cluster.member(leader).client()?.put("key-a", "")?;
        ensure!(stream.receive_revisions(revision)? == [revision]);
        cluster.links().heal();
        cluster.member(lost).resume()?;
        wait_for_metric_line(
            cluster.member(lost).address(),
            "/metrics",
            "etcd_debugging_mvcc_watcher_total 0",
        )?;
        cluster.wait_equal_hashes(&[0, 1, 2])?;
    }
    cluster.mark_passed()
}

#[test]
fn empty_watch_key_maps_to_the_namespace_prefix() -> anyhow::Result<()> {
    let node = start_node()?;
    let (proxy, client) =
        (Proxy::start_for_node(ProxyKind::Grpc, &node, &["--namespace=app/"])?, Client::new(node.address())?);
    let mut one = start_watch(&proxy, key_watch_request("", 0))?;
    let mut all =
        start_watch(&proxy, WatchCreateRequest { range_end: "\0".into(), ..key_watch_request("", 0) })?;
    for key in ["app0", "app/\0", "app/a", "app/"] {
        client.put(key, "")?;
    }
    ensure!(one.receive_revisions(5)? == [5] && all.receive_revisions(5)? == [3, 4, 5]);
    Ok(())
}

#[test]
fn member_decides_when_an_election_ends_a_watch_or_a_login() -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 2).with_links().with_timing(100, 4000);
    let cluster = Cluster::start(&config)?;
    let members = [0, 1].map(|number| cluster.member(number));
    let proxy = Proxy::start(ProxyKind::Grpc, &members.map(|member| member.setup.client_url()), &[])?;
    let mut strict = WatchStream::open(&proxy, &[("hasleader", "true")])?;
    strict.create_watch(prefix_watch_request(0))?;
    cluster.links().partition(&[0], &[1], LinkState::Cut);
    members.iter().try_for_each(|member| member.wait_no_leader())?;

    let mut login = tonic::Request::new(AuthenticateRequest { name: "ana".into(), password: "word".into() });
    login.metadata_mut().insert("hasleader", "true".parse()?);
    let mut client = AuthClient::new(lazy_channel(proxy.address, TIMEOUT)?);
    let login = runtime().spawn(async move { client.authenticate(login).await });
    let error = expect_error_text(strict.receive())?;
    ensure!(error.contains("etcdserver: no leader"), "{error}");
    let ended = r#"grpc_code="Unavailable",grpc_method="Watch""#;
    let has_ended = |member: &&::tests::cluster::Member| {
        metric_sum(member.address(), "grpc_server_handled_total", ended).is_ok_and(|count| count > 0.0)
    };
    ensure!(members.iter().any(has_ended), "the proxy has given up before its member");
    let error = expect_error_text(runtime().block_on(login)?.map_err(Into::into))?;
    ensure!(!error.contains("no leader"), "{error}");
    cluster.mark_passed()
}

#[test]
fn watch_that_moves_during_an_election_lasts_until_its_new_member_gives_up() -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 2).with_links().with_timing(100, 4000);
    let mut cluster = Cluster::start(&config)?;
    let urls = [0, 1].map(|number| cluster.member(number).setup.client_url());
    let addresses = [0, 1].map(|number| cluster.member(number).address());
    let proxy = Proxy::start(ProxyKind::Grpc, &urls, &[])?;
    let mut strict = WatchStream::open(&proxy, &[("hasleader", "true")])?;
    strict.create_watch(prefix_watch_request(0))?;
    let is_positive = |number: usize, name: &str, label: &str| {
        metric_sum(addresses[number], name, label).is_ok_and(|sum| sum > 0.0)
    };
    let has_watch = |number: &usize| is_positive(*number, "etcd_debugging_mvcc_watcher_total", "");
    let old = ::tests::until(TIMEOUT, || (0..2).find(has_watch)).context("no member has the watch")?;
    let new = 1 - old;
    // Only a member that still has a leader accepts the stream with which the proxy follows the election.
    wait_for_metric_line(addresses[new], "/metrics", "etcd_debugging_mvcc_watch_stream_total 1")?;

    cluster.links().partition(&[old], &[new], LinkState::Cut);
    cluster.member(new).wait_no_leader()?;
    cluster.member_mut(old).kill()?;
    wait_for_metric_line(addresses[new], "/metrics", "etcd_debugging_mvcc_watcher_total 1")?;
    let error = expect_error_text(strict.receive())?;
    ensure!(error.contains("etcdserver: no leader"), "{error}");
    let ended = r#"grpc_code="Unavailable",grpc_method="Watch""#;
    ensure!(is_positive(new, "grpc_server_handled_total", ended), "the proxy has given up before its member");
    cluster.mark_passed()
}
