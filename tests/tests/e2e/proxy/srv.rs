//! Proxies that find their members in SRV records.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;
use std::thread;

use ::tests::{Client, Program, free_port};
use anyhow::{Context, ensure};
use tempfile::NamedTempFile;

use crate::proxy::tls::TlsMember;
use crate::proxy::{Proxy, ProxyKind, error_text, http, start_node};

/// A name in DNS wire format.
fn wire(name: &str) -> Vec<u8> {
    name.split('.')
        .flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()))
        .chain([0])
        .collect()
}

/// Answers that `service` is at these ports of localhost, each with a lower priority than the last.
fn serve_dns(socket: &UdpSocket, service: &str, ports: &[u16]) {
    let (mut buffer, service, target) = ([0; 1500], wire(service), wire("localhost"));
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

/// A name server for one service of the domain `srv.test`.
struct NameServer {
    resolver: NamedTempFile,
}

impl NameServer {
    fn start(service: &'static str, ports: Vec<u16>) -> anyhow::Result<Self> {
        // An address that parallel tests do not use.
        let [.., high, low] = std::process::id().to_be_bytes();
        let address = format!("127.54.{high}.{low}");
        let socket = UdpSocket::bind((address.as_str(), 53)).context("this test needs root, for port 53")?;
        thread::spawn(move || serve_dns(&socket, &format!("{service}._tcp.srv.test"), &ports));
        let resolver = NamedTempFile::new()?;
        fs::write(&resolver, format!("nameserver {address}\noptions timeout:10\n"))?;
        Ok(Self { resolver })
    }

    /// A proxy that asks this name server, and knows no member otherwise.
    fn proxy(&self, kind: ProxyKind, flags: &[&str]) -> anyhow::Result<Proxy> {
        let mut command = Command::new("unshare");
        let script = "mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
        command.args(["--mount", "sh", "-c", script]).arg(self.resolver.path()).arg(Program::kvorum()?.path);
        let unused = [format!("127.0.0.1:{}", free_port()?)];
        Proxy::start_with(command, kind, if kind == ProxyKind::V2 { &[] } else { &unused }, flags)
    }
}

#[test]
fn srv_records_are_used_by_priority_needs_root() -> anyhow::Result<()> {
    let (mut first, second) = (start_node()?, start_node()?);
    Client::new(first.address())?.put("who", "first")?;
    Client::new(second.address())?.put("who", "second")?;
    let dns = NameServer::start("_etcd-client", vec![first.address().port(), second.address().port()])?;
    let start = |kind, flags: &[&str]| dns.proxy(kind, flags);
    let who = |proxy: &Proxy| proxy.etcdctl(&["get", "who", "--print-value-only"]);

    let strict = start(ProxyKind::Gateway, &["--discovery-srv=srv.test"])?;
    strict.process.wait_for("--insecure-discovery accepts that")?;
    ensure!(error_text(who(&strict))?.contains("no member is reachable"));
    let flags = ["--discovery-srv=srv.test", "--insecure-discovery"];
    let proxies = [start(ProxyKind::Gateway, &flags)?, start(ProxyKind::Grpc, &flags)?];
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
fn v2_proxy_finds_peers_in_srv_records_needs_root() -> anyhow::Result<()> {
    let node = start_node()?;
    let dns = NameServer::start("_etcd-server", vec![node.peer_port()])?;
    let proxy = dns.proxy(ProxyKind::V2, &["--discovery-srv=srv.test"])?;
    proxy.put("/k", "through")?;
    ensure!(http(node.address(), "GET", "/v2/keys/k")?.body_text().contains(r#""value":"through""#));
    Ok(())
}

#[test]
fn gateway_accepts_only_endpoints_of_its_ca_needs_root() -> anyhow::Result<()> {
    let ((foreign, _foreign), (own, _own)) = (TlsMember::start()?, TlsMember::start()?);
    let dns = NameServer::start("_etcd-client-ssl", vec![foreign.port()?, own.port()?])?;
    let trusted = format!("--trusted-ca-file={}", own.file("ca.pem"));
    let checking = dns.proxy(ProxyKind::Gateway, &["--discovery-srv=srv.test", &trusted])?;
    ensure!(own.etcdctl(&format!("https://{}", checking.address), &["put", "k", "v"])? == "OK\n");
    // Without the CA, the record with the higher priority wins.
    let trusting = dns.proxy(ProxyKind::Gateway, &["--discovery-srv=srv.test"])?;
    ensure!(foreign.etcdctl(&format!("https://{}", trusting.address), &["get", "k"])?.is_empty());
    Ok(())
}
