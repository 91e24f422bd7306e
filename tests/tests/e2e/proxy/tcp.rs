//! The gateway: its probes, endpoints that lead back to it, and its metrics.

use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::{io, thread};

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary, free_port, until};
use anyhow::{Context, ensure};

use crate::proxy::{Proxy, ProxyKind, TIMEOUT, http_request, start_node, wait_for_metric_line};

#[test]
fn cve_2020_15114_proxy_refuses_to_be_its_own_endpoint() -> anyhow::Result<()> {
    for command in ["gateway", "grpc-proxy"] {
        let port = free_port()?;
        let flags =
            [format!("--listen-addr=127.0.0.1:{port}"), format!("--endpoints=http://localhost:{port}")];
        let output = ServerBinary::kvorum()?.run(&[command, "start", &flags[0], &flags[1]])?;
        ensure!(String::from_utf8_lossy(&output.stderr).contains("should not resolve to"), "{output:?}");
        ensure!(output.status.code() == Some(1));
    }
    Ok(())
}

#[test]
fn gateway_serves_metrics_and_health_on_a_separate_port() -> anyhow::Result<()> {
    let (mut node, monitor) = (start_node()?, SocketAddr::from(([127, 0, 0, 1], free_port()?)));
    let proxy =
        Proxy::start_for_node(ProxyKind::Gateway, &node, &[&format!("--metrics-addr=http://{monitor}")])?;
    ensure!(
        proxy.http_request("GET", "/version")?.status == 200
            && http_request(monitor, "GET", "/health")?.status == 200
    );
    wait_for_metric_line(monitor, "/metrics", r#"kvorum_proxy_tcp_connections_total{result="forwarded"} 1"#)?;
    node.kill()?;
    ensure!(http_request(monitor, "GET", "/health")?.status == 503);
    Ok(())
}

#[test]
fn gateways_in_a_loop_use_a_member_or_refuse_at_once() -> anyhow::Result<()> {
    let (mut node, other) = (start_node()?, format!("127.0.0.1:{}", free_port()?));
    let first = Proxy::start(ProxyKind::Gateway, &[other.clone(), node.url()], &[])?;
    let _second = Proxy::start(ProxyKind::Gateway, &[first.url()], &[&format!("--listen-addr={other}")])?;
    first.process.wait_for_output("leads back to this proxy")?;
    for _ in 0..4 {
        ensure!(first.http_request("GET", "/version")?.status == 200);
    }
    node.kill()?;
    ensure!(first.http_request("GET", "/version")?.status == 503);
    Ok(())
}

#[test]
fn forwarding_loop_after_start_opens_few_connections() -> anyhow::Result<()> {
    // A load balancer, which leads to the member at first.
    let (node, listener) = (start_node()?, TcpListener::bind("127.0.0.1:0")?);
    let (url, target) = (listener.local_addr()?.to_string(), Arc::new(Mutex::new((node.address(), 0))));
    let shared = Arc::clone(&target);
    thread::spawn(move || -> io::Result<()> {
        for client in listener.incoming().flatten() {
            let mut target = shared.lock().expect("no panic");
            target.1 += 1;
            let server = TcpStream::connect(target.0)?;
            for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
                thread::spawn(move || {
                    io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Write))
                });
            }
        }
        Ok(())
    });
    let proxy = Proxy::start(ProxyKind::Gateway, &[url], &[])?;
    ensure!(proxy.http_request("GET", "/version")?.status == 200);
    *target.lock().expect("no panic") = (proxy.address, 0);
    ensure!(proxy.http_request("PUT", "/v2/keys/k?value=1")?.status == 503);
    let connections = target.lock().expect("no panic").1;
    ensure!(connections < 40, "{connections} connections");
    proxy.process.wait_for_output("leads back to this proxy")?;
    target.lock().expect("no panic").0 = node.address();
    until(TIMEOUT, || proxy.put("k", "v").ok()).context("it does not recover")
}

#[test]
fn gateway_probes_do_not_complete_connections_to_healthy_member() -> anyhow::Result<()> {
    let (member, closed) = (TcpListener::bind("127.0.0.1:0")?, format!("127.0.0.1:{}", free_port()?));
    let proxy = Proxy::start(ProxyKind::Gateway, &[member.local_addr()?.to_string(), closed.clone()], &[])?;
    // The first probe, which a member with TLS ends like this.
    drop(member.accept()?);
    member.set_nonblocking(true)?;
    // Each change of the other endpoint shows another round of probes.
    let wait_for = |text: &str, count| {
        let is_about_it = |line: &&str| line.contains(text) && line.contains(&closed);
        until(TIMEOUT, || (proxy.process.output().lines().filter(is_about_it).count() >= count).then_some(()))
            .with_context(|| proxy.process.output())
    };
    for round in 1..=4 {
        wait_for("marked endpoint unavailable", round)?;
        let other = TcpListener::bind(&closed)?;
        drop(other.accept()?);
        wait_for("marked endpoint available", round)?;
    }
    // On a busy machine, the kernel can complete a handshake.
    let accepted = std::iter::from_fn(|| member.accept().ok()).count();
    ensure!(accepted <= 2, "{accepted} probes were accepted");
    Ok(())
}

#[test]
fn gateway_stops_using_a_frozen_member() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let urls: Vec<String> = (0..3).map(|number| cluster.member(number).setup.client_url()).collect();
    let proxy = Proxy::start(ProxyKind::Gateway, &urls, &[])?;
    cluster.member(0).pause()?;
    // The connection to that member is closed, instead of running into the timeout.
    let hangs = |error: anyhow::Error| {
        let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
        matches!(kind, Some(io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut))
    };
    for _ in 0..3 {
        ensure!(!proxy.http_request("GET", "/version").is_err_and(hangs));
    }
    proxy.process.wait_for_output("marked endpoint unavailable")?;
    for _ in 0..6 {
        ensure!(proxy.http_request("GET", "/version")?.status == 200);
    }
    cluster.member(0).resume()?;
    cluster.mark_passed()
}
