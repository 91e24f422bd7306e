//! Binds the listeners of a member: TCP and Unix sockets.
//!
//! INVARIANT: a file is removed only if it is a socket on which nobody listens.

use std::fs::Permissions;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tls::{Listener, Server};
use tokio::net::{TcpListener, TcpSocket, UnixListener, lookup_host};
use types::MemberUrl;

/// Length of the accept queue. The kernel may have a lower limit.
const BACKLOG_MAX: u32 = 4096;

/// After this much silence, the kernel asks whether the client still exists, and then again at this interval. Without that,
/// a client that vanished while it was waiting for an event would hold its connection forever. The same time as in etcd.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// A listener could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {url} (--{flag}): {source}; {hint}")]
pub struct ListenError {
    url: String,
    flag: &'static str,
    #[source]
    source: io::Error,
    hint: &'static str,
}

impl ListenError {
    fn new(url: &MemberUrl, flag: &'static str, source: io::Error) -> Self {
        Self { url: url.to_string(), flag, hint: bind_error_hint(&source), source }
    }

    /// `url` cannot be bound, because this process also listens on `other`.
    pub(super) fn overlap(url: &MemberUrl, flag: &'static str, other: &MemberUrl, other_flag: &str) -> Self {
        let source = io::Error::other(format!("it overlaps with {other} (--{other_flag})"));
        Self {
            hint: "remove one of the two URLs, or give it a port of its own",
            ..Self::new(url, flag, source)
        }
    }
}

fn bind_error_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "stop the process that uses this port (`ss -ltnp` shows it), or use another URL"
        }
        io::ErrorKind::AddrNotAvailable => {
            "use an address of this machine (`ip address` shows them), or 0.0.0.0 for all"
        }
        io::ErrorKind::PermissionDenied => {
            "use a port above 1023, or a socket file in a directory that this user can write to"
        }
        _ => "use another URL",
    }
}

/// A bound socket.
#[derive(Debug)]
pub struct BoundListener<L = TcpListener> {
    /// The socket.
    pub listener: L,
    /// Whether its URL is https.
    pub is_tls: bool,
}

/// A socket with its TLS configuration.
#[derive(Debug)]
pub struct Port<L = TcpListener> {
    /// The socket.
    pub listener: L,
    /// The TLS configuration of an https URL.
    pub tls: Option<Arc<Server>>,
}

/// Binds all URLs, or fails. `flag` names the flag for error messages.
pub async fn listen(
    urls: &[MemberUrl],
    flag: &'static str,
    reuse_port: bool,
) -> Result<Vec<BoundListener>, ListenError> {
    let mut listeners = Vec::with_capacity(urls.len());
    for url in urls {
        let bound = bind(url.address(), reuse_port).await;
        let listener = bound.map_err(|source| ListenError::new(url, flag, source))?;
        listeners.push(BoundListener { listener, is_tls: url.scheme().is_tls() });
    }
    Ok(listeners)
}

/// Like [`listen`], and also accepts Unix sockets: `unix://name` is relative to the working directory, and
/// `unix:///path` is absolute.
pub async fn listen_to_clients(
    urls: &[MemberUrl],
    flag: &'static str,
    reuse_port: bool,
) -> Result<Vec<BoundListener<Listener>>, ListenError> {
    let mut listeners = Vec::with_capacity(urls.len());
    for url in urls {
        let bound = if url.scheme().is_file() {
            bind_unix(&socket_path(url)).map(Listener::Unix)
        } else {
            bind(url.address(), reuse_port).await.map(Listener::Tcp)
        };
        let listener = bound.map_err(|source| ListenError::new(url, flag, source))?;
        listeners.push(BoundListener { listener, is_tls: url.scheme().is_tls() });
    }
    Ok(listeners)
}

/// The socket file of a `unix` URL: as in etcd, everything after the scheme.
pub fn socket_path(url: &MemberUrl) -> PathBuf {
    let text = url.to_string();
    PathBuf::from(text.split_once("://").map_or(text.as_str(), |(_, file)| file))
}

