//! The gateway: its own address as an endpoint, and its metrics.

use std::net::SocketAddr;

use ::tests::{Program, free_port};
use anyhow::ensure;

use crate::proxy::{Kind, Proxy, http, node, wait_metric};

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
