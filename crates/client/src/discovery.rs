//! Discovers endpoints from the DNS SRV records `_etcd-client-ssl._tcp` and `_etcd-client._tcp` of a domain. An
//! optional suffix is appended to the service names.

use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::RData;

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
#[non_exhaustive]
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
    let configuration =
        |error: hickory_resolver::net::NetError| DiscoveryError::Configuration(error.to_string());
    let resolver = TokioResolver::builder_tokio().map_err(configuration)?.build().map_err(configuration)?;
    query_srv(&resolver, service, domain, suffix).await
}

async fn query_srv(
    resolver: &TokioResolver,
    service: &str,
    domain: &str,
    suffix: &str,
) -> Result<Vec<SrvRecord>, DiscoveryError> {
    let dash = if suffix.is_empty() { "" } else { "-" };
    let mut endpoints = Vec::new();
    let mut last = None;
    for (variant, scheme) in [("-ssl", "https"), ("", "http")] {
        let service = format!("{service}{variant}{dash}{suffix}");
        match resolver.srv_lookup(format!("_{service}._tcp.{}.", domain.trim_end_matches('.'))).await {
            Ok(found) => {
                for record in found.answers() {
                    let RData::SRV(record) = &record.data else { continue };
                    let host = record.target.to_ascii();
                    let url = format!("{scheme}://{}:{}", host.trim_end_matches('.'), record.port);
                    endpoints.push(SrvRecord { url, priority: record.priority, weight: record.weight });
                }
            }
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

    use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig};
    use hickory_resolver::net::runtime::TokioRuntimeProvider;
    use tokio::net::UdpSocket;

    use super::*;

    /// A name in DNS wire format.
    fn wire(name: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        for label in name.split('.') {
            bytes.push(label.len() as u8);
            bytes.extend(label.bytes());
        }
        bytes.push(0);
        bytes
    }

    /// A DNS server that returns the given records, and NXDOMAIN for other names.
    async fn serve(socket: UdpSocket, records: Vec<(&'static str, u16, &'static str)>) {
        let mut buffer = [0; 1500];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            let question = buffer.get(..length).unwrap_or_default();
            let end = question.iter().skip(12).position(|byte| *byte == 0).map_or(length, |at| 12 + at + 5);
            let name = question.get(12..end.saturating_sub(4)).unwrap_or_default();
            let found: Vec<_> = records.iter().filter(|(service, ..)| wire(service) == name).collect();
            let mut answer = question.get(..2).unwrap_or_default().to_vec();
            answer.extend(if found.is_empty() { [0x81, 0x83] } else { [0x81, 0x80] });
            answer.extend([0, 1, 0, found.len() as u8, 0, 0, 0, 0]);
            answer.extend(question.get(12..end).unwrap_or_default());
            for (_, port, target) in found {
                let target = wire(target);
                // A pointer to the name in the question; type SRV, class IN, TTL 60 seconds.
                answer.extend([0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 60, 0, (6 + target.len()) as u8]);
                answer.extend([0, 0, 0, 0]);
                answer.extend(port.to_be_bytes());
                answer.extend(target);
            }
            drop(socket.send_to(&answer, from).await);
        }
    }

    async fn check(suffix: &str, expect: Result<&[&str], &str>) {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
        let mut way = ConnectionConfig::udp();
        way.port = socket.local_addr().expect("bound").port();
        let records = vec![
            ("_etcd-client._tcp.example.test", 2379, "a.example.test"),
            ("_etcd-client-ssl._tcp.example.test", 2380, "b.example.test"),
            ("_etcd-client-old._tcp.example.test", 4001, "c.example.test"),
        ];
        let server = tokio::spawn(serve(socket, records));
        let place = NameServerConfig::new(Ipv4Addr::LOCALHOST.into(), true, vec![way]);
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![place]);
        let resolver = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default()).build();
        let found = query_srv(&resolver.expect("well-formed"), "etcd-client", "example.test", suffix).await;
        match (found, expect) {
            (Ok(found), Ok(expect)) => {
                let mut found: Vec<String> = found.into_iter().map(|record| record.url).collect();
                found.sort_unstable();
                assert_eq!(found, expect);
            }
            (Err(error), Err(expect)) => assert!(error.to_string().contains(expect), "{error}"),
            (found, expect) => panic!("{found:?} {expect:?}"),
        }
        server.abort();
    }

    #[tokio::test]
    async fn srv_lookup_finds_endpoints_by_service_suffix() {
        check("", Ok(&["http://a.example.test:2379", "https://b.example.test:2380"])).await;
        check("old", Ok(&["http://c.example.test:4001"])).await;
        check("none", Err("error querying DNS SRV records for _etcd-client-none._tcp.example.test")).await;
    }
}
