//! The endpoints of the TCP and gRPC proxies: given ones, or those in the SRV records of a domain.
//!
//! A proxy does not start with its own address as an endpoint. Its probes find the loops that appear later, or that an address
//! does not show.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use client::{DiscoveryError, Endpoint, EndpointError};
use tracing::warn;

use crate::members::{Members, WeightedEndpoint};

/// The interval at which SRV records are read again, and the shorter one while all members have failed.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);
const LOOKUP_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// Time limit for resolving or verifying one endpoint.
const CHECK_TIME_MAX: Duration = Duration::from_secs(5);

/// Where the endpoints come from.
#[derive(Clone, Debug)]
pub struct Endpoints {
    /// The endpoints if there is no domain, or if none of its records is accepted.
    pub given: Vec<Endpoint>,
    /// The domain with SRV records, and the suffix of their service name.
    pub srv: Option<(String, String)>,
    /// Whether records for endpoints without TLS are accepted.
    pub accepts_insecure: bool,
    /// Verifies that a discovered endpoint has a certificate for its own name or for the domain.
    pub verifier: Option<Arc<tls::Client>>,
    listen_address: SocketAddr,
}

/// Why there are no endpoints.
#[derive(Debug, thiserror::Error)]
pub enum EndpointsError {
    /// The SRV records cannot be read.
    #[error(transparent)]
    Lookup(#[from] DiscoveryError),
    /// An SRV record is invalid.
    #[error(transparent)]
    Invalid(#[from] EndpointError),
    /// The list is empty.
    #[error("no endpoints found")]
    Empty,
    /// An endpoint is the proxy itself.
    #[error("SRV or endpoint ({0}) should not resolve to the gateway listen addr ({1})")]
    Loop(String, SocketAddr),
}

impl Endpoints {
    /// The `given` endpoints, for a proxy that listens on `own`.
    pub fn new(given: Vec<Endpoint>, listen_address: SocketAddr) -> Self {
        Self { given, srv: None, accepts_insecure: false, verifier: None, listen_address }
    }

    pub(crate) async fn resolve_and_validate(&self) -> Result<Vec<WeightedEndpoint>, EndpointsError> {
        let targets = self.resolve_srv_or_static().await?;
        for WeightedEndpoint { endpoint, .. } in &targets {
            if self.is_own_address(endpoint).await {
                return Err(EndpointsError::Loop(endpoint.to_string(), self.listen_address));
            }
        }
        Ok(targets)
    }

    async fn resolve_srv_or_static(&self) -> Result<Vec<WeightedEndpoint>, EndpointsError> {
        let mut targets = Vec::new();
        if let Some((domain, suffix)) = &self.srv {
            for record in client::srv_records("etcd-client", domain, suffix).await? {
                let endpoint = Endpoint::parse(&record.url)?;
                match self.verify_srv_endpoint(&endpoint, domain).await {
                    Ok(()) => {
                        targets.push(WeightedEndpoint {
                            endpoint,
                            priority: record.priority,
                            weight: record.weight,
                        });
                    }
                    Err(error) => warn!(%endpoint, error, "failed to validate discovered endpoint"),
                }
            }
        }
        if targets.is_empty() {
            targets.extend(self.given.iter().cloned().map(WeightedEndpoint::from));
        }
        if targets.is_empty() { Err(EndpointsError::Empty) } else { Ok(targets) }
    }

    /// Keeps `members` equal to the SRV records, if there is a domain.
    pub(crate) async fn refresh_loop<C: Default>(&self, members: &Members<C>) {
        let mut waited = Duration::ZERO;
        while self.srv.is_some() {
            tokio::time::sleep(LOOKUP_INTERVAL_MIN).await;
            waited += LOOKUP_INTERVAL_MIN;
            if waited < LOOKUP_INTERVAL && !members.available_endpoints().is_empty() {
                continue;
            }
            waited = Duration::ZERO;
            // A record for the proxy itself must not hide the others.
            match self.resolve_srv_or_static().await {
                Ok(targets) => members.set_endpoints(targets),
                Err(error) => warn!(%error, "failed to update the endpoints; keeping the known ones"),
            }
        }
    }

    async fn verify_srv_endpoint(&self, endpoint: &Endpoint, domain: &str) -> Result<(), String> {
        if self.accepts_insecure {
            return Ok(());
        }
        if !endpoint.is_secure(false) {
            return Err("it has no TLS; --insecure-discovery accepts that".to_owned());
        }
        let Some(verifier) = &self.verifier else { return Ok(()) };
        let handshake = async |name| {
            let socket = net::connect(endpoint.authority()).await.map_err(|error| error.to_string())?;
            verifier.connect(name, socket).await.map(drop).map_err(|error| error.to_string())
        };
        let either = async {
            match handshake(endpoint.host()).await {
                Ok(()) => Ok(()),
                Err(error) => handshake(domain).await.map_err(|_| error),
            }
        };
        let late = |_| Err(format!("no answer within {CHECK_TIME_MAX:?}"));
        tokio::time::timeout(CHECK_TIME_MAX, either).await.unwrap_or_else(late)
    }

    async fn is_own_address(&self, endpoint: &Endpoint) -> bool {
        if endpoint.as_str().starts_with("unix") && endpoint.as_str().contains("://")
            || !endpoint.authority().ends_with(&format!(":{}", self.listen_address.port()))
        {
            return false;
        }
        let found = tokio::time::timeout(CHECK_TIME_MAX, net::resolve_host(endpoint.host())).await;
        let own = self.listen_address.ip().to_canonical();
        // Only an address of this machine can be bound. A connection to "all addresses" goes to loopback.
        let is_own = |ip: IpAddr| {
            ip.to_canonical() == own
                || own.is_unspecified() && UdpSocket::bind((ip, 0)).is_ok()
                || ip.is_unspecified() && own.is_loopback()
        };
        found.is_ok_and(|found| found.is_ok_and(|found| found.into_iter().any(is_own)))
    }
}
