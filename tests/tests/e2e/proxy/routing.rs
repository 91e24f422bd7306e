//! Which member the gRPC proxy sends a call to, and when it sends one again.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use ::tests::client::{lazy_channel, runtime};
use ::tests::cluster::{ClusterConfig, LinkState};
use ::tests::{Client, Cluster, ServerBinary, StandaloneServer, until};
use anyhow::{Context, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
};
use proto::v3electionpb::CampaignRequest;
use proto::v3electionpb::election_client::ElectionClient;
use proto::v3lockpb::lock_client::LockClient;
use proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use crate::proxy::{Proxy, ProxyKind, TIMEOUT, start_node};

fn start_cluster_and_proxy() -> anyhow::Result<(Cluster, Proxy)> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links())?;
    cluster.wait_leader()?;
    let urls: Vec<String> = (0..3).map(|number| cluster.member(number).setup.client_url()).collect();
    let proxy = Proxy::start(ProxyKind::Grpc, &urls, &[])?;
    Ok((cluster, proxy))
}

fn member_index(cluster: &Cluster, id: u64) -> anyhow::Result<usize> {
    let has_id = |number: &usize| {
        cluster.member(*number).client().and_then(|client| client.member_id()).is_ok_and(|own| own == id)
    };
    (0..cluster.len()).find(has_id).context("it is no member")
}

/// The id of the member that answers a serializable read of `key`, and whether it has the key.
fn read_serializable(kv: &mut KvClient<Channel>, key: &str) -> anyhow::Result<(u64, bool)> {
    let request = RangeRequest { key: key.to_owned().into(), serializable: true, ..Default::default() };
    let response = runtime().block_on(kv.range(request))?.into_inner();
    Ok((response.header.context("a header")?.member_id, response.count == 1))
}

#[test]
fn serializable_read_goes_to_the_member_of_the_last_write() -> anyhow::Result<()> {
    let (cluster, proxy) = start_cluster_and_proxy()?;
    let failures = || proxy.process.output().matches("marked endpoint unavailable").count();
    let mut compared = 0;
    for number in 0..30 {
        // A new connection each time, as with etcdctl.
        let mut kv = KvClient::new(lazy_channel(proxy.address, TIMEOUT)?);
        let (key, before) = (format!("k{number}"), failures());
        let put = runtime().block_on(kv.put(PutRequest { key: key.clone().into(), ..Default::default() }))?;
        let read = read_serializable(&mut kv, &key)?;
        // On a busy machine, a probe can fail.
        if failures() == before {
            ensure!(read == (put.into_inner().header.context("a header")?.member_id, true), "{key}");
            compared += 1;
        }
    }
    ensure!(compared >= 10, "{}", proxy.process.output());
    cluster.mark_passed()
}

#[test]
fn frozen_member_gets_no_calls_and_its_range_stream_ends() -> anyhow::Result<()> {
    let (cluster, proxy) = start_cluster_and_proxy()?;
    let client = Client::with_timeout(proxy.address, TIMEOUT)?;
    // More than all windows on the way.
    (0..16)
        .try_for_each(|number| client.put(&format!("large/{number}"), &"v".repeat(1_000_000)).map(drop))?;
    let mut kv = KvClient::new(lazy_channel(proxy.address, TIMEOUT)?);
    let list = RangeRequest { key: "large/".into(), range_end: "large0".into(), ..Default::default() };
    let mut parts = runtime()
        .block_on(KvClient::new(lazy_channel(proxy.address, TIMEOUT)?).range_stream(list))?
        .into_inner();
    let first = runtime().block_on(parts.message())?.and_then(|part| part.range_response?.header);
    let id = first.context("a header")?.member_id;
    let frozen = cluster.member(member_index(&cluster, id)?);

    let logged = proxy.process.output().len();
    frozen.pause()?;
    let is_about_it = |line: &str| {
        line.contains("marked endpoint unavailable") && line.contains(&frozen.setup.client_url())
    };
    until(TIMEOUT, || proxy.process.output()[logged..].lines().any(is_about_it).then_some(()))
        .context("no probe has failed")?;
    for _ in 0..6 {
        ensure!(read_serializable(&mut kv, "k")?.0 != id);
    }
    let rest = async {
        while parts.message().await?.is_some() {}
        Ok::<_, tonic::Status>(())
    };
    let error = runtime()
        .block_on(async { timeout(TIMEOUT, rest).await })?
        .err()
        .context("the stream was resumed")?;
    // The end of a message may be missing.
    ensure!(matches!(error.code(), Code::Unavailable | Code::Internal), "{error:?}");
    frozen.resume()?;
    cluster.mark_passed()
}

/// A stream of keep-alives that does not ask for a leader.
struct KeepAliveStream {
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    responses: Streaming<LeaseKeepAliveResponse>,
}

impl KeepAliveStream {
    fn open(channel: Channel) -> anyhow::Result<Self> {
        let (requests, receiver) = mpsc::channel(8);
        let opened =
            runtime().block_on(LeaseClient::new(channel).lease_keep_alive(ReceiverStream::new(receiver)))?;
        Ok(Self { requests, responses: opened.into_inner() })
    }

