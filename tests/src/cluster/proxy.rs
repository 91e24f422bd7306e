//! A proxy process in front of a cluster. It reaches the members only through links, which can drop its packets.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::Context as _;

use super::Cluster;
use crate::wait::{TIMEOUT, until};
use crate::{ServerBinary, free_port, http1, metrics};

/// The three proxies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyKind {
    /// `kvorum gateway`.
    Gateway,
    /// `kvorum grpc-proxy`.
    Grpc,
    /// `kvorum --proxy=on`.
    V2,
}

/// The process. It is killed when this is dropped. Its log is in the cluster's directory.
#[derive(Debug)]
pub struct Proxy {
    /// Which proxy it is.
    pub kind: ProxyKind,
    /// The address for clients.
    pub address: SocketAddr,
    /// The addresses at which it reaches the members.
    pub endpoints: Vec<SocketAddr>,
    metrics: SocketAddr,
    log: PathBuf,
    child: Child,
}

impl Proxy {
    /// Starts a linked cluster that is only prepared, and then the proxy. Waits until that is healthy.
    pub fn start_with_cluster(cluster: &mut Cluster, kind: ProxyKind) -> anyhow::Result<Self> {
        let mut endpoints = Vec::new();
        for number in 0..cluster.len() {
            let port = cluster.links().open_client_link(number, cluster.member(number).setup.client_port)?;
            let endpoint = SocketAddr::from(([127, 0, 0, 1], port));
            cluster.member_mut(number).setup.flags.push(format!("--advertise-client-urls=http://{endpoint}"));
            endpoints.push(endpoint);
        }
        cluster.start_all()?;
        let [address, metrics] =
            [free_port()?, free_port()?].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let list = endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let start = format!("start --listen-addr={address} --endpoints={list}");
        let arguments = match kind {
            ProxyKind::Gateway => format!("gateway {start} --metrics-addr=http://{metrics}"),
            ProxyKind::Grpc => format!("grpc-proxy {start} --metrics-addr=http://{metrics}"),
            ProxyKind::V2 => format!(
                "--proxy=on --data-dir=proxy --listen-client-urls=http://{address} \
                 --listen-metrics-urls=http://{metrics} --initial-cluster={}",
                cluster.initial_cluster()
            ),
        };
        let log = cluster.dir().join("proxy.log");
        let mut command = Command::new(ServerBinary::kvorum()?.path);
        command.args(arguments.split(' ')).current_dir(cluster.dir()).stdin(Stdio::null());
        let child = command.stderr(File::create(&log)?).spawn()?;
        let proxy = Self { kind, address, endpoints, metrics, log, child };
        let health = http1::encode_request("GET", "/health", &[], None);
        until(TIMEOUT, || {
            http1::send_on_new_connection(metrics, &health, TIMEOUT).ok().filter(|reply| reply.status == 200)
        })
        .with_context(|| format!("the proxy is not healthy: {:?}", fs::read_to_string(&proxy.log)))?;
        Ok(proxy)
    }

    /// What it has forwarded, by its own metrics: successful requests, or connections if it is the gateway.
    pub fn forwarded_count(&self) -> anyhow::Result<u64> {
        let (path, name, label) = match self.kind {
            ProxyKind::Gateway => ("/metrics", "kvorum_proxy_tcp_connections_total", "forwarded"),
            ProxyKind::Grpc => ("/proxy/metrics", "grpc_server_handled_total", "\"OK\""),
            ProxyKind::V2 => ("/metrics", "etcd_proxy_handled_total", "\"200\""),
        };
        Ok(metrics::metric_sum_at_path(self.metrics, path, name, label)? as u64)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}
