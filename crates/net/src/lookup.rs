//! The addresses of a name, and the names of an address.

use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::time::Duration;

use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::xfer::{DnsHandle as _, FirstAnswer as _};
use hickory_resolver::proto::op::{DnsRequestOptions, Query};
use hickory_resolver::proto::rr::{RData, RecordType};
use hickory_resolver::{Hosts, NameServerPool, PoolContext, TlsConfig, system_conf};

use crate::cache::LookupCache;

/// Enough for the C library to give up on two dead name servers, and ask the third.
const PREFETCH_TIME_MAX: Duration = Duration::from_secs(12);

static ADDRESSES: LookupCache<String, Vec<IpAddr>> = LookupCache::new();
static NAMES: LookupCache<IpAddr, Vec<String>> = LookupCache::new();

/// The addresses of a host, in the order that the system prefers. An IPv6 address may be in brackets.
pub async fn resolve_host(host: &str) -> io::Result<Vec<IpAddr>> {
    if let Ok(address) = host.trim_matches(['[', ']']).parse() {
        return Ok(vec![address]);
    }
    let name = host.to_owned();
    let lookup = move || Ok((name.as_str(), 0).to_socket_addrs()?.map(|address| address.ip()).collect());
    ADDRESSES.get(host.to_owned(), lookup).await
}

/// Looks up a host before a connection attempt whose time limit is meant for the host, and not for the name server.
pub async fn prefetch(host: &str) {
    // The attempt reports the error.
    drop(tokio::time::timeout(PREFETCH_TIME_MAX, resolve_host(host)).await);
}

/// All names of an address, in lower case and without a final dot.
pub async fn reverse_lookup(address: IpAddr) -> Vec<String> {
    let lookup = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        // The C library knows all sources of names, but returns only the first name.
        let first = runtime.spawn_blocking(move || dns_lookup::lookup_addr(&address));
        let mut names = runtime.block_on(ptr_records(address)).unwrap_or_default();
        names.extend(runtime.block_on(first)?.ok().filter(|name| name.parse::<IpAddr>().is_err()));
        Ok(names.iter().map(|name| name.trim_end_matches('.').to_ascii_lowercase()).collect())
    };
    NAMES.get(address, lookup).await.unwrap_or_default()
}

/// The names in `/etc/hosts`, or else the PTR records.
async fn ptr_records(address: IpAddr) -> Option<Vec<String>> {
    let query = Query::query(address.into(), RecordType::PTR);
    let records =
        if let Some(found) = Hosts::from_system().ok().and_then(|hosts| hosts.lookup_static_host(&query)) {
            found.answers().to_vec()
        } else {
            // hickory's `Resolver` would answer `localhost` for all of 127.0.0.0/8, without asking.
            let (config, options) = system_conf::read_system_conf().ok()?;
            let context = PoolContext::new(options, TlsConfig::new().ok()?).into();
            let servers =
                NameServerPool::from_config(config.name_servers, context, TokioRuntimeProvider::default());
            servers.lookup(query, DnsRequestOptions::default()).first_answer().await.ok()?.answers.clone()
        };
    let names = records.iter().filter_map(|record| match &record.data {
        RData::PTR(name) => Some(name.0.to_ascii()),
        _ => None,
    });
    Some(names.collect())
}
