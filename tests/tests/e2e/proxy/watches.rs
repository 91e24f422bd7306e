//! Shared watches of the gRPC proxy.

use ::tests::client::{channel, runtime};
use ::tests::cluster::{Settings, Writer};
use ::tests::{Client, Cluster, Node, Program, etcdctl};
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

use crate::proxy::{Kind, PATIENCE, Proxy, failure, http, node, wait_metric};

/// A watch stream on a connection of its own. It does not reconnect, so that it shows what the proxy does.
struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Stream {
    fn open(proxy: &Proxy, metadata: &[(&'static str, &str)]) -> anyhow::Result<Self> {
        let (requests, receiver) = mpsc::channel(1024);
        let mut request = tonic::Request::new(ReceiverStream::new(receiver));
        for (name, value) in metadata {
            request.metadata_mut().insert(*name, value.parse()?);
        }
        let mut client =
            WatchClient::new(channel(proxy.address, PATIENCE)?).max_decoding_message_size(usize::MAX);
        Ok(Self { requests, responses: runtime().block_on(client.watch(request))?.into_inner() })
    }

    fn send(&self, request: RequestUnion) -> anyhow::Result<()> {
        Ok(self.requests.blocking_send(WatchRequest { request_union: Some(request) })?)
    }

    fn receive(&mut self) -> anyhow::Result<WatchResponse> {
        let next =
            runtime().block_on(async { tokio::time::timeout(PATIENCE, self.responses.message()).await });
        next??.context("the stream has ended")
    }

    fn create(&mut self, create: WatchCreateRequest) -> anyhow::Result<WatchResponse> {
        self.send(RequestUnion::CreateRequest(create))?;
        let response = self.receive()?;
        ensure!(response.created, "{response:?}");
        Ok(response)
    }

    /// The revisions of the next events, up to `last`.
    fn revisions(&mut self, last: i64) -> anyhow::Result<Vec<i64>> {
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
fn prefix(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: "key-".into(), range_end: "key.".into(), start_revision, ..Default::default() }
}

/// Two streams with one token.
fn log_in(proxy: &Proxy, name: &str, password: &str) -> anyhow::Result<[Stream; 2]> {
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    let mut client = AuthClient::new(channel(proxy.address, PATIENCE)?);
    let token = runtime().block_on(client.authenticate(request))?.into_inner().token;
    Ok([Stream::open(proxy, &[("token", &token)])?, Stream::open(proxy, &[("token", &token)])?])
}

fn wait_upstream(proxy: &Proxy, count: usize) -> anyhow::Result<()> {
    wait_metric(proxy.address, "/proxy/metrics", &format!("kvorum_proxy_upstream_watches {count}"))
}

#[test]
fn ten_thousand_watchers_need_one_watch_at_the_member() -> anyhow::Result<()> {
    const EACH: usize = 1000;
    let node = node()?;
    let (proxy, client) = (Proxy::of(Kind::Grpc, &node, &[])?, Client::new(node.address())?);
    let mut streams = (0..10).map(|_| Stream::open(&proxy, &[])).collect::<anyhow::Result<Vec<_>>>()?;
    for stream in &mut streams {
        (0..EACH).try_for_each(|_| stream.send(RequestUnion::CreateRequest(prefix(0))))?;
        for id in 0..EACH as i64 {
            let response = stream.receive()?;
            ensure!(response.created && !response.canceled && response.watch_id == id, "{response:?}");
        }
    }
    wait_metric(node.address(), "/metrics", "etcd_debugging_mvcc_watcher_total 1")?;
    wait_metric(proxy.address, "/proxy/metrics", "etcd_grpc_proxy_watchers_coalescing_total 9999")?;
    let revision = client.put("key-a", "1")?;
    for stream in &mut streams {
        let mut ids = Vec::new();
        for _ in 0..EACH {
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
        ensure!(ids.into_iter().eq(0..EACH as i64));
    }
    drop(streams);
    wait_upstream(&proxy, 0)?;
    wait_metric(node.address(), "/metrics", "etcd_debugging_mvcc_watcher_total 0")
}

#[test]
fn a_stream_misses_and_repeats_nothing_while_each_member_dies() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Settings::new(&Program::kvorum()?, 3))?;
    let urls: Vec<String> = (0..3).map(|number| cluster.member(number).setup.client_url()).collect();
    let proxy = Proxy::start(Kind::Grpc, &urls, &[])?;
    let mut streams = [Stream::open(&proxy, &[])?, Stream::open(&proxy, &[])?];
    for stream in &mut streams {
        stream.create(WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            ..Default::default()
        })?;
    }
    let writer = Writer::start(proxy.address, "key-", PATIENCE)?;
    for number in 0..3 {
        writer.wait_more(10)?;
        cluster.member_mut(number).kill()?;
        writer.wait_more(10)?;
        cluster.restart(number)?;
    }
    writer.finish()?.check(&cluster.member(0).client()?)?;
    let last = cluster.member(0).client()?.put("key-last", "")?;
    for stream in &mut streams {
        let seen = stream.revisions(last)?;
        ensure!(seen.iter().copied().eq(2..=last), "{seen:?}");
    }
    cluster.done()
}

#[test]
fn a_watcher_that_does_not_read_delays_nobody_and_catches_up() -> anyhow::Result<()> {
    let node = node()?;
    let (proxy, client) = (Proxy::of(Kind::Grpc, &node, &[])?, Client::new(node.address())?);
    let [mut slow, mut fast] = [Stream::open(&proxy, &[])?, Stream::open(&proxy, &[])?];
    slow.create(prefix(0))?;
    fast.create(prefix(0))?;
    // More than the log of a shared watch and all buffers hold.
    let (value, mut last) = ("x".repeat(1 << 20), 0);
    for _ in 0..40 {
        last = client.put("key-large", &value)?;
        ensure!(fast.revisions(last)? == [last]);
    }
    let seen = slow.revisions(last)?;
    ensure!(seen.iter().copied().eq(2..=last), "{seen:?}");
    // It has fallen out of the log, and has read the rest through a second stream to the member.
    let streams = r#"grpc_server_started_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#;
    let page = http(node.address(), "GET", "/metrics")?.body_text();
    let count: u32 =
        page.lines().find_map(|line| line.strip_prefix(streams)).context("a count")?.trim().parse()?;
    ensure!(count >= 2, "the proxy has kept everything");
    let last = client.put("key-small", "")?;
    ensure!(slow.revisions(last)? == [last] && fast.revisions(last)? == [last]);
    wait_upstream(&proxy, 1)
}

#[test]
fn a_watch_that_nobody_reads_is_closed_at_the_member_until_somebody_does() -> anyhow::Result<()> {
    let node = node()?;
    let (proxy, client) = (Proxy::of(Kind::Grpc, &node, &[])?, Client::new(node.address())?);
    let mut stream = Stream::open(&proxy, &[])?;
    stream.create(prefix(0))?;
    let value = "x".repeat(1 << 20);
    for _ in 2..=16 {
        client.put("key-large", &value)?;
    }
    wait_metric(node.address(), "/metrics", "etcd_debugging_mvcc_watcher_total 0")?;
    ensure!(stream.revisions(16)?.into_iter().eq(2..=16));
    Ok(())
}

#[test]
fn each_watch_starts_where_it_asks_and_ends_alone() -> anyhow::Result<()> {
    let node = node()?;
    let (proxy, client) = (Proxy::of(Kind::Grpc, &node, &[])?, Client::new(node.address())?);
    let open = || Stream::open(&proxy, &[]);
    let [mut first, mut now, mut past, mut future, mut compacted] =
        [open()?, open()?, open()?, open()?, open()?];
    first.create(prefix(0))?;
    for _ in 2..=5 {
        client.put("key-a", "")?;
    }
    let compaction = CompactionRequest { revision: 3, physical: false };
    runtime().block_on(KvClient::new(channel(proxy.address, PATIENCE)?).compact(compaction))?;
    ensure!(now.create(prefix(0))?.header.context("a header")?.revision == 5);
    past.create(prefix(4))?;
    future.create(prefix(7))?;
    compacted.create(prefix(2))?;
    let end = compacted.receive()?;
    ensure!(end.canceled && end.compact_revision == 3, "{end:?}");
    for _ in 6..=7 {
        client.put("key-a", "")?;
    }
    for (stream, from) in [(&mut first, 2), (&mut now, 6), (&mut past, 4), (&mut future, 7)] {
        ensure!(stream.revisions(7)?.into_iter().eq(from..=7), "from {from}");
    }
    wait_upstream(&proxy, 1)?;

    let other = |watch_id| WatchCreateRequest { key: "other".into(), watch_id, ..Default::default() };
    ensure!(now.create(other(9))?.watch_id == 9);
    ensure!(now.create(other(9))?.cancel_reason.contains("duplicate watch ID"));
    ensure!(
        now.create(WatchCreateRequest { range_end: "a".into(), ..other(0) })?
            .cancel_reason
            .contains("range is empty")
    );
    let revision = client.put("unwatched", "")?;
    now.send(RequestUnion::ProgressRequest(WatchProgressRequest {}))?;
    let progress = now.receive()?;
    ensure!(
        progress.watch_id == -1 && progress.header.context("a header")?.revision == revision,
        "{progress:?}"
    );
    now.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }))?;
    let end = now.receive()?;
    ensure!(end.canceled && end.watch_id == 0, "{end:?}");
    let (shared, own) = (client.put("key-a", "")?, client.put("other", "")?);
    ensure!(first.revisions(shared)? == [shared] && now.revisions(own)? == [own]);
    Ok(())
}

