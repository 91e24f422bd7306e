//! The way from the clients to the cluster: to each member, or through one proxy.

use std::net::SocketAddr;
use std::time::Duration;

use ::tests::cluster::{Proxy, ProxyKind};
use ::tests::{Client, Cluster, Transport};

#[derive(Clone, Debug)]
pub(super) struct ClientEndpoints {
    /// The only addresses that clients know.
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) proxy: Option<ProxyKind>,
}

impl ClientEndpoints {
    pub(super) fn new(cluster: &Cluster, proxy: Option<&Proxy>) -> Self {
        let members = || (0..cluster.len()).map(|number| cluster.member(number).address()).collect();
        Self {
            addresses: proxy.map_or_else(members, |proxy| vec![proxy.address]),
            proxy: proxy.map(|proxy| proxy.kind),
        }
    }

    pub(super) fn supports_grpc(&self) -> bool {
        self.proxy != Some(ProxyKind::V2)
    }

    /// Whether it carries v2, and v3's JSON.
    pub(super) fn supports_v2_and_json_api(&self) -> bool {
        self.proxy != Some(ProxyKind::Grpc)
    }

    /// The address with this number, modulo the number of addresses.
    pub(super) fn address(&self, number: usize) -> SocketAddr {
        self.addresses[number % self.addresses.len()]
    }

    /// A new connection for v3. Through the gateway, it may lead to another member than the last one.
    pub(super) fn connect(&self, number: usize, timeout: Duration) -> anyhow::Result<Transport> {
        let address = self.address(number);
        if self.supports_grpc() {
            Transport::grpc(address, timeout)
        } else {
            Ok(Transport::json(address, timeout))
        }
    }

    pub(super) fn client(&self, number: usize, timeout: Duration) -> anyhow::Result<Client> {
        self.connect(number, timeout).map(Client::from_transport)
    }
}
