//! Discovers endpoints from the DNS SRV records `_etcd-client-ssl._tcp` and `_etcd-client._tcp` of a domain. An
//! optional suffix is appended to the service names.

use std::net::SocketAddr;

/// Why no endpoints were found.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The configuration of the resolver, `/etc/resolv.conf`, cannot be read.
    #[error("cannot read the DNS configuration: {0}")]
    Configuration(String),
    /// There are no records, or the query failed.
    #[error("error querying DNS SRV records for _{service}._tcp.{domain}: {reason}")]
    Lookup {
        /// The service name without the underscore.
        service: String,
        /// The domain.
        domain: String,
        /// The cause.
        reason: String,
    },
}

/// An SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrvRecord {
    /// Its host and port, with the scheme of its service.
    pub url: String,
    /// Records with a lower number are used first.
    pub priority: u16,
    /// Its share among the records with the same priority.
    pub weight: u16,
}

/// The endpoints of a domain, those with TLS first.
pub async fn discover(domain: &str, suffix: &str) -> Result<Vec<String>, DiscoveryError> {
    Ok(srv_records("etcd-client", domain, suffix).await?.into_iter().map(|record| record.url).collect())
}

/// The records of a service such as `etcd-client`, after those of its variant with TLS.
pub async fn srv_records(
    service: &str,
    domain: &str,
    suffix: &str,
) -> Result<Vec<SrvRecord>, DiscoveryError> {
    query_srv(None, service, domain, suffix).await
}

async fn query_srv(
    name_server: Option<SocketAddr>,
    service: &str,
    domain: &str,
    suffix: &str,
) -> Result<Vec<SrvRecord>, DiscoveryError> {
    let resolver =
        net::srv_resolver(name_server).map_err(|error| DiscoveryError::Configuration(error.to_string()))?;
    let dash = if suffix.is_empty() { "" } else { "-" };
    let mut endpoints = Vec::new();
    let mut last = None;
    for (variant, scheme) in [("-ssl", "https"), ("", "http")] {
        let service = format!("{service}{variant}{dash}{suffix}");
        match net::lookup_srv(&resolver, &service, domain).await {
            Ok(found) => endpoints.extend(found.into_iter().map(|(host, record)| {
                let url = format!("{scheme}://{host}:{}", record.port);
                SrvRecord { url, priority: record.priority, weight: record.weight }
            })),
            Err(error) => {
                let (domain, reason) = (domain.to_owned(), error.to_string());
                last = Some(DiscoveryError::Lookup { service, domain, reason });
            }
        }
    }
    match last {
        Some(error) if endpoints.is_empty() => Err(error),
        _ => Ok(endpoints),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::fake_dns;

    const ZONE: &str = "_etcd-client._tcp.example.test SRV 0 2379 a.example.test
        _etcd-client-ssl._tcp.example.test SRV 0 2380 b.example.test
        _etcd-client-old._tcp.example.test SRV 0 4001 c.example.test";

    async fn assert_discovery_result(suffix: &str, expect: Result<&[&str], &str>) {
        let server = fake_dns::start((Ipv4Addr::LOCALHOST, 0), ZONE).expect("a port");
        let found = query_srv(Some(server), "etcd-client", "example.test", suffix).await;
        match (found, expect) {
            (Ok(found), Ok(expect)) => {
                let mut found: Vec<String> = found.into_iter().map(|record| record.url).collect();
                found.sort_unstable();
                assert_eq!(found, expect);
            }
            (Err(error), Err(expect)) => assert!(error.to_string().contains(expect), "{error}"),
            (found, expect) => panic!("{found:?} {expect:?}"),
        }
    }

    #[tokio::test]
    async fn srv_lookup_finds_endpoints_by_service_suffix() {
        assert_discovery_result("", Ok(&["http://a.example.test:2379", "https://b.example.test:2380"])).await;
        assert_discovery_result("old", Ok(&["http://c.example.test:4001"])).await;
        assert_discovery_result(
            "none",
            Err("error querying DNS SRV records for _etcd-client-none._tcp.example.test"),
        )
        .await;
    }
}