#[test]
fn a_shared_watch_does_not_lend_its_permissions() -> anyhow::Result<()> {
    let node = node()?;
    let proxy = Proxy::of(Kind::Grpc, &node, &[])?;
    etcdctl::found_users(|arguments| proxy.etcdctl(arguments).map(drop))?;
    let root = |arguments: &[&str]| proxy.etcdctl(&[&["--user=root:secret"], arguments].concat());
    root(&["user", "add", "bob:none"])?;
    let open = |name, password| log_in(&proxy, name, password);
    let ([mut of_root, _], [mut ana, mut ana_again]) = (open("root", "secret")?, open("ana", "word")?);
    for stream in [&mut of_root, &mut ana, &mut ana_again] {
        ensure!(!stream.create(prefix(0))?.canceled);
    }
    wait_upstream(&proxy, 2)?;
    let [mut bob, _] = open("bob", "none")?;
    ensure!(bob.create(prefix(0))?.cancel_reason.contains("permission denied"));
    ensure!(Stream::open(&proxy, &[])?.create(prefix(0))?.cancel_reason.contains("user name is empty"));
    root(&["put", "key-a", "1"])?;
    ensure!(ana.revisions(2)? == [2] && ana_again.revisions(2)? == [2]);
    ensure!(failure(proxy.etcdctl(&["--user=bob:none", "get", "key-a"]))?.contains("permission denied"));
    ensure!(failure(proxy.etcdctl(&["--user=ana:word", "put", "key-a", "2"]))?.contains("permission denied"));
    ensure!(proxy.http("GET", "/health")?.status == 200);

    root(&["user", "revoke-role", "ana", "reader"])?;
    root(&["put", "key-a", "2"])?;
    ensure!(of_root.revisions(3)? == [2, 3]);
    for stream in [&mut ana, &mut ana_again] {
        let end = stream.receive()?;
        ensure!(end.canceled && end.events.is_empty(), "{end:?}");
        ensure!(stream.create(prefix(0))?.cancel_reason.contains("permission denied"));
    }
    Ok(())
}

