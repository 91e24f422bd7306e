//! Names of earlier releases.

use std::io;
use std::net::IpAddr;

#[deprecated(note = "use `resolve_host`")]
pub async fn addresses_of(host: &str) -> io::Result<Vec<IpAddr>> {
    crate::resolve_host(host).await
}
#[deprecated(note = "use `reverse_lookup`")]
pub async fn names_of(address: IpAddr) -> Vec<String> {
    crate::reverse_lookup(address).await
}
