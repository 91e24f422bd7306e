//! The way from the clients to the cluster: to each member, or through one proxy.

use std::net::SocketAddr;
use std::time::Duration;

use ::tests::cluster::{Proxy, ProxyKind};
use ::tests::{Client, Cluster, Transport, until};
use anyhow::Context as _;

use super::ROUND_TIMEOUT;

/// Which calls may fail in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AllowedFailures {
    /// None. So clients wait long for each response, and stay with a silent member.
    None,
    /// Those of the load clients and watchers. The calls of lease and lock holders must succeed.
    Load,
    /// All.
    All,
}

#[derive(Clone, Debug)]
pub(super) struct ClientEndpoints {
    /// The only addresses that clients know.
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) proxy: Option<ProxyKind>,
    pub(super) failures: AllowedFailures,
    /// The pause of a load client after each request.
    pub(super) pause: Duration,
}

impl ClientEndpoints {
    pub(super) fn new(cluster: &Cluster, proxy: Option<&Proxy>) -> Self {
        let members = || (0..cluster.len()).map(|number| cluster.member(number).address()).collect();
        Self {
            addresses: proxy.map_or_else(members, |proxy| vec![proxy.address]),
            proxy: proxy.map(|proxy| proxy.kind),
            failures: if proxy.is_some() { AllowedFailures::All } else { AllowedFailures::Load },
            pause: Duration::ZERO,
        }
    }

    pub(super) fn allows_no_failure(&self) -> bool {
        self.failures == AllowedFailures::None
    }

    /// The timeout of a client that has `usual` in a run with failures.
    pub(super) fn timeout(&self, usual: Duration) -> Duration {
        if self.allows_no_failure() { ROUND_TIMEOUT } else { usual }
    }

    /// Makes a call of a lease or lock holder. If such calls may fail, it is repeated until it succeeds.
    pub(super) fn repeat<T>(&self, call: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
        if self.failures != AllowedFailures::All {
            return call();
        }
        let mut last = String::new();
        let result = until(ROUND_TIMEOUT, || call().map_err(|error| last = format!("{error:#}")).ok());
        result.with_context(|| format!("all attempts fail, the last with {last}"))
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
        let (address, timeout) = (self.address(number), self.timeout(timeout));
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
