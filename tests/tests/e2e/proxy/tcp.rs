//! The gateway: SRV records, its own address as an endpoint, and its metrics.

use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::thread;

use ::tests::{Client, Program, free_port};
use anyhow::{Context, ensure};

use crate::proxy::{Kind, Proxy, failure, http, node, wait_metric};

/// A name in DNS wire format.
fn wire(name: &str) -> Vec<u8> {
    name.split('.')
        .flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()))
        .chain([0])
        .collect()
}

/// Answers that `_etcd-client._tcp.srv.test` is at these ports of localhost, each with a lower priority than the last.
fn serve_dns(socket: &UdpSocket, ports: &[u16]) {
    let (mut buffer, service, target) = ([0; 1500], wire("_etcd-client._tcp.srv.test"), wire("localhost"));
    while let Ok((length, from)) = socket.recv_from(&mut buffer) {
        let question = &buffer[12..length];
        let name_bytes = question.iter().position(|byte| *byte == 0).unwrap_or_default() + 1;
        let ports = if question[..name_bytes].eq_ignore_ascii_case(&service) { ports } else { &[] };
        let code = if ports.is_empty() { 0x83 } else { 0x80 };
        let head = [buffer[0], buffer[1], 0x81, code, 0, 1, 0, ports.len() as u8, 0, 0, 0, 0];
        let mut answer = [&head, &question[..name_bytes + 4]].concat();
        for (priority, port) in (0..).zip(ports) {
            // The name of the question, SRV, IN, a TTL, the length, the priority and the weight.
            answer.extend([0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 60, 0, 6 + target.len() as u8, 0, priority, 0, 0]);
            answer.extend(port.to_be_bytes().iter().chain(&target));
        }
        // Clients repeat their queries.
        drop(socket.send_to(&answer, from));
    }
}

#[test]
fn srv_records_are_used_by_priority_needs_root() -> anyhow::Result<()> {
    let (mut first, second) = (node()?, node()?);
    Client::new(first.address())?.put("who", "first")?;
    Client::new(second.address())?.put("who", "second")?;
    // An address that parallel tests do not use.
    let [.., high, low] = std::process::id().to_be_bytes();
    let name_server = format!("127.54.{high}.{low}");
    let socket = UdpSocket::bind((name_server.as_str(), 53)).context("this test needs root, for port 53")?;
    let ports = [first.address().port(), second.address().port()];
    thread::spawn(move || serve_dns(&socket, &ports));
    let resolver = tempfile::NamedTempFile::new()?;
    fs::write(&resolver, format!("nameserver {name_server}\noptions timeout:10\n"))?;
    let start = |kind, flags: &[&str]| {
        let mut command = Command::new("unshare");
        let script = "mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
        command.args(["--mount", "sh", "-c", script]).arg(resolver.path()).arg(Program::kvorum()?.path);
        Proxy::start_by(command, kind, &[format!("127.0.0.1:{}", free_port()?)], flags)
    };
    let who = |proxy: &Proxy| proxy.etcdctl(&["get", "who", "--print-value-only"]);

    let strict = start(Kind::Gateway, &["--discovery-srv=srv.test"])?;
    strict.process.wait_for("--insecure-discovery accepts that")?;
    ensure!(failure(who(&strict))?.contains("no member is reachable"));
    let flags = ["--discovery-srv=srv.test", "--insecure-discovery"];
    let proxies = [start(Kind::Gateway, &flags)?, start(Kind::Grpc, &flags)?];
    for proxy in proxies.iter().chain(&proxies) {
        ensure!(who(proxy)? == "first\n");
    }
    first.kill()?;
    for proxy in &proxies {
        ensure!(who(proxy)? == "second\n");
    }
    Ok(())
}

#[test]
fn cve_2020_15114_a_proxy_refuses_to_be_its_own_endpoint() -> anyhow::Result<()> {
    for command in ["gateway", "grpc-proxy"] {
        let port = free_port()?;
        let flags =
            [format!("--listen-addr=127.0.0.1:{port}"), format!("--endpoints=http://localhost:{port}")];
        let output = Program::kvorum()?.run(&[command, "start", &flags[0], &flags[1]])?;
        ensure!(String::from_utf8_lossy(&output.stderr).contains("should not resolve to"), "{output:?}");
        ensure!(output.status.code() == Some(1));
    }
    Ok(())
}

#[test]
fn the_gateway_has_a_port_for_metrics_and_health() -> anyhow::Result<()> {
    let (mut node, monitor) = (node()?, SocketAddr::from(([127, 0, 0, 1], free_port()?)));
    let proxy = Proxy::of(Kind::Gateway, &node, &[&format!("--metrics-addr=http://{monitor}")])?;
    ensure!(proxy.http("GET", "/version")?.status == 200 && http(monitor, "GET", "/health")?.status == 200);
    wait_metric(monitor, "/metrics", r#"kvorum_proxy_tcp_connections_total{result="forwarded"} 1"#)?;
    node.kill()?;
    ensure!(http(monitor, "GET", "/health")?.status == 503);
    Ok(())
}