/// etcd does not end a watch whose permission is revoked.
#[test]
fn a_running_watch_at_etcd_admits_nobody_and_does_not_continue_without_permission() -> anyhow::Result<()> {
    let mut node = Node::start(&Program::etcd()?, &["--bcrypt-cost=4"])?;
    let proxy = Proxy::of(Kind::Grpc, &node, &[])?;
    etcdctl::found_users(|arguments| proxy.etcdctl(arguments).map(drop))?;
    let [mut early, mut late] = log_in(&proxy, "ana", "word")?;
    ensure!(!early.create(prefix(0))?.canceled);
    proxy.etcdctl(&["--user=root:secret", "user", "revoke-role", "ana", "reader"])?;
    ensure!(late.create(prefix(0))?.cancel_reason.contains("permission denied"));
    wait_upstream(&proxy, 1)?;
    node.kill()?;
    node.spawn()?;
    let error = failure(early.receive())?;
    ensure!(error.contains("the watch cannot continue"), "{error}");
    Ok(())
}

#[test]
fn in_an_outage_watches_wait_unless_they_are_new_or_require_a_leader() -> anyhow::Result<()> {
    let mut node = node()?;
    let proxy = Proxy::of(Kind::Grpc, &node, &[])?;
    let [mut patient, mut strict] =
        [Stream::open(&proxy, &[])?, Stream::open(&proxy, &[("hasleader", "true")])?];
    patient.create(prefix(0))?;
    strict.create(prefix(0))?;
    node.kill()?;
    ensure!(failure(Stream::open(&proxy, &[])?.create(prefix(0)))?.contains("no member is reachable"));
    ensure!(failure(strict.receive())?.contains("etcdserver: no leader"));
    node.restart()?;
    let revision = Client::new(node.address())?.put("key-a", "")?;
    ensure!(patient.revisions(revision)? == [revision]);
    Ok(())
}
