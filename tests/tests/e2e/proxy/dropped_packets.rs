//! The v2 proxy and the gateway in front of a member whose packets are dropped.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use ::tests::cluster::ClusterConfig;
use ::tests::node::cache_dir;
use ::tests::{Cluster, ServerBinary, free_port, http1, until};
use anyhow::{Context, ensure};

use crate::proxy::tls::{CERTIFICATES, run_script};
use crate::proxy::{ChildProcess, Proxy, ProxyKind, TIMEOUT, start_node};
use crate::support::{in_network_namespace, make_leader};

fn drop_packets(ports: &[u16]) -> anyhow::Result<()> {
    let ports = ports.iter().map(u16::to_string).collect::<Vec<_>>().join(",");
    let rules = format!(
        "add table inet off; add chain inet off in {{ type filter hook input priority 0; }}; \
         add rule inet off in tcp dport {{ {ports} }} drop; add rule inet off in tcp sport {{ {ports} }} drop"
    );
    let output = Command::new("nft").arg(rules).output().context("run nft")?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

fn check_python_etcd() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    run_script(&dir, CERTIFICATES)?;
    let files = format!("{}/", dir.path().display());
    let tls = |name: &str| {
        let trusted = format!("--trusted-ca-file={files}ca.pem");
        [format!("--cert-file={files}{name}.pem"), format!("--key-file={files}{name}.key"), trusted]
    };
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let ports = [free_port()?, free_port()?, free_port()?];
    for (number, port) in ports.iter().enumerate() {
        let (setup, url) = (&mut cluster.member_mut(number).setup, format!("https://127.0.0.1:{port}"));
        let listen = format!("--listen-client-urls={},{url}", setup.client_url());
        setup
            .flags
            .extend(tls("member").into_iter().chain([listen, format!("--advertise-client-urls={url}")]));
    }
    cluster.start_all()?;
    let (port, monitor) = (free_port()?, free_port()?);
    let listen = format!("--listen-client-urls=https://127.0.0.1:{port},http://127.0.0.1:{monitor}");
    let flags = tls("nameless");
    let flags: Vec<&str> = flags.iter().chain([&listen]).map(String::as_str).collect();
    let proxy = Proxy::start(ProxyKind::V2, &[cluster.member(0).setup.peer_url()], &flags)?;

    let mut command = Command::new(cache_dir()?.join("python-clients/bin/python"));
    command
        .arg(::tests::repository_root().join("tests/tests/e2e/proxy/v2_failover.py"))
        .args([&port.to_string(), &files]);
    let mut script =
        ChildProcess::start(&mut command).context("start Python; `make test-interop` installs it")?;
    script.wait_for_output("before: 10")?;
    // The worst case: the proxy stays with the leader.
    let used = super::v2::proxied_member_index(&cluster, ([127, 0, 0, 1], monitor).into())?;
    make_leader(&mut cluster, used)?;
    let leader = cluster.member(used);
    drop_packets(&[ports[used], leader.setup.client_port, leader.setup.peer_port])?;
    leader.pause()?;
    fs::write(script.dir.path().join("off"), "")?;
    let status = until(TIMEOUT * 3, || script.child.0.try_wait().ok()?);
    let output = script.output();
    ensure!(status.is_some_and(|status| status.success()), "{output}\n{}", proxy.process.output());
    ensure!(output.contains("after: 30"), "{output}");
    leader.resume()?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs OpenSSL, Python and root"]
fn python_etcd_survives_an_unreachable_leader_needs_root() -> anyhow::Result<()> {
    in_network_namespace(check_python_etcd)
}

#[test]
#[ignore = "make test-interop: needs root"]
fn gateway_closes_connections_to_unreachable_member_needs_root() -> anyhow::Result<()> {
    in_network_namespace(|| {
        let (off, other) = (start_node()?, start_node()?);
        let proxy = Proxy::start(ProxyKind::Gateway, &[off.url(), other.url()], &[])?;
        ensure!(super::http_request(off.address(), "PUT", "/v2/keys/off?value=1")?.status == 201);
        let at_off = until(TIMEOUT, || {
            let (mut stream, mut status) = (TcpStream::connect(proxy.address).ok()?, [0; 12]);
            stream.write_all(b"GET /v2/keys/off HTTP/1.1\r\nHost: localhost\r\n\r\n").ok()?;
            stream.read_exact(&mut status).ok()?;
            status.ends_with(b"200").then_some(stream)
        });
        let mut stream = at_off.context("no connection goes to that member")?;
        drop_packets(&[off.address().port()])?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.read_to_end(&mut Vec::new()).context("the connection hangs")?;
        for _ in 0..4 {
            let request = http1::encode_request("GET", "/v2/keys/off", &[], None);
            ensure!(http1::send_on_new_connection(proxy.address, &request, TIMEOUT)?.status == 404);
        }
        Ok(())
    })
}