/// Adds the TLS configuration to the listeners with https URLs.
///
/// # Panics
/// If there is an https listener and no TLS configuration. That is a bug: https URLs are rejected earlier without one.
pub fn ports<L>(listening: Vec<BoundListener<L>>, tls: Option<&Arc<Server>>) -> Vec<Port<L>> {
    let port = |BoundListener { listener, is_tls }| {
        let tls = tls.filter(|_| is_tls).cloned();
        assert!(tls.is_some() == is_tls, "an https listener without TLS");
        Port { listener, tls }
    };
    listening.into_iter().map(port).collect()
}

fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    // A member that was killed leaves its socket file behind, which would prevent binding.
    let is_socket = path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket());
    if is_socket && std::os::unix::net::UnixStream::connect(path).is_err() {
        std::fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    // Whatever the umask is, the user's group can connect.
    std::fs::set_permissions(path, Permissions::from_mode(0o660))?;
    Ok(listener)
}

/// Resolves `localhost` on systems without an entry for it in `/etc/hosts`, such as minimal Debian images.
fn resolve_localhost(address: &str) -> Option<SocketAddr> {
    let port = address.strip_prefix("localhost:")?.parse().ok()?;
    Some((Ipv4Addr::LOCALHOST, port).into())
}

/// The address to bind, of those that a lookup has found. `localhost` may have several. As in Go, the first IPv4 address is used.
pub(super) fn choose_address(
    address: &str,
    lookup: io::Result<impl Iterator<Item = SocketAddr>>,
) -> io::Result<SocketAddr> {
    let addresses = match lookup {
        Ok(found) => found.collect(),
        Err(error) => vec![resolve_localhost(address).ok_or(error)?],
    };
    let address = addresses.iter().find(|address| address.is_ipv4()).or(addresses.first());
    address.copied().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the host name has no address"))
}

/// As in Go, 0.0.0.0 means all addresses, also those of IPv6 if the system has it.
async fn bind(address: &str, reuse_port: bool) -> io::Result<TcpListener> {
    let address = choose_address(address, lookup_host(address).await)?;
    if address.ip() == Ipv4Addr::UNSPECIFIED {
        match bind_tcp((Ipv6Addr::UNSPECIFIED, address.port()).into(), reuse_port) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {}
            bound => return bound,
        }
    }
    bind_tcp(address, reuse_port)
}

fn bind_tcp(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() && address.ip().is_unspecified() {
        SockRef::from(&socket).set_only_v6(false)?;
    }
    // Allows a restart while connections of the previous process are in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    if reuse_port {
        socket.set_reuseport(true)?;
    }
    // The accepted connections inherit this.
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
    socket.bind(address)?;
    socket.listen(BACKLOG_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_resolves_without_etc_hosts() {
        assert_eq!(resolve_localhost("localhost:2379"), Some(([127, 0, 0, 1], 2379).into()));
        assert_eq!([resolve_localhost("example.com:2379"), resolve_localhost("localhost:x")], [None, None]);
    }

    #[tokio::test]
    async fn wildcard_address_also_accepts_ipv6() {
        let listener = bind("0.0.0.0:0", false).await.expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        let has_ipv6 = std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
        let connected = tokio::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await;
        assert!(connected.is_ok(), "{connected:?}");
        let connected = tokio::net::TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await;
        assert_eq!(connected.is_ok(), has_ipv6, "{connected:?}");
    }

    #[tokio::test]
    async fn accepted_connections_have_tcp_keepalive() {
        let listener = bind("127.0.0.1:0", false).await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let (client, accepted) = tokio::join!(tokio::net::TcpStream::connect(address), listener.accept());
        let (accepted, _) = accepted.expect("connected");
        let socket = SockRef::from(&accepted);
        assert_eq!(socket.keepalive().ok(), Some(true));
        assert_eq!(socket.tcp_keepalive_time().ok(), Some(KEEPALIVE));
        drop(client);
    }
}
