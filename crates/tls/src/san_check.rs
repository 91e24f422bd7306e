//! Checks that a client certificate belongs to the address of the client, as etcd does for members.
//!
//! A certificate without alternative names passes. Otherwise the address must be one of its IP addresses, or one of its
//! DNS names must resolve to the address. For a wildcard name, the reverse lookup of the address must return a name
//! that it covers, among any others.

use std::net::IpAddr;

use stdx::BoxFuture;
use tokio::task::JoinSet;

use crate::certificate::Certificate;

/// See the module documentation. The error text is etcd's.
pub(crate) async fn check_remote_address(certificate: &Certificate, remote: IpAddr) -> Result<(), String> {
    let remote = remote.to_canonical();
    if !certificate.has_subject_alt_names() {
        return Ok(());
    }
    if certificate.addresses.contains(&remote) {
        return Ok(());
    }
    if certificate.dns_names.is_empty() {
        return certificate.check_host(&remote.to_string());
    }
    if any_name_resolves_to(&certificate.dns_names, remote).await {
        return Ok(());
    }
    Err(format!("tls: {:?} does not match any of DNSNames {:?}", remote.to_string(), certificate.dns_names))
}

/// Looks up all names at once, because each lookup may be slow.
fn any_name_resolves_to(names: &[String], remote: IpAddr) -> BoxFuture<'_, bool> {
    Box::pin(async move {
        let mut lookups = JoinSet::new();
        for name in names.iter().map(|name| name.to_ascii_lowercase()) {
            lookups.spawn(async move {
                if let Some(parent) = name.strip_prefix("*.") {
                    let is_below =
                        |host: &String| host.split_once('.').is_some_and(|(_, rest)| rest == parent);
                    return net::reverse_lookup(remote).await.iter().any(is_below);
                }
                let addresses = net::resolve_host(&name).await.unwrap_or_default();
                addresses.iter().any(|address| address.to_canonical() == remote)
            });
        }
        while let Some(is_named) = lookups.join_next().await {
            if is_named.unwrap_or(false) {
                return true;
            }
        }
        false
    })
}
