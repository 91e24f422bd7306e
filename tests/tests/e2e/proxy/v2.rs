//! The v2 proxy: read-only mode, its choice of a member, waits, loops, its data directory, and discovery.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;

use ::tests::cluster::{ClusterConfig, LinkState};
use ::tests::{Cluster, EtcdRelease, ServerBinary, StandaloneServer, free_port, http1, until};
use anyhow::{Context, ensure};

use crate::proxy::{ChildProcess, Proxy, ProxyKind, TIMEOUT, http_request, start_node, wait_for_metric_line};

#[test]
fn readonly_proxy_forwards_only_reads() -> anyhow::Result<()> {
    let node = start_node()?;
    let proxy =
        Proxy::start_for_node(ProxyKind::V2, &node, &["--proxy=readonly", "--quota-backend-bytes=1000000"])?;
    ensure!(http_request(node.address(), "PUT", "/v2/keys/k?value=1")?.status == 201);
    for (method, target) in [("PUT", "/v2/keys/k?value=2"), ("DELETE", "/v2/keys/k"), ("POST", "/v3/kv/put")]
    {
        ensure!(proxy.http_request(method, target)?.status == 501, "{method}");
    }
    let reply = proxy.http_request("GET", "/v2/keys/k")?;
    ensure!(
        reply.body == http_request(node.address(), "GET", "/v2/keys/k")?.body
            && reply.body_text().contains(r#""value":"1""#)
    );
    ensure!(reply.header("X-Etcd-Index").is_some() && reply.header("Access-Control-Allow-Origin").is_none());
    let endpoints = proxy.http_request("GET", "/v2/config/local/proxy")?.body_text();
    ensure!(endpoints == format!(r#"{{"endpoints":["{}"]}}"#, node.url()), "{endpoints}");
    proxy.process.wait_for_output("quota-backend-bytes")?;
    wait_for_metric_line(proxy.address, "/metrics", r#"etcd_proxy_requests_total{method="GET"} 1"#)
}

#[test]
fn unescaped_quotes_and_hash_signs_in_url_reach_the_member() -> anyhow::Result<()> {
    let node = start_node()?;
    let proxy = Proxy::start_for_node(ProxyKind::V2, &node, &[])?;
    let mut connection = http1::Connection::new(proxy.address, TIMEOUT);
    for (target, status) in
        [(r#"/v2/keys/a#b?value="1""#, 201), (r#"/v2/keys/a#b?prevValue="1"&value=2"#, 200)]
    {
        let reply = connection.send_request(&http1::encode_request("PUT", target, &[], None))?;
        ensure!(reply.status == status && reply.body_text().contains("/a#b"), "{}", reply.body_text());
    }
    Ok(())
}

#[test]
fn event_stream_continues_while_each_member_dies() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let proxy = Proxy::start(ProxyKind::V2, &[cluster.member(0).setup.peer_url()], &[])?;
    let wait = |query: &str| {
        let request = http1::encode_request("GET", &format!("/v2/keys/{query}"), &[], None);
        let mut lines = http1::LineStream::open(proxy.address, &request, TIMEOUT)?;
        lines.read_head().map(|()| lines)
    };
    let (mut stream, mut single) = (wait("k?wait=true&stream=true")?, wait("last?wait=true")?);
    for number in 0..3 {
        cluster.member_mut(number).kill()?;
        let leader = cluster.wait_leader()?;
        for value in [number * 2, number * 2 + 1] {
            http_request(cluster.member(leader).address(), "PUT", &format!("/v2/keys/k?value={value}"))?;
        }
        for value in [number * 2, number * 2 + 1] {
            let line = stream.receive()?.context("an event")?;
            ensure!(line.contains(&format!(r#""node":{{"key":"/k","value":"{value}""#)), "{line}");
        }
        cluster.restart(number)?;
    }
    http_request(cluster.member(0).address(), "PUT", "/v2/keys/last?value=end")?;
    ensure!(single.receive()?.is_some_and(|line| line.contains("end")) && single.receive()?.is_none());
    cluster.mark_passed()
}

#[test]
fn surplus_discovery_member_permanently_becomes_a_proxy() -> anyhow::Result<()> {
    let mut service = start_node()?;
    http_request(service.address(), "PUT", "/v2/keys/token/_config/size?value=1")?;
    let discovery = format!("--discovery={}/v2/keys/token", service.url());
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let surplus = cluster.add_process("new")?;
    for number in [0, surplus] {
        let setup = &mut cluster.member_mut(number).setup;
        setup.initial_cluster.clear();
        setup.flags.extend([discovery.clone(), "--discovery-fallback=proxy".to_owned()]);
        cluster.restart(number)?;
    }
    cluster.member(surplus).wait_log_text(&["falling back to proxy"])?;
    ensure!(http_request(cluster.member(surplus).address(), "PUT", "/v2/keys/k?value=1")?.status == 201);
    ensure!(http_request(cluster.member(0).address(), "GET", "/v2/keys/k")?.status == 200);
    ensure!(
        Proxy::start(ProxyKind::V2, &[], &[&discovery])?.http_request("GET", "/v2/keys/k")?.status == 200
    );

    service.kill()?;
    cluster.member_mut(surplus).terminate()?;
    cluster.restart(surplus)?;
    ensure!(http_request(cluster.member(surplus).address(), "GET", "/v2/config/local/proxy")?.status == 200);
    // A member stays a member.
    cluster.member_mut(0).terminate()?;
    cluster.member_mut(0).setup.flags.push("--proxy=on".to_owned());
    cluster.restart(0)?;
    cluster.member(0).wait_log_text(&["the data directory is that of a member"])?;
    until(TIMEOUT, || cluster.member(surplus).is_healthy().then_some(())).context("the proxy recovers")?;
    cluster.mark_passed()
}

#[test]
fn proxy_without_members_does_not_start() -> anyhow::Result<()> {
    let listen = format!("--listen-client-urls=http://127.0.0.1:{}", free_port()?);
    let mut process =
        ChildProcess::start(Command::new(ServerBinary::kvorum()?.path).args(["--proxy=on", &listen]))?;
    process.wait_for_output("a proxy needs the peer URLs of members")?;
    ensure!(process.child.0.wait()?.code() == Some(1));
    Ok(())
}

#[test]
fn read_timeout_ends_an_unanswered_request() -> anyhow::Result<()> {
    // It accepts connections, and never reads.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let advertised = format!("--advertise-client-urls=http://{}", silent.local_addr()?);
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &[&advertised])?;
    let proxy = Proxy::start_for_node(ProxyKind::V2, &node, &["--proxy-read-timeout=200"])?;
    let write = proxy.http_request("PUT", "/v2/keys/k?value=1")?;
    ensure!(
        write.status == 502 && write.body_text().contains("may have been executed"),
        "{}",
        write.body_text()
    );
    let read = proxy.http_request("GET", "/v2/keys/k")?;
    ensure!(
        read.status == 502 && read.body_text().contains("no member is reachable"),
        "{}",
        read.body_text()
    );
    Ok(())
}

/// The number of the member that the proxy at `address` stays with.
pub(super) fn proxied_member_index(cluster: &Cluster, address: SocketAddr) -> anyhow::Result<usize> {
    // etcd's answer is empty while one of its rates is infinite.
    let stats = || {
        Some(http_request(address, "GET", "/v2/stats/self").ok()?.body_text()).filter(|text| !text.is_empty())
    };
    let text = until(TIMEOUT, stats).context("no statistics")?;
    let is_named =
        |number: &usize| text.contains(&format!(r#""name":"{}""#, cluster.member(*number).setup.name));
    (0..cluster.len()).find(is_named).context(text)
}

fn start_cluster_and_proxy(program: &ServerBinary) -> anyhow::Result<(Cluster, Proxy)> {
    let mut cluster =
        Cluster::start(&ClusterConfig::new(program, 3).with_links().with_flags(&["--enable-v2"]))?;
    cluster.wait_leader()?;
    let proxy = Proxy::start(ProxyKind::V2, &[cluster.member(0).setup.peer_url()], &[])?;
    Ok((cluster, proxy))
}

#[test]
fn proxy_stays_with_its_member_despite_client_errors() -> anyhow::Result<()> {
    let (cluster, proxy) = start_cluster_and_proxy(&ServerBinary::kvorum()?)?;
    let failures = || proxy.process.output().matches("marked endpoint unavailable").count();
    let mut compared = 0;
    for number in 0..20 {
        let (before, used) = (failures(), proxied_member_index(&cluster, proxy.address)?);
        let key = format!("/v2/keys/k{number}");
        let statuses = [
            proxy.http_request("PUT", &format!("{key}?value=1"))?.status,
            proxy.http_request("PUT", &format!("{key}?ttl=x"))?.status,
            proxy.http_request("POST", "/v3/lease/revoke")?.status,
            proxy.http_request("GET", &key)?.status,
        ];
        let after = proxied_member_index(&cluster, proxy.address)?;
        // On a busy machine, a probe can fail.
        if failures() == before {
            ensure!(statuses == [201, 400, 404, 200] && after == used, "{statuses:?}");
            compared += 1;
        }
    }
    ensure!(compared >= 10, "{}", proxy.process.output());
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn status_500_does_not_mark_the_member_unavailable() -> anyhow::Result<()> {
    let node = StandaloneServer::start(&ServerBinary::etcd()?, &["--enable-v2"])?;
    let proxy = Proxy::start_for_node(ProxyKind::V2, &node, &[])?;
    // The lease does not exist.
    let request =
        http1::encode_request("POST", "/v3/lock/lock", &[], Some(br#"{"name":"aw==","lease":"7"}"#));
    let reply = http1::send_on_new_connection(proxy.address, &request, TIMEOUT)?;
    ensure!(reply.status == 500, "{} {}", reply.status, reply.body_text());
    ensure!(!proxy.process.output().contains("status 500"), "{}", proxy.process.output());
    Ok(())
}

fn check_failover(program: &ServerBinary) -> anyhow::Result<()> {
    let (mut cluster, proxy) = start_cluster_and_proxy(program)?;
    let request = http1::encode_request("GET", "/v2/keys/k?wait=true&stream=true", &[], None);
    let mut stream = http1::LineStream::open(proxy.address, &request, TIMEOUT)?;
    stream.read_head()?;
    for (value, reason) in [("cut-off", "health"), ("frozen", "no answer within")] {
        let (used, logged) = (proxied_member_index(&cluster, proxy.address)?, proxy.process.output().len());
        let (member, others) = (cluster.member(used), cluster.other_members(used));
        if value == "frozen" {
            member.pause()?;
            // It gets an error instead of hanging, unless a probe was faster.
            let write = proxy.http_request("POST", "/v2/keys/once?value=1")?;
            ensure!(write.status == 201 || write.status >= 500, "{}", write.body_text());
        } else {
            cluster.links().partition(&[used], &others, LinkState::Silent);
        }
        let is_about_it = |line: &str| line.contains(&member.setup.client_url()) && line.contains(reason);
        until(TIMEOUT, || proxy.process.output()[logged..].lines().any(is_about_it).then_some(()))
            .with_context(|| proxy.process.output())?;
        let leader = cluster.member(cluster.wait_leader_among(&others)?).address();
        // The first may be in the history when the wait continues, and the second must follow it.
        for value in ["first", value] {
            ensure!(http_request(leader, "PUT", &format!("/v2/keys/k?value={value}"))?.status < 300);
            let event = stream.receive()?.context("an event")?;
            ensure!(event.contains(&format!(r#""node":{{"key":"/k","value":"{value}""#)), "{event}");
        }
        ensure!(proxy.http_request("GET", "/v2/keys/k?quorum=true")?.body_text().contains(value));
        ensure!(proxied_member_index(&cluster, proxy.address)? != used);
        member.resume()?;
        cluster.links().heal();
        cluster.wait_ready()?;
    }
    let once = proxy.http_request("GET", "/v2/keys/once?quorum=true")?.body_text();
    ensure!(once.matches(r#""value""#).count() <= 1, "{once}");
    cluster.mark_passed()
}

#[test]
fn watches_and_requests_fail_over_from_partitioned_or_frozen_member() -> anyhow::Result<()> {
    check_failover(&ServerBinary::kvorum()?)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn watches_and_requests_fail_over_from_partitioned_or_frozen_etcd() -> anyhow::Result<()> {
    check_failover(&ServerBinary::etcd()?)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn member_with_auth_and_nospace_alarm_counts_as_available() -> anyhow::Result<()> {
    for program in
        [ServerBinary::kvorum()?, ServerBinary::etcd()?, ServerBinary::etcd_release(EtcdRelease::V3_5)?]
    {
        let mut node = StandaloneServer::start(&program, &["--enable-v2"])?;
        let send = |method, target, body: &str| {
            let mut headers = ::tests::v2::basic_auth("root:secret");
            // etcd asks for no password here, and takes one for an invalid token.
            headers.retain(|_| program.flavor == ::tests::node::ServerKind::Kvorum);
            headers.push(("Content-Type".to_owned(), "application/json".to_owned()));
            let request = http1::encode_request(method, target, &headers, Some(body.as_bytes()));
            let reply = http1::send_on_new_connection(node.address(), &request, TIMEOUT)?;
            ensure!(reply.status < 300, "{target}: {}", reply.body_text());
            Ok(())
        };
        send("PUT", "/v2/auth/users/root", r#"{"user":"root","password":"secret"}"#)?;
        send("PUT", "/v2/auth/roles/guest", r#"{"role":"guest"}"#)?;
        send("PUT", "/v2/auth/enable", "")?;
        send("POST", "/v3/maintenance/alarm", r#"{"action":"ACTIVATE","memberID":"1","alarm":"NOSPACE"}"#)?;
        ensure!(http_request(node.address(), "GET", "/health")?.status == 503);
        let proxy = Proxy::start_for_node(ProxyKind::V2, &node, &[])?;
        node.kill()?;
        proxy.process.wait_for_output("marked endpoint unavailable")?;
        node.spawn()?;
        proxy.process.wait_for_output("marked endpoint available")?;
        ensure!(proxy.http_request("GET", "/v2/keys/k")?.status == 401);
        let log = proxy.process.output();
        ensure!(!log.contains(r#""endpoints":"""#), "the restart has emptied the list: {log}");
    }
    Ok(())
}

#[test]
fn endpoint_that_loops_back_is_not_used() -> anyhow::Result<()> {
    let [own, monitor, balancer] =
        [free_port()?, free_port()?, free_port()?].map(|port| format!("127.0.0.1:{port}"));
    let _balancer = Proxy::start(
        ProxyKind::Gateway,
        std::slice::from_ref(&own),
        &[&format!("--listen-addr={balancer}")],
    )?;
    let by_name = own.replace("127.0.0.1", "localhost");
    let loops = format!("--advertise-client-urls=http://{by_name},http://{monitor},http://{balancer}");
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &[&loops])?;
    let flags =
        [format!("--listen-client-urls=http://{own}"), format!("--listen-metrics-urls=http://{monitor}")];
    let proxy =
        Proxy::start_for_node(ProxyKind::V2, &node, &[&flags[0], &flags[1], "--proxy-refresh-interval=100"])?;
    let refused = until(TIMEOUT, || {
        let reply = http_request(own.parse().ok()?, "PUT", "/v2/keys/k?value=1").ok()?;
        (reply.body_text().matches("leads back to this proxy").count() == 3).then_some(reply.status)
    });
    ensure!(refused == Some(502), "{}", proxy.process.output());
    ensure!(http_request(monitor.parse()?, "GET", "/health")?.status == 503);
    Ok(())
}

#[test]
fn oversized_write_gets_the_same_error_as_from_a_member() -> anyhow::Result<()> {
    let node = start_node()?;
    let proxy = Proxy::start_for_node(ProxyKind::V2, &node, &[])?;
    let headers = [("Content-Type".to_owned(), "application/x-www-form-urlencoded".to_owned())];
    let request = http1::encode_request("PUT", "/v2/keys/k", &headers, Some(&vec![b'v'; (10 << 20) + 1]));
    let answer = |address| {
        let reply = http1::send_on_new_connection(address, &request, TIMEOUT)?;
        anyhow::Ok((reply.status, serde_json::from_slice::<serde_json::Value>(&reply.body)?))
    };
    let (direct, through) = (answer(node.address())?, answer(proxy.address)?);
    ensure!(direct == through && direct.0 == 400, "{direct:?} {through:?}");
    Ok(())
}

#[test]
fn watch_behind_event_history_fails_on_failover() -> anyhow::Result<()> {
    let (cluster, proxy) = start_cluster_and_proxy(&ServerBinary::kvorum()?)?;
    let request = http1::encode_request("GET", "/v2/keys/k?wait=true", &[], None);
    let mut wait = http1::LineStream::open(proxy.address, &request, TIMEOUT)?;
    wait.read_head()?;
    // Members remember 1,000 events.
    let mut connection = http1::Connection::new(cluster.member(0).address(), TIMEOUT);
    for _ in 0..1100 {
        connection.send_request(&http1::encode_request("PUT", "/v2/keys/other?value=1", &[], None))?;
    }
    let used = cluster.member(proxied_member_index(&cluster, proxy.address)?);
    used.pause()?;
    let error = wait.receive().err().context("an empty response would hide that events may be missing")?;
    ensure!(!matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut), "it hangs");
    used.resume()?;
    cluster.mark_passed()
}
