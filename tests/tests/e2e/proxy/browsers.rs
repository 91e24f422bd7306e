//! The rules for browsers at every port of a member, and at the proxies.

use std::net::SocketAddr;

use ::tests::{ServerBinary, StandaloneServer, etcdctl, free_port, http1};
use anyhow::ensure;

use crate::proxy::{Proxy, ProxyKind, TIMEOUT, start_node};

type Header<'a> = (&'a str, &'a str);

const BROWSER: Header<'_> =
    ("User-Agent", "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0");
const POWERSHELL: Header<'_> = ("User-Agent", "Mozilla/5.0 (Windows NT 10.0; en-US) PowerShell/7.5.0");
const REBOUND: Header<'_> = ("Host", "rebound.example:2379");
const OTHER_PAGE: Header<'_> = ("Origin", "http://wiki.example");

fn send(
    address: SocketAddr,
    method: &str,
    target: &str,
    headers: &[Header<'_>],
) -> anyhow::Result<http1::Reply> {
    let headers: Vec<_> = headers.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    let request = http1::encode_request(method, target, &headers, None);
    Ok(http1::send_on_new_connection(address, &request, TIMEOUT)?)
}

fn free_address() -> anyhow::Result<SocketAddr> {
    Ok(SocketAddr::from(([127, 0, 0, 1], free_port()?)))
}

#[test]
fn every_port_refuses_other_origins_and_rebound_names_by_default() -> anyhow::Result<()> {
    let (metrics, gateway_metrics) = (free_address()?, free_address()?);
    let node = StandaloneServer::start(
        &ServerBinary::kvorum()?,
        &[&format!("--listen-metrics-urls=http://{metrics}")],
    )?;
    let v2 = Proxy::start_for_node(ProxyKind::V2, &node, &[])?;
    let grpc = Proxy::start_for_node(ProxyKind::Grpc, &node, &[])?;
    let gateway = Proxy::start_for_node(
        ProxyKind::Gateway,
        &node,
        &[&format!("--metrics-addr=http://{gateway_metrics}")],
    )?;
    let flags = ["--cors", "--host-whitelist"];
    for (address, path, [origin_text, host_text]) in [
        (node.address(), "/v2/keys/", flags),
        (node.address(), "/ui/api/session", flags),
        (metrics, "/metrics", flags),
        (SocketAddr::from(([127, 0, 0, 1], node.peer_port)), "/members", ["another origin", "IP address"]),
        (v2.address, "/v2/keys/", flags),
        (v2.address, "/metrics", flags),
        (grpc.address, "/proxy/metrics", flags),
        (gateway.address, "/v2/keys/", flags),
        (gateway_metrics, "/metrics", flags),
    ] {
        for headers in
            [&[REBOUND][..], &[REBOUND, POWERSHELL], &[BROWSER], &[("Host", "localhost:1"), BROWSER]]
        {
            let reply = send(address, "GET", path, headers)?;
            ensure!(reply.status == 200, "{address}{path} {headers:?}: {}", reply.body_text());
            ensure!(reply.header("access-control-allow-origin").is_none(), "{address}{path} {headers:?}");
        }
        for (method, headers, expected) in [
            ("GET", &[OTHER_PAGE][..], origin_text),
            ("GET", &[("Sec-Fetch-Site", "cross-site")], origin_text),
            ("POST", &[OTHER_PAGE], origin_text),
            ("OPTIONS", &[OTHER_PAGE], origin_text),
            ("GET", &[REBOUND, BROWSER], host_text),
            ("POST", &[REBOUND, ("Origin", "http://rebound.example:2379")], host_text),
        ] {
            let reply = send(address, method, path, headers)?;
            let text = reply.body_text();
            ensure!(
                reply.status > 400 && text.contains(expected),
                "{method} {address}{path} {headers:?}: {text}"
            );
        }
    }
    let call = [REBOUND, BROWSER, ("Content-Type", "application/grpc")];
    let reply = send(grpc.address, "POST", "/etcdserverpb.KV/Range", &call)?;
    ensure!(reply.header("grpc-status") == Some("7"), "gRPC over HTTP/1: {:?}", reply.header("grpc-message"));
    Ok(())
}

#[test]
fn flags_of_a_proxy_admit_pages_without_flags_at_the_members() -> anyhow::Result<()> {
    let node = start_node()?;
    for (cors, allowed) in [("--cors=http://wiki.example", "http://wiki.example"), ("--cors=*", "*")] {
        for (kind, method, path) in
            [(ProxyKind::V2, "POST", "/v2/keys/queue?value=1"), (ProxyKind::Grpc, "GET", "/proxy/metrics")]
        {
            let proxy = Proxy::start_for_node(kind, &node, &[cors, "--host-whitelist=proxy.example"])?;
            let reply = send(proxy.address, method, path, &[("Host", "proxy.example"), BROWSER, OTHER_PAGE])?;
            ensure!(reply.status < 300, "{kind:?} {cors}: {}", reply.body_text());
            ensure!(reply.header("access-control-allow-origin") == Some(allowed), "{kind:?} {cors}");
            ensure!(send(proxy.address, method, path, &[REBOUND])?.status == 421, "{kind:?} {cors}");
        }
    }
    Ok(())
}

#[test]
fn browser_may_use_the_advertised_name_and_with_users_any_name() -> anyhow::Result<()> {
    let advertised = "--advertise-client-urls=http://member.example:2379";
    let named = StandaloneServer::start(&ServerBinary::kvorum()?, &[advertised])?;
    ensure!(
        send(named.address(), "GET", "/ui/", &[("Host", "member.example:22379"), BROWSER])?.status == 200
    );
    // This is how a module of the console arrives through a plain proxy.
    ensure!(send(named.address(), "GET", "/ui/main.js", &[OTHER_PAGE, BROWSER])?.status == 200);

    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
    let proxy = Proxy::start_for_node(ProxyKind::V2, &node, &[])?;
    etcdctl::create_users(|words| etcdctl::run(&node.url(), words).map(drop))?;
    let endpoints = format!("--endpoints={}", node.url());
    etcdctl::kvorumctl(&[
        &endpoints,
        "--user=root:secret",
        "user",
        "setup",
        "--anonymous",
        "--prefix=/open/",
    ])?;
    for address in [node.address(), proxy.address] {
        for target in ["/v2/keys/open/a?value=1", "/v2/%6beys/open/a?value=1"] {
            ensure!(send(address, "PUT", target, &[REBOUND, BROWSER])?.status == 401, "{address}{target}");
            ensure!(send(address, "PUT", target, &[REBOUND])?.status < 300, "{address}{target}");
        }
        ensure!(send(address, "GET", "/version", &[REBOUND, BROWSER])?.status == 200, "{address}");
        ensure!(send(address, "GET", "/version", &[OTHER_PAGE])?.status == 403, "{address}");
    }
    ensure!(send(node.address(), "GET", "/ui/api/v2/keys/open/a", &[REBOUND, BROWSER])?.status == 401);
    Ok(())
}
