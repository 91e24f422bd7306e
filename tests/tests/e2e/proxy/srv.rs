//! Proxies that find their members in SRV records.

use ::tests::{Client, ServerBinary, free_port};
use anyhow::ensure;

use crate::name_server::NameServer;
use crate::proxy::tls::TlsMember;
use crate::proxy::{Proxy, ProxyKind, expect_error_text, http_request, start_node};

/// Serves `service` of the domain `srv.test` at these ports of localhost, each with a lower priority than the last.
fn start_dns(service: &str, ports: &[u16]) -> anyhow::Result<NameServer> {
    let record = |(priority, port)| format!("{service}._tcp.srv.test SRV {priority} {port} localhost");
    NameServer::start(&ports.iter().enumerate().map(record).collect::<Vec<_>>().join("\n"))
}

/// A proxy that uses this name server, and knows no member otherwise.
fn start_proxy(dns: &NameServer, kind: ProxyKind, flags: &[&str]) -> anyhow::Result<Proxy> {
    let command = dns.command_using_server(&ServerBinary::kvorum()?.path);
    let unused = [format!("127.0.0.1:{}", free_port()?)];
    Proxy::start_with_command(command, kind, if kind == ProxyKind::V2 { &[] } else { &unused }, flags)
}

#[test]
#[ignore = "make test-interop: needs root"]
fn srv_records_are_used_by_priority_needs_root() -> anyhow::Result<()> {
    let (mut first, second) = (start_node()?, start_node()?);
    Client::new(first.address())?.put("who", "first")?;
    Client::new(second.address())?.put("who", "second")?;
    let dns = start_dns("_etcd-client", &[first.address().port(), second.address().port()])?;
    let start = |kind, flags: &[&str]| start_proxy(&dns, kind, flags);
    let who = |proxy: &Proxy| proxy.run_etcdctl(&["get", "who", "--print-value-only"]);

    let strict = start(ProxyKind::Gateway, &["--discovery-srv=srv.test"])?;
    strict.process.wait_for_output("--insecure-discovery accepts that")?;
    ensure!(expect_error_text(who(&strict))?.contains("no member is reachable"));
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
#[ignore = "make test-interop: needs root"]
fn v2_proxy_finds_peers_in_srv_records_needs_root() -> anyhow::Result<()> {
    let node = start_node()?;
    let dns = start_dns("_etcd-server", &[node.peer_port])?;
    let proxy = start_proxy(&dns, ProxyKind::V2, &["--discovery-srv=srv.test"])?;
    proxy.put("/k", "through")?;
    ensure!(http_request(node.address(), "GET", "/v2/keys/k")?.body_text().contains(r#""value":"through""#));
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs OpenSSL and root"]
fn gateway_accepts_only_endpoints_of_its_ca_needs_root() -> anyhow::Result<()> {
    let ((foreign, _foreign), (own, _own)) = (TlsMember::start()?, TlsMember::start()?);
    let dns = start_dns("_etcd-client-ssl", &[foreign.port()?, own.port()?])?;
    let trusted = format!("--trusted-ca-file={}", own.file_path("ca.pem"));
    let checking = start_proxy(&dns, ProxyKind::Gateway, &["--discovery-srv=srv.test", &trusted])?;
    ensure!(own.run_etcdctl(&format!("https://{}", checking.address), &["put", "k", "v"])? == "OK\n");
    // Without the CA, the record with the higher priority wins.
    let trusting = start_proxy(&dns, ProxyKind::Gateway, &["--discovery-srv=srv.test"])?;
    ensure!(foreign.run_etcdctl(&format!("https://{}", trusting.address), &["get", "k"])?.is_empty());
    Ok(())
}
