//! Compressed scrapes of the proxies: their own metrics, and those that they relay from a member.

use std::net::SocketAddr;

use ::tests::free_port;

use crate::proxy::{Proxy, ProxyKind, start_node, wait_for_metric_line};
use crate::scrape::check_content_codings;

#[test]
fn proxies_compress_metrics_on_every_listener() -> anyhow::Result<()> {
    const OWN: &str = "kvorum_proxy_connections";
    const RELAYED: &str = "etcd_server_has_leader";
    type Pages = &'static [(&'static str, &'static str)];
    let grpc: Pages = &[("/metrics", RELAYED), ("/proxy/metrics", OWN)];
    let (own, relayed): (Pages, Pages) = (&[("/metrics", OWN)], &[("/metrics", RELAYED)]);
    let node = start_node()?;
    for (kind, flag, at_client_port, at_metrics_port) in [
        (ProxyKind::Grpc, "--metrics-addr", grpc, grpc),
        (ProxyKind::Gateway, "--metrics-addr", relayed, own),
        (ProxyKind::V2, "--listen-metrics-urls", own, own),
    ] {
        let monitor = SocketAddr::from(([127, 0, 0, 1], free_port()?));
        let proxy = Proxy::start_for_node(kind, &node, &[&format!("{flag}=http://{monitor}")])?;
        if kind != ProxyKind::V2 {
            // A proxy relays nothing before its first probe of the member.
            wait_for_metric_line(proxy.address, "/metrics", "etcd_server_has_leader 1")?;
        }
        for (address, pages) in [(proxy.address, at_client_port), (monitor, at_metrics_port)] {
            pages.iter().try_for_each(|(path, name)| check_content_codings(address, path, name))?;
        }
    }
    Ok(())
}
