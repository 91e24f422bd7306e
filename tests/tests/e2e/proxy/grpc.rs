//! The services of the gRPC proxy besides watches, its namespace, and its member list.

use std::process::Command;

use ::tests::client::{lazy_channel, runtime};
use ::tests::{Client, ServerBinary, until};
use anyhow::{Context, ensure};
use proto::etcdserverpb::LeaseKeepAliveRequest;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::v3electionpb::election_client::ElectionClient;
use proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use proto::v3lockpb::lock_client::LockClient;
use proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::proxy::{
    ChildProcess, Proxy, ProxyKind, TIMEOUT, expect_error_text, http_request, start_node,
    wait_for_metric_line,
};

#[test]
#[ignore = "make test-interop: needs etcd"]
fn etcdctl_uses_leases_locks_and_snapshots() -> anyhow::Result<()> {
    let node = start_node()?;
    let proxy =
        Proxy::start_for_node(ProxyKind::Grpc, &node, &["--max-send-bytes=1000", "--max-recv-bytes=100000"])?;
    let lease = format!("{:x}", Client::new(proxy.address)?.grant_lease(60)?);
    proxy.run_etcdctl(&["put", "k", "v", "--lease", &lease])?;
    ChildProcess::start(proxy.etcdctl_command().args(["lease", "keep-alive", &lease]))?
        .wait_for_output("keepalived with TTL(60)")?;
    ensure!(proxy.run_etcdctl(&["lock", "l", "echo", "locked"])?.contains("locked"));
    ensure!(proxy.run_etcdctl(&["endpoint", "status"])?.contains(", true, "));
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("snapshot").display().to_string();
    proxy.run_etcdctl(&["snapshot", "save", &file])?;
    ensure!(
        proxy.run_etcdctl(&["snapshot", "status", &file])?.contains(", 4, "),
        "the revision after put, lock and unlock"
    );

    // kube-apiserver looks for this code and text.
    let error = expect_error_text(proxy.put("k", &"x".repeat(1000)))?;
    ensure!(
        error.contains("ResourceExhausted desc = trying to send message larger than max (1006 vs. 1000)"),
        "{error}"
    );
    Client::new(node.address())?.put("large", &"x".repeat(100_000))?;
    ensure!(expect_error_text(proxy.run_etcdctl(&["get", "large"]))?.contains("larger than max"));
    let labels = r#"grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    wait_for_metric_line(
        proxy.address,
        "/proxy/metrics",
        &format!("grpc_server_handled_total{{{labels}}} 1"),
    )?;
    wait_for_metric_line(proxy.address, "/metrics", "etcd_server_has_leader 1")
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn namespace_hides_its_prefix_and_all_other_keys() -> anyhow::Result<()> {
    let node = start_node()?;
    let (proxy, direct) =
        (Proxy::start_for_node(ProxyKind::Grpc, &node, &["--namespace=app/"])?, Client::new(node.address())?);
    let watcher =
        ChildProcess::start(proxy.etcdctl_command().args(["watch", "--rev=1", "--prev-kv", "--prefix", ""]))?;
    let lease = direct.grant_lease(60)?;
    for outside in ["app", "app0", "z"] {
        direct.put_with_lease(outside, lease)?;
    }
    let hex = format!("{lease:x}");
    proxy.put("a", "1")?;
    ensure!(proxy.run_etcdctl(&["put", "a", "2", "--prev-kv", "--lease", &hex])? == "OK\na\n1\n");
    ensure!(direct.get("app/a")?.as_deref() == Some("2"));
    for all in [&["get", "", "--prefix"], &["get", "a", "--from-key"], &["get", "a", "zz"]] {
        ensure!(proxy.run_etcdctl(all)? == "a\n2\n", "{all:?}");
    }
    ensure!(proxy.run_etcdctl(&["lease", "timetolive", "--keys", &hex])?.contains("attached keys([a])"));
    let script = r#"printf 'value("a") = "2"\n\nget a\nput b 3\n\n\n' | etcdctl --endpoints "$0" txn"#;
    let txn = Command::new("sh").args(["-c", script, &proxy.url()]).env("ETCDCTL_API", "3").output()?;
    ensure!(txn.stdout == b"SUCCESS\n\na\n2\n\nOK\n", "{txn:?}");
    ensure!(proxy.run_etcdctl(&["del", "", "--prefix", "--prev-kv"])? == "2\na\n2\nb\n3\n");
    ensure!(direct.get_prefix("app")?.count == 2 && direct.get("z")?.is_some());
    ensure!(expect_error_text(proxy.put("", "v"))?.contains("key is not provided"));
    watcher.wait_for_output("DELETE\nb\n3\nb\n")?;
    ensure!(watcher.output().starts_with("PUT\na\n1\nPUT\na\n1\na\n2\n"), "{}", watcher.output());

    let channel = lazy_channel(proxy.address, TIMEOUT)?;
    let (mut locks, mut elections) = (LockClient::new(channel.clone()), ElectionClient::new(channel));
    let key = runtime().block_on(locks.lock(LockRequest { name: "lock".into(), lease }))?.into_inner().key;
    ensure!(key.starts_with(b"lock/") && direct.get_prefix("app/lock/")?.count == 1, "{key:?}");
    runtime().block_on(async {
        locks.unlock(UnlockRequest { key }).await?;
        let campaign = CampaignRequest { name: "vote".into(), lease, value: "1".into() };
        let leader = elections.campaign(campaign).await?.into_inner().leader;
        elections.proclaim(ProclaimRequest { leader: leader.clone(), value: "2".into() }).await?;
        let mut observed = elections.observe(LeaderRequest { name: "vote".into() }).await?.into_inner();
        let kv = observed.message().await?.and_then(|response| response.kv).context("a leader")?;
        ensure!(kv.key.starts_with(b"vote/") && kv.value == "2", "{kv:?}");
        elections.resign(ResignRequest { leader }).await?;
        Ok(())
    })?;
    ensure!(direct.get_prefix("app/")?.count == 0);
    Ok(())
}

