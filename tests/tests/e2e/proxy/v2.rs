//! The v2 proxy: read-only mode, waits, its data directory, and discovery.

use std::net::TcpListener;
use std::process::Command;

use ::tests::cluster::Settings;
use ::tests::{Cluster, Node, Program, free_port, http1, until};
use anyhow::{Context, ensure};

use crate::proxy::{Background, Kind, PATIENCE, Proxy, http, node, wait_metric};

#[test]
fn a_readonly_proxy_forwards_only_reads() -> anyhow::Result<()> {
    let node = node()?;
    let proxy = Proxy::of(Kind::V2, &node, &["--proxy=readonly", "--quota-backend-bytes=1000000"])?;
    ensure!(http(node.address(), "PUT", "/v2/keys/k?value=1")?.status == 201);
    for (method, target) in [("PUT", "/v2/keys/k?value=2"), ("DELETE", "/v2/keys/k"), ("POST", "/v3/kv/put")]
    {
        ensure!(proxy.http(method, target)?.status == 501, "{method}");
    }
    let reply = proxy.http("GET", "/v2/keys/k")?;
    ensure!(
        reply.body == http(node.address(), "GET", "/v2/keys/k")?.body
            && reply.body_text().contains(r#""value":"1""#)
    );
    ensure!(
        reply.header("X-Etcd-Index").is_some() && reply.header("Access-Control-Allow-Origin") == Some("*")
    );
    let endpoints = proxy.http("GET", "/v2/config/local/proxy")?.body_text();
    ensure!(endpoints == format!(r#"{{"endpoints":["{}"]}}"#, node.url()), "{endpoints}");
    proxy.process.wait_for("quota-backend-bytes")?;
    wait_metric(proxy.address, "/metrics", r#"etcd_proxy_requests_total{method="GET"} 1"#)
}

#[test]
fn raw_quotes_and_number_signs_reach_the_member() -> anyhow::Result<()> {
    let node = node()?;
    let proxy = Proxy::of(Kind::V2, &node, &[])?;
    let mut connection = http1::Connection::new(proxy.address, PATIENCE);
    for (target, status) in
        [(r#"/v2/keys/a#b?value="1""#, 201), (r#"/v2/keys/a#b?prevValue="1"&value=2"#, 200)]
    {
        let reply = connection.ask(&http1::request("PUT", target, &[], None))?;
        ensure!(reply.status == status && reply.body_text().contains("/a#b"), "{}", reply.body_text());
    }
    Ok(())
}

#[test]
fn a_stream_of_events_continues_while_each_member_dies() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Settings::new(&Program::kvorum()?, 3))?;
    let proxy = Proxy::start(Kind::V2, &[cluster.member(0).setup.peer_url()], &[])?;
    let wait = |query: &str| {
        let request = http1::request("GET", &format!("/v2/keys/{query}"), &[], None);
        let mut lines = http1::Lines::open(proxy.address, &request, PATIENCE)?;
        lines.head().map(|()| lines)
    };
    let (mut stream, mut single) = (wait("k?wait=true&stream=true")?, wait("last?wait=true")?);
    for number in 0..3 {
        cluster.member_mut(number).kill()?;
        let leader = cluster.wait_leader()?;
        for value in [number * 2, number * 2 + 1] {
            http(cluster.member(leader).address(), "PUT", &format!("/v2/keys/k?value={value}"))?;
        }
        for value in [number * 2, number * 2 + 1] {
            let line = stream.receive()?.context("an event")?;
            ensure!(line.contains(&format!(r#""node":{{"key":"/k","value":"{value}""#)), "{line}");
        }
        cluster.restart(number)?;
    }
    http(cluster.member(0).address(), "PUT", "/v2/keys/last?value=end")?;
    ensure!(single.receive()?.is_some_and(|line| line.contains("end")) && single.receive()?.is_none());
    cluster.done()
}

#[test]
fn a_surplus_member_becomes_a_proxy_and_stays_one() -> anyhow::Result<()> {
    let mut service = node()?;
    http(service.address(), "PUT", "/v2/keys/token/_config/size?value=1")?;
    let discovery = format!("--discovery={}/v2/keys/token", service.url());
    let mut cluster = Cluster::prepare(&Settings::new(&Program::kvorum()?, 1))?;
    let surplus = cluster.add_process("new")?;
    for number in [0, surplus] {
        let setup = &mut cluster.member_mut(number).setup;
        setup.initial_cluster.clear();
        setup.flags.extend([discovery.clone(), "--discovery-fallback=proxy".to_owned()]);
        cluster.restart(number)?;
    }
    cluster.member(surplus).wait_logged(&["falling back to proxy"])?;
    ensure!(http(cluster.member(surplus).address(), "PUT", "/v2/keys/k?value=1")?.status == 201);
    ensure!(http(cluster.member(0).address(), "GET", "/v2/keys/k")?.status == 200);
    ensure!(Proxy::start(Kind::V2, &[], &[&discovery])?.http("GET", "/v2/keys/k")?.status == 200);

    service.kill()?;
    cluster.member_mut(surplus).terminate()?;
    cluster.restart(surplus)?;
    ensure!(http(cluster.member(surplus).address(), "GET", "/v2/config/local/proxy")?.status == 200);
    // A member stays a member.
    cluster.member_mut(0).terminate()?;
    cluster.member_mut(0).setup.flags.push("--proxy=on".to_owned());
    cluster.restart(0)?;
    cluster.member(0).wait_logged(&["the data directory is that of a member"])?;
    until(PATIENCE, || cluster.member(surplus).is_healthy().then_some(())).context("the proxy recovers")?;
    cluster.done()
}

#[test]
fn a_proxy_without_members_does_not_start() -> anyhow::Result<()> {
    let listen = format!("--listen-client-urls=http://127.0.0.1:{}", free_port()?);
    let mut process = Background::start(Command::new(Program::kvorum()?.path).args(["--proxy=on", &listen]))?;
    process.wait_for("a proxy needs the peer URLs of members")?;
    ensure!(process.child.wait()?.code() == Some(1));
    Ok(())
}

#[test]
fn the_read_timeout_ends_a_request_that_its_member_does_not_answer() -> anyhow::Result<()> {
    // It accepts connections, and never reads.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let advertised = format!("--advertise-client-urls=http://{}", silent.local_addr()?);
    let node = Node::start(&Program::kvorum()?, &[&advertised])?;
    let proxy = Proxy::of(Kind::V2, &node, &["--proxy-read-timeout=200"])?;
    let write = proxy.http("PUT", "/v2/keys/k?value=1")?;
    ensure!(
        write.status == 502 && write.body_text().contains("may have been executed"),
        "{}",
        write.body_text()
    );
    let read = proxy.http("GET", "/v2/keys/k")?;
    ensure!(
        read.status == 502 && read.body_text().contains("no member is reachable"),
        "{}",
        read.body_text()
    );
    Ok(())
}
