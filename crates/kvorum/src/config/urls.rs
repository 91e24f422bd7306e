//! The URLs by which others reach this member.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use flags::Flag;
use flags::defaults::lists_only_localhost;
use flags::settings::Settings;
use flags::values::parse_urls;
use types::MemberUrl;

use crate::config::{ConfigError, urls_flag};

/// The warning for an advertised URL such as `http://0.0.0.0:2379`. It works for clients on the same machine, so it is no error.
#[derive(Debug, thiserror::Error)]
#[error(
    "--{flag} has {url}, which clients on other hosts cannot use when they take it from the member list; advertise an \
     address or a name of this machine"
)]
pub(crate) struct WildcardClientUrl {
    pub(crate) flag: &'static str,
    pub(crate) url: String,
}

/// The URLs in `flag`. As in etcd, the default is the address of the default route, if the member listens on all addresses.
/// Unlike in etcd, a member keeps the default peer URL if `--initial-cluster` has only that.
pub(crate) fn advertised_urls(
    settings: &Settings,
    flag: &'static str,
    listen_flag: &'static str,
) -> Result<Vec<MemberUrl>, ConfigError> {
    let urls = urls_flag(settings, flag)?;
    for url in &urls {
        let refused = |reason| ConfigError::NotAdvertisable { flag, url: url.to_string(), reason };
        url.check_advertisable().map_err(refused)?;
    }
    let is_default = Flag::named(flag).is_some_and(|flag| settings.value(flag.name) == flag.default);
    let is_default = is_default && !(flag == PEER_FLAG && lists_only_localhost(settings));
    let listened = crate::config::urls_flag(settings, listen_flag)?;
    let Some(listened) = listened.first().filter(|url| is_default && url.host() == ANY_ADDRESS) else {
        return Ok(urls);
    };
    let port = listened.address().rsplit(':').next().unwrap_or_default();
    let found =
        default_route_address().and_then(|address| parse_urls(&format!("http://{address}:{port}")).ok());
    Ok(found.unwrap_or(urls))
}

/// Whether [`advertised_urls`] has put `advertised` in place of the peer URLs in the settings.
pub(crate) fn is_peer_url_replaced(settings: &Settings, advertised: &[MemberUrl]) -> bool {
    urls_flag(settings, PEER_FLAG).is_ok_and(|given| given != advertised)
}

/// The port of a URL, unless that is a Unix socket.
pub(crate) fn tcp_port(url: &MemberUrl) -> Option<u16> {
    url.address().rsplit(':').next().filter(|_| !url.scheme().is_file())?.parse().ok()
}

const PEER_FLAG: &str = "initial-advertise-peer-urls";

/// All addresses of IPv4.
const ANY_ADDRESS: &str = "0.0.0.0";

/// This machine's address on its default route, if it has one. Nothing is sent.
fn default_route_address() -> Option<IpAddr> {
    // An address for documentation (RFC 5737), which is never local.
    const TEST_NET_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((TEST_NET_ADDRESS, 9)).ok()?;
    socket.local_addr().ok().map(|address| address.ip()).filter(|address| !address.is_unspecified())
}

/// Whether other machines can connect to a listener at `url`.
pub(crate) fn admits_other_machines(url: &MemberUrl) -> bool {
    membership::is_wildcard(url) || !membership::is_loopback(url)
}
