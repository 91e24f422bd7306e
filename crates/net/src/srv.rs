//! Looks up SRV records, for the discovery of members and of endpoints.

use std::net::SocketAddr;
use std::pin::Pin;

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{RData, rdata::SRV};

/// A resolver that asks `name_server`, or else the servers in `/etc/resolv.conf`.
pub fn srv_resolver(name_server: Option<SocketAddr>) -> Result<TokioResolver, NetError> {
    let Some(address) = name_server else { return TokioResolver::builder_tokio()?.build() };
    let mut connection = ConnectionConfig::udp();
    connection.port = address.port();
    let server = NameServerConfig::new(address.ip(), true, vec![connection]);
    let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
    TokioResolver::builder_with_config(config, TokioRuntimeProvider::default()).build()
}

/// The records of `_service._tcp.domain`, each with the name of its target without the final dot.
pub async fn lookup_srv(
    resolver: &TokioResolver,
    service: &str,
    domain: &str,
) -> Result<Vec<(String, SRV)>, NetError> {
    let found = query(resolver, format!("_{service}._tcp.{}.", domain.trim_end_matches('.'))).await?;
    let records = found.answers().iter().filter_map(|record| match &record.data {
        RData::SRV(srv) => Some((srv.target.to_ascii().trim_end_matches('.').to_owned(), srv.clone())),
        _ => None,
    });
    Ok(records.collect())
}

/// Not an `async fn`, so that the resolver is compiled once, and not in each crate that awaits a lookup.
fn query(
    resolver: &TokioResolver,
    name: String,
) -> Pin<Box<dyn Future<Output = Result<Lookup, NetError>> + Send + '_>> {
    Box::pin(resolver.srv_lookup(name))
}