#[test]
fn empty_key_in_txn_maps_to_the_namespace_prefix() -> anyhow::Result<()> {
    use proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op};
    let node = start_node()?;
    let (proxy, direct) =
        (Proxy::start_for_node(ProxyKind::Grpc, &node, &["--namespace=app/"])?, Client::new(node.address())?);
    ["app", "app/a", "app0"].iter().try_for_each(|key| direct.put(key, "v").map(drop))?;
    let success = [
        request_op::Request::RequestPut(PutRequest { value: "own".into(), ..Default::default() }),
        request_op::Request::RequestRange(RangeRequest { range_end: "\0".into(), ..Default::default() }),
    ];
    let success = success.map(|request| RequestOp { request: Some(request) }).into();
    let txn = TxnRequest { compare: vec![Compare::default()], success, failure: Vec::new() };
    let mut kv = proto::etcdserverpb::kv_client::KvClient::new(lazy_channel(proxy.address, TIMEOUT)?);
    let listed = runtime().block_on(kv.txn(txn))?.into_inner().responses.pop().and_then(|op| op.response);
    let Some(proto::etcdserverpb::response_op::Response::ResponseRange(range)) = listed else {
        anyhow::bail!("{listed:?}")
    };
    ensure!(range.kvs.iter().map(|kv| &kv.key).eq(["", "a"]), "{range:?}");
    ensure!(direct.get("app/")?.as_deref() == Some("own"));
    Ok(())
}

#[test]
fn burst_of_canceled_calls_does_not_end_other_calls() -> anyhow::Result<()> {
    // More than h2's default limits on resets.
    const CALLS: usize = 1500;
    let node = start_node()?;
    let proxy = Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?;
    let id = Client::new(node.address())?.grant_lease(60)?;
    let keep_alive = async |mut client: LeaseClient<Channel>| {
        let (requests, receiver) = mpsc::channel(1);
        requests.send(LeaseKeepAliveRequest { id }).await?;
        let mut responses = client.lease_keep_alive(ReceiverStream::new(receiver)).await?.into_inner();
        responses.message().await?.context("a response")?;
        anyhow::Ok((requests, responses))
    };
    let (requests, mut responses) =
        runtime().block_on(keep_alive(LeaseClient::new(lazy_channel(proxy.address, TIMEOUT)?)))?;
    // The connection ends with its runtime.
    let connection = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let client = connection.block_on(LeaseClient::connect(proxy.url()))?;
    let calls = (0..CALLS)
        .map(|_| connection.block_on(keep_alive(client.clone())))
        .collect::<anyhow::Result<Vec<_>>>()?;
    // All are reset at once, while responses are on their way.
    calls.iter().try_for_each(|(requests, _)| requests.try_send(LeaseKeepAliveRequest { id }))?;
    connection.block_on(tokio::task::yield_now());
    drop(connection);
    let ended = || -> Option<usize> {
        let page = http_request(node.address(), "GET", "/metrics").ok()?.body_text();
        let lines = page
            .lines()
            .filter(|line| line.starts_with("grpc_server_handled_total") && line.contains("KeepAlive"));
        lines.map(|line| line.rsplit(' ').next()?.parse::<usize>().ok()).sum()
    };
    until(TIMEOUT, || (ended()? >= CALLS).then_some(())).context("the calls end at the member")?;
    requests.try_send(LeaseKeepAliveRequest { id })?;
    ensure!(runtime().block_on(responses.message())?.is_some_and(|response| response.ttl == 60));
    Ok(())
}

#[test]
fn member_list_returns_the_proxies() -> anyhow::Result<()> {
    let node = start_node()?;
    let start = |flags: &[&str]| Proxy::start_for_node(ProxyKind::Grpc, &node, flags);
    let urls = |proxy: &Proxy| -> anyhow::Result<Vec<String>> {
        Ok(Client::new(proxy.address)?
            .members()?
            .into_iter()
            .flat_map(|member| member.client_ur_ls)
            .collect())
    };
    ensure!(urls(&start(&["--advertise-client-url=one.test:1"])?)? == ["one.test:1"]);
    ensure!(urls(&start(&["--advertise-client-url="])?)? == [node.url()]);
    let registered =
        |url| start(&["--resolver-prefix=proxies", "--resolver-ttl=2", "--advertise-client-url", url]);
    let (one, two) = (registered("one.test:1")?, registered("two.test:1")?);
    until(TIMEOUT, || (urls(&two).ok()? == ["one.test:1", "two.test:1"]).then_some(()))
        .context("both are listed")?;
    drop(one);
    until(TIMEOUT, || (urls(&two).ok()? == ["two.test:1"]).then_some(())).context("one is left")?;
    ensure!(Client::new(node.address())?.get_prefix("proxies/")?.count == 1);
    Ok(())
}

#[test]
fn flags_without_effect_are_logged_or_refused() -> anyhow::Result<()> {
    let proxy = Proxy::start_for_node(
        ProxyKind::Grpc,
        &start_node()?,
        &["--enable-pprof", "--tls-min-version=TLS1.3"],
    )?;
    ensure!(proxy.process.output().matches("flag has no effect").count() == 2, "{}", proxy.process.output());
    let output = ServerBinary::kvorum()?.run(&["grpc-proxy", "start", "--experimental-leasing-prefix=x"])?;
    ensure!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("has no cache"),
        "{output:?}"
    );
    Ok(())
}