    /// Renews leases without waiting in between, and returns the member that answered last.
    fn renew(&mut self, ids: &[i64]) -> anyhow::Result<u64> {
        ids.iter().try_for_each(|&id| self.requests.try_send(LeaseKeepAliveRequest { id }))?;
        let mut member = 0;
        for id in ids {
            let response =
                runtime().block_on(async { timeout(TIMEOUT, self.responses.message()).await })??;
            let response = response.context("the stream has ended")?;
            ensure!(response.id == *id && response.ttl > 0, "{response:?}");
            member = response.header.context("a header")?.member_id;
        }
        Ok(member)
    }
}

#[test]
fn keep_alives_fail_over_from_partitioned_frozen_or_killed_member() -> anyhow::Result<()> {
    let (mut cluster, proxy) = start_cluster_and_proxy()?;
    let client = Client::with_timeout(proxy.address, TIMEOUT)?;
    let ids = [client.grant_lease(600)?, client.grant_lease(600)?, client.grant_lease(600)?];
    let mut stream = KeepAliveStream::open(lazy_channel(proxy.address, TIMEOUT)?)?;
    let mut at = member_index(&cluster, stream.renew(&ids)?)?;

    cluster.links().partition(&[at], &cluster.other_members(at), LinkState::Silent);
    let id = stream.renew(&ids)?;
    cluster.links().heal();
    ensure!(std::mem::replace(&mut at, member_index(&cluster, id)?) != at);
    cluster.wait_ready()?;

    cluster.member(at).pause()?;
    let id = stream.renew(&ids)?;
    cluster.member(at).resume()?;
    ensure!(std::mem::replace(&mut at, member_index(&cluster, id)?) != at);
    cluster.wait_ready()?;

    cluster.member_mut(at).kill()?;
    stream.renew(&ids)?;
    let KeepAliveStream { requests, mut responses } = stream;
    drop(requests);
    ensure!(runtime().block_on(responses.message())?.is_none(), "there are more responses than requests");
    cluster.mark_passed()
}

#[test]
fn idle_watch_survives_quorum_loss_after_compaction() -> anyhow::Result<()> {
    let (mut cluster, proxy) = start_cluster_and_proxy()?;
    let channel = lazy_channel(proxy.address, TIMEOUT)?;
    let watch = |requires_leader: bool| {
        let create =
            RequestUnion::CreateRequest(WatchCreateRequest { key: "idle".into(), ..Default::default() });
        let mut request = tonic::Request::new(
            tokio_stream::once(WatchRequest { request_union: Some(create) }).chain(tokio_stream::pending()),
        );
        if requires_leader {
            request.metadata_mut().insert("hasleader", "true".parse()?);
        }
        let mut responses =
            runtime().block_on(WatchClient::new(channel.clone()).watch(request))?.into_inner();
        let created = runtime().block_on(responses.message())?.and_then(|response| response.header);
        anyhow::Ok((responses, created.context("a header")?.member_id))
    };
    let ((mut patient, id), (mut strict, _)) = (watch(false)?, watch(true)?);
    let at = member_index(&cluster, id)?;
    let direct = Client::with_timeout(cluster.member(at).address(), TIMEOUT)?;
    let revision = (0..3).try_fold(0, |_, _| direct.put("other", "v"))?;
    cluster.etcdctl(&[at], &["compact", &revision.to_string()])?;

    cluster.other_members(at).into_iter().try_for_each(|other| cluster.member_mut(other).kill())?;
    let ended = runtime().block_on(async { timeout(TIMEOUT, strict.message()).await })?;
    ensure!(ended.is_err_and(|error| error.code() == Code::Unavailable));
    cluster.other_members(at).into_iter().try_for_each(|other| cluster.spawn_member(other))?;
    until(TIMEOUT, || direct.put("idle", "news").ok()).context("the quorum is not back")?;
    let response =
        runtime().block_on(async { timeout(TIMEOUT, patient.message()).await })??.context("a response")?;
    ensure!(!response.canceled && !response.events.is_empty(), "{response:?}");
    cluster.mark_passed()
}

#[test]
fn streams_beyond_max_concurrent_streams_block_no_call() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--max-concurrent-streams=128"])?;
    let proxy = Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?;
    let (id, channel) =
        (Client::new(node.address())?.grant_lease(600)?, lazy_channel(proxy.address, TIMEOUT)?);
    let mut streams =
        (0..300).map(|_| KeepAliveStream::open(channel.clone())).collect::<anyhow::Result<Vec<_>>>()?;
    streams.iter_mut().try_for_each(|stream| stream.renew(&[id]).map(drop))?;
    proxy.put("k", "v")
}

/// What a relay does with the first request that contains `marked`.
#[derive(Clone, Copy)]
enum RelayFault {
    /// It does not pass it on, and says so by GOAWAY, as nginx does after 1,000 requests.
    GoAway,
    /// It ends the connection, so that the proxy cannot know.
    Disconnect,
}

fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; 9];
    stream.read_exact(&mut frame)?;
    frame.resize(9 + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
    stream.read_exact(&mut frame[9..])?;
    Ok(frame)
}

/// Passes HTTP/2 frames between `listener` and `target`. The fault happens once each time that the result is set.
fn spawn_relay(listener: TcpListener, target: SocketAddr, fault: RelayFault) -> Arc<AtomicBool> {
    let forward = move |mut client: TcpStream, is_armed: Arc<AtomicBool>| -> io::Result<()> {
        let mut server = TcpStream::connect(target)?;
        let to_client = Arc::new(Mutex::new(client.try_clone()?));
        let send = move |frame: &[u8]| to_client.lock().expect("no panic").write_all(frame);
        let (mut from_server, send_back) = (server.try_clone()?, send.clone());
        thread::spawn(
            move || while read_frame(&mut from_server).and_then(|frame| send_back(&frame)).is_ok() {},
        );
        let mut preface = [0; 24];
        client.read_exact(&mut preface)?;
        server.write_all(&preface)?;
        loop {
            let frame = read_frame(&mut client)?;
            let is_marked =
                frame.windows(6).any(|word| word == b"marked") && is_armed.swap(false, Ordering::SeqCst);
            match fault {
                RelayFault::GoAway if is_marked => {
                    let last = u32::from_be_bytes([frame[5], frame[6], frame[7], frame[8]]).saturating_sub(2);
                    send(&[[0, 0, 8, 7, 0, 0, 0, 0, 0].as_slice(), &last.to_be_bytes(), &[0; 4]].concat())?;
                }
                RelayFault::Disconnect if is_marked => return client.shutdown(Shutdown::Both),
                _ => server.write_all(&frame)?,
            }
        }
    };
    let is_armed = Arc::new(AtomicBool::new(false));
    let shared = Arc::clone(&is_armed);
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let is_armed = Arc::clone(&shared);
            thread::spawn(move || forward(client, is_armed));
        }
    });
    is_armed
}

fn listen_on_free_port() -> anyhow::Result<(TcpListener, String)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);
    Ok((listener, url))
}

#[test]
fn write_rejected_by_goaway_is_retried() -> anyhow::Result<()> {
    let (node, (listener, url)) = (start_node()?, listen_on_free_port()?);
    let is_armed = spawn_relay(listener, node.address(), RelayFault::GoAway);
    let proxy = Proxy::start(ProxyKind::Grpc, &[url], &[])?;
    for _ in 0..3 {
        is_armed.store(true, Ordering::SeqCst);
        Client::with_timeout(proxy.address, TIMEOUT)?.put("marked", "v")?;
        ensure!(!is_armed.load(Ordering::SeqCst), "there was no GOAWAY");
    }
    let stored = Client::new(node.address())?.get_prefix("marked")?.kvs;
    ensure!(stored.len() == 1 && stored[0].version == 3, "{stored:?}");
    Ok(())
}

#[test]
fn lock_and_election_calls_are_not_retried() -> anyhow::Result<()> {
    let (node, (first, first_url), (second, second_url)) =
        (start_node()?, listen_on_free_port()?, listen_on_free_port()?);
    let armed = [first, second].map(|listener| spawn_relay(listener, node.address(), RelayFault::Disconnect));
    let proxy = Proxy::start(ProxyKind::Grpc, &[first_url, second_url], &[])?;
    let (lease, channel) =
        (Client::new(node.address())?.grant_lease(600)?, lazy_channel(proxy.address, TIMEOUT)?);
    let (mut locks, mut elections) = (LockClient::new(channel.clone()), ElectionClient::new(channel));
    for call in ["Lock", "Unlock", "Campaign"] {
        for is_armed in &armed {
            is_armed.store(true, Ordering::SeqCst);
        }
        let result = runtime().block_on(async {
            match call {
                "Lock" => locks.lock(LockRequest { name: "marked".into(), lease }).await.map(drop),
                "Unlock" => locks.unlock(UnlockRequest { key: "marked/1".into() }).await.map(drop),
                _ => elections
                    .campaign(CampaignRequest { name: "marked".into(), lease, value: "v".into() })
                    .await
                    .map(drop),
            }
        });
        ensure!(result.is_err_and(|error| error.message().contains("may have been executed")), "{call}");
        ensure!(armed.iter().any(|is_armed| is_armed.load(Ordering::SeqCst)), "{call} was sent twice");
    }
    Ok(())
}

#[test]
fn endpoint_that_loops_back_is_not_used() -> anyhow::Result<()> {
    let (node, (listener, url)) = (start_node()?, listen_on_free_port()?);
    let proxy = Proxy::start(ProxyKind::Grpc, &[url, node.url()], &[])?;
    spawn_relay(listener, proxy.address, RelayFault::Disconnect);
    proxy.process.wait_for_output("leads back to this proxy")?;
    for _ in 0..4 {
        proxy.put("k", "v")?;
        proxy.run_etcdctl(&["endpoint", "status"])?;
    }
    Ok(())
}
