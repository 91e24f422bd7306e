//! The sockets that a process binds for its URLs, and whether two of them overlap.
//!
//! INVARIANT: an overlap is an error only if the second bind would fail.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use types::{MemberUrl, Scheme};

use crate::config::Config;
use crate::runtime::listen::{ListenError, choose_address, socket_path};

/// The URLs of one process that each get a socket, with their flags, in the order in which they are bound.
pub(crate) struct ListenerPlan {
    urls: Vec<(&'static str, MemberUrl)>,
    reuse_port: bool,
}

impl ListenerPlan {
    pub(crate) fn of_member(config: &Config) -> Self {
        Self::new(
            config,
            [
                ("listen-peer-urls", config.listen_peer_urls.clone()),
                ("listen-client-urls", merge_twins(&config.listen_client_urls)),
                ("listen-client-http-urls", merge_twins(&config.listen_client_http_urls)),
                ("listen-metrics-urls", config.listen_metrics_urls.clone()),
            ],
        )
    }

    pub(crate) fn of_v2_proxy(config: &Config) -> Self {
        Self::new(
            config,
            [
                ("listen-client-urls", config.listen_client_urls.clone()),
                ("listen-client-http-urls", config.listen_client_http_urls.clone()),
                ("listen-metrics-urls", config.listen_metrics_urls.clone()),
            ],
        )
    }

    fn new(config: &Config, flags: impl IntoIterator<Item = (&'static str, Vec<MemberUrl>)>) -> Self {
        let urls = flags.into_iter().flat_map(|(flag, urls)| urls.into_iter().map(move |url| (flag, url)));
        Self { urls: urls.collect(), reuse_port: config.socket_reuse_port }
    }

    /// Fails if a socket could not be bound because of an earlier one. The kernel's error would look as if another process had it.
    pub(crate) fn check_overlaps(&self) -> Result<(), ListenError> {
        for (at, (flag, url)) in self.urls.iter().enumerate() {
            if let Some((other_flag, other)) =
                self.urls[..at].iter().find(|(_, other)| self.overlap(url, other))
            {
                return Err(ListenError::overlap(url, flag, other, other_flag));
            }
        }
        Ok(())
    }

    /// A warning for each Unix socket that cannot be created now. A service manager may create its directory at the start.
    pub(crate) fn socket_warnings(&self) -> impl Iterator<Item = String> {
        self.urls.iter().filter(|(_, url)| url.scheme().is_file()).filter_map(|(flag, url)| {
            let error = startup::check_writable(&socket_path(url)).err()?;
            Some(format!("the socket {url} (--{flag}) cannot be created now: {error}"))
        })
    }

    fn overlap(&self, one: &MemberUrl, other: &MemberUrl) -> bool {
        if one.scheme().is_file() && other.scheme().is_file() {
            return socket_file(one) == socket_file(other);
        }
        let Some((one, other)) = tcp_address(one).zip(tcp_address(other)) else { return false };
        // Either wildcard takes the port for IPv4 and IPv6.
        let ips = [one, other].map(|address| address.ip().to_canonical());
        let shares_ip = ips[0] == ips[1] || ips.iter().any(IpAddr::is_unspecified);
        !self.reuse_port && shares_ip && one.port() == other.port() && one.port() != 0
    }
}

/// Whether `urls` also has the address of `url` with this scheme.
pub(crate) fn has_twin(urls: &[MemberUrl], url: &MemberUrl, scheme: Scheme) -> bool {
    !url.scheme().is_file()
        && urls.iter().any(|other| other.scheme() == scheme && other.address() == url.address())
}

/// The client URLs that get a socket. As in etcd, one port serves http and https if both are listed.
pub(crate) fn merge_twins(urls: &[MemberUrl]) -> Vec<MemberUrl> {
    urls.iter().filter(|url| url.scheme().is_tls() || !has_twin(urls, url, Scheme::Https)).cloned().collect()
}

fn tcp_address(url: &MemberUrl) -> Option<SocketAddr> {
    let address = (!url.scheme().is_file()).then(|| url.address())?;
    choose_address(address, address.to_socket_addrs()).ok()
}

/// The file of a Unix socket, spelled in one way if its directory exists.
fn socket_file(url: &MemberUrl) -> std::path::PathBuf {
    let path = socket_path(url);
    let path = std::path::absolute(&path).unwrap_or(path);
    let resolved = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    resolved().unwrap_or(path)
}
