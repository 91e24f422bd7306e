//! Finds the initial members in the SRV records of a domain: `_etcd-server-ssl._tcp` and `_etcd-server._tcp`,
//! optionally with a suffix before the dot.
//!
//! A record belongs to this member if it resolves to one of its advertised addresses. The other members are named 0, 1,
//! 2 and so on, because their names are not used.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use hickory_resolver::TokioResolver;
use hickory_resolver::net::NetError;
use membership::{InitialCluster, InitialClusterError};
use stdx::BoxFuture;
use types::{MemberUrl, Scheme};

use crate::{BootstrapError, BootstrapParams};

/// Why the SRV records cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SrvError {
    /// `/etc/resolv.conf` cannot be read.
    #[error("cannot read the DNS configuration: {0}")]
    Configuration(NetError),
    /// There are no records, or the lookup failed.
    #[error(
        "error querying DNS SRV records for _{service}: {reason}; `dig +short SRV _{service}._tcp.{domain}` shows what \
         --discovery-srv sees"
    )]
    Lookup {
        /// The service, without the underscore.
        service: String,
        /// The domain.
        domain: String,
        /// The reason.
        reason: String,
        /// There are records, but not all of their targets can be resolved.
        is_partial: bool,
    },
    /// An advertised URL cannot be resolved.
    #[error("cannot resolve {url} (--initial-advertise-peer-urls): {reason}")]
    Own {
        /// The URL.
        url: String,
        /// The reason.
        reason: String,
    },
    /// A record for this member has another scheme than the advertised URL.
    #[error("bootstrap at {found} from DNS for {service} has scheme mismatch with expected peer {own}")]
    Scheme {
        /// The URL from the record.
        found: String,
        /// The service, without the underscore.
        service: String,
        /// The advertised URL.
        own: String,
    },
    /// No record belongs to this member.
    #[error(
        "cannot find local etcd member {name:?} in SRV records; no record resolves to an address of \
         --initial-advertise-peer-urls: {found}"
    )]
    NotNamed {
        /// The name of this member.
        name: String,
        /// The members from the records.
        found: String,
    },
    /// The records do not form a valid cluster.
    #[error("{0}")]
    Cluster(#[from] InitialClusterError),
}

/// The initial members from the SRV records of `domain`.
pub(crate) fn look_up_initial_cluster<'a>(
    params: &'a BootstrapParams,
    domain: &'a str,
    suffix: &'a str,
) -> BoxFuture<'a, Result<InitialCluster, BootstrapError>> {
    Box::pin(async move { Ok(SrvLookup::new(params, domain, suffix).await?.initial_cluster().await?) })
}

struct SrvLookup<'a> {
    params: &'a BootstrapParams,
    domain: &'a str,
    suffix: String,
    resolver: TokioResolver,
    own: BTreeMap<SocketAddr, &'a MemberUrl>,
    next_name: usize,
}

impl<'a> SrvLookup<'a> {
    async fn new(params: &'a BootstrapParams, domain: &'a str, suffix: &str) -> Result<Self, SrvError> {
        let resolver = net::srv_resolver(params.name_server).map_err(SrvError::Configuration)?;
        let mut own = BTreeMap::new();
        for url in &params.peer_urls {
            let port =
                url.address().rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or_default();
            let resolved = resolve_host(&resolver, url.host(), port).await;
            let resolved = resolved.map_err(|reason| SrvError::Own { url: url.to_string(), reason })?;
            own.extend(resolved.into_iter().map(|address| (address, url)));
        }
        let suffix = if suffix.is_empty() { String::new() } else { format!("-{suffix}") };
        Ok(Self { params, domain, suffix, resolver, own, next_name: 0 })
    }

    async fn initial_cluster(mut self) -> Result<InitialCluster, SrvError> {
        let secure = self.member_urls("etcd-server-ssl", Scheme::Https).await;
        let plain = self.member_urls("etcd-server", Scheme::Http).await;
        // As in etcd, the results of both services are used, and one service is sufficient. But a member that cannot
        // resolve all names must not bootstrap a smaller cluster than the others do.
        let pairs = match (secure, plain) {
            (Err(error @ SrvError::Lookup { is_partial: true, .. }), _)
            | (_, Err(error @ SrvError::Lookup { is_partial: true, .. })) => return Err(error),
            (Ok(secure), plain) => secure.into_iter().chain(plain.unwrap_or_default()).collect(),
            (Err(_), plain) => plain?,
        };
        for node in &pairs {
            tracing::info!(node, "got bootstrap from DNS");
        }
        let found = pairs.join(",");
        let cluster = InitialCluster::parse(&found)?;
        if cluster.peer_urls(&self.params.name).is_none() {
            return Err(SrvError::NotNamed { name: self.params.name.clone(), found });
        }
        cluster.check_duplicates()?;
        Ok(cluster)
    }

    /// A `name=url` pair for each record of `service`.
    async fn member_urls(&mut self, service: &str, scheme: Scheme) -> Result<Vec<String>, SrvError> {
        let service = format!("{service}{}", self.suffix);
        let domain = self.domain.to_owned();
        let refused = |reason: String, is_partial: bool| SrvError::Lookup {
            service: service.clone(),
            domain: domain.clone(),
            reason,
            is_partial,
        };
        let records = net::lookup_srv(&self.resolver, &service, self.domain).await;
        let mut records = records.map_err(|error| refused(error_text(&error), false))?;
        // DNS servers may rotate the records, but the names 0, 1, 2 should be stable.
        records.sort_by_key(|(_, record)| (record.target.to_ascii(), record.port));
        let mut pairs = Vec::new();
        let mut unresolved = Vec::new();
        for (host, port) in records.iter().map(|(host, record)| (host.as_str(), record.port)) {
            match resolve_host(&self.resolver, host, port).await {
                Ok(addresses) => pairs.push(self.member_url(&service, scheme, host, port, &addresses)?),
                Err(reason) => {
                    tracing::warn!(host, reason, "cannot resolve the target of an SRV record");
                    unresolved.push(format!("{host}: {reason}"));
                }
            }
        }
        if pairs.is_empty() || !unresolved.is_empty() {
            return Err(refused(unresolved.join(", "), !unresolved.is_empty()));
        }
        Ok(pairs)
    }

    fn member_url(
        &mut self,
        service: &str,
        scheme: Scheme,
        host: &str,
        port: u16,
        addresses: &[SocketAddr],
    ) -> Result<String, SrvError> {
        let url = format!("{}://{host}:{port}", if scheme == Scheme::Https { "https" } else { "http" });
        let Some(own) = addresses.iter().find_map(|address| self.own.get(address)) else {
            let name = self.next_name;
            self.next_name += 1;
            return Ok(format!("{name}={url}"));
        };
        if own.scheme() != scheme {
            let (found, service, own) = (url, service.to_owned(), own.to_string());
            return Err(SrvError::Scheme { found, service, own });
        }
        Ok(format!("{}={url}", self.params.name))
    }
}

async fn resolve_host(resolver: &TokioResolver, host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![(ip, port).into()]);
    }
    let found = resolver.lookup_ip(host).await.map_err(|error| error_text(&error))?;
    Ok(found.iter().map(|ip| (ip, port).into()).collect())
}

fn error_text(error: &NetError) -> String {
    if error.is_no_records_found() { "no such host".to_owned() } else { error.to_string() }
}
