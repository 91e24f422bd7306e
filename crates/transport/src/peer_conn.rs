//! A connection between members, with TLS if the URL asks for it.
//!
//! INVARIANT: if the other side stops acknowledging data, the kernel closes the connection after a limited time.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http::Uri;
use net::Socket;
use socket2::SockRef;
use tls::{CertRevokedFuture, Client};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::config::handshake_timeout;

/// The first bytes of an HTTP/2 connection, which distinguish it from HTTP/1.
const HTTP2_PREFACE: &[u8] = b"PRI ";

static LOCAL_ADDRESS: OnceLock<IpAddr> = OnceLock::new();

/// From now on, this process connects to other members from `address`. Only the first call counts.
pub fn set_local_address(address: IpAddr) {
    LOCAL_ADDRESS.get_or_init(|| address);
}

/// The address in a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    /// Host and port.
    pub(crate) authority: String,
    /// Whether it is https or unixs.
    pub(crate) is_tls: bool,
    /// Whether the authority is the name of a Unix socket in the working directory, as in etcd.
    pub(crate) is_unix: bool,
}

/// Why a URL is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// Not a URL with a host and a port.
    #[error("`{0}` is not a URL with a host and a port")]
    Malformed(String),
    /// An unsupported scheme.
    #[error("`{0}`: only http, https, unix and unixs are supported between members")]
    Scheme(String),
}

impl Address {
    /// Parses `scheme://host:port`. A path is ignored.
    pub(crate) fn parse(url: &str) -> Result<Self, AddressError> {
        let malformed = || AddressError::Malformed(url.to_owned());
        let uri: Uri = url.parse().map_err(|_| malformed())?;
        let (is_tls, is_unix) = match uri.scheme_str() {
            Some("http") => (false, false),
            Some("https") => (true, false),
            Some("unix") => (false, true),
            Some("unixs") => (true, true),
            Some(_) => return Err(AddressError::Scheme(url.to_owned())),
            None => return Err(malformed()),
        };
        let authority =
            uri.authority().filter(|authority| !authority.host().is_empty()).ok_or_else(malformed)?;
        let port = authority.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let authority = if is_unix { authority.to_string() } else { format!("{}:{port}", authority.host()) };
        Ok(Self { authority, is_tls, is_unix })
    }

    /// The host, with an IPv6 address in brackets.
    pub(crate) fn host(&self) -> &str {
        self.authority.rsplit_once(':').map_or(&self.authority, |(host, _)| host)
    }

    /// The scheme of the URL.
    pub(crate) fn scheme(&self) -> &'static str {
        match (self.is_unix, self.is_tls) {
            (false, false) => "http",
            (false, true) => "https",
            (true, false) => "unix",
            (true, true) => "unixs",
        }
    }
}

/// The number of transferred bytes.
#[derive(Debug, Default)]
pub(crate) struct ByteCounters {
    bytes_read: AtomicU64,
    bytes_written: AtomicU64,
}

impl ByteCounters {
    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }

    pub(crate) fn bytes_written(&self) -> u64 {
        self.bytes_written.load(Ordering::Relaxed)
    }
}

/// A connection.
pub(crate) struct PeerConn {
    socket: Box<dyn Socket>,
    /// Completes when the other side's certificate is revoked. Then reads fail.
    revoked: Option<CertRevokedFuture>,
    /// Data that was read to detect the protocol, and is not consumed yet.
    peeked: Bytes,
    counters: Arc<ByteCounters>,
}

impl PeerConn {
    /// Connects to `address` within `time_max`, after which TLS has [its own limit](handshake_timeout). `tls` is needed for https. The connection is closed if sent data is not
    /// acknowledged for `peer_timeout`.
    pub(crate) async fn dial(
        address: &Address,
        tls: Option<&Client>,
        time_max: Duration,
        peer_timeout: Duration,
    ) -> io::Result<Self> {
        let handshake_max = handshake_timeout(time_max);
        if address.is_unix {
            let socket = within(time_max, "connection", UnixStream::connect(&address.authority)).await?;
            return within(
                handshake_max,
                "TLS handshake",
                Self::start_tls(socket, address, tls, peer_timeout),
            )
            .await;
        }
        let connecting = net::connect_from(LOCAL_ADDRESS.get().copied(), &address.authority);
        let socket = within(time_max, "connection", connecting).await?;
        socket.set_nodelay(true)?;
        within(handshake_max, "TLS handshake", Self::start_tls(socket, address, tls, peer_timeout)).await
    }

    async fn start_tls(
        socket: impl Socket + 'static,
        address: &Address,
        tls: Option<&Client>,
        peer_timeout: Duration,
    ) -> io::Result<Self> {
        if !address.is_tls {
            return Self::new(Box::new(socket), None, peer_timeout);
        }
        let tls = tls.ok_or_else(|| io::Error::other("TLS for peer connections is not configured"))?;
        let stream = tls.connect_stream(address.host(), socket).await?;
        let revoked = Box::pin(tls.wait_revoked(&stream));
        Self::new(Box::new(stream), Some(revoked), peer_timeout)
    }

    pub(crate) fn new(
        socket: Box<dyn Socket>,
        revoked: Option<CertRevokedFuture>,
        peer_timeout: Duration,
    ) -> io::Result<Self> {
        let conn = Self { socket, revoked, peeked: Bytes::new(), counters: Arc::default() };
        conn.set_tcp_user_timeout(peer_timeout)?;
        Ok(conn)
    }

    /// Closes the connection if sent data is not acknowledged for `peer_timeout`. The kernel's default is a quarter of
    /// an hour, and after a network failure its retries become rare, so a new connection is faster than waiting for
    /// recovery.
    pub(crate) fn set_tcp_user_timeout(&self, peer_timeout: Duration) -> io::Result<()> {
        self.socket
            .as_tcp_stream()
            .map_or(Ok(()), |tcp| SockRef::from(tcp).set_tcp_user_timeout(Some(peer_timeout)))
    }

    /// Another handle of the TCP socket, with which its options can be changed once HTTP/2 owns the connection.
    pub(crate) fn duplicate_tcp_socket(&self) -> io::Result<Option<socket2::Socket>> {
        self.socket.as_tcp_stream().map(|tcp| SockRef::from(tcp).try_clone()).transpose()
    }

    /// The byte counters, which can outlive the connection.
    pub(crate) fn counters(&self) -> &Arc<ByteCounters> {
        &self.counters
    }

    /// Whether the client uses HTTP/2. Waits for its first bytes.
    pub(crate) async fn is_http2(&mut self) -> io::Result<bool> {
        let mut peeked = BytesMut::from(&self.peeked[..]);
        while peeked.len() < HTTP2_PREFACE.len() && HTTP2_PREFACE.starts_with(&peeked) {
            if self.socket.read_buf(&mut peeked).await? == 0 {
                break;
            }
        }
        self.counters.bytes_read.fetch_add(peeked.len() as u64, Ordering::Relaxed);
        self.peeked = peeked.freeze();
        Ok(self.peeked.starts_with(HTTP2_PREFACE))
    }
}

async fn within<T>(
    time_max: Duration,
    what: &str,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no {what} within {time_max:?}"));
    timeout(time_max, step).await.map_err(timed_out)?
}

impl AsyncRead for PeerConn {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.revoked.as_mut().is_some_and(|revoked| revoked.as_mut().poll(context).is_ready()) {
            self.revoked = Some(Box::pin(std::future::ready(())));
            return Poll::Ready(Err(io::Error::other("the certificate of the peer was revoked")));
        }
        if !self.peeked.is_empty() {
            let length = self.peeked.len().min(buffer.remaining());
            buffer.put_slice(&self.peeked[..length]);
            self.peeked.advance(length);
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer)).map_err(tls::with_go_error_message)?;
        let read = buffer.filled().len() - before;
        self.counters.bytes_read.fetch_add(read as u64, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PeerConn {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.socket).poll_write(context, bytes))?;
        self.counters.bytes_written.fetch_add(written as u64, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        chunks: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.socket).poll_write_vectored(context, chunks))?;
        self.counters.bytes_written.fetch_add(written as u64, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_parses_url_or_explains_error() {
        for (url, expect) in [
            ("http://127.0.0.1:2380", Ok("127.0.0.1:2380")),
            ("http://[::1]:2380/", Ok("[::1]:2380")),
            ("http://localhost", Ok("localhost:80")),
            ("https://a:2380", Ok("a:2380")),
            ("https://a", Ok("a:443")),
            (
                "ftp://a:2380",
                Err("`ftp://a:2380`: only http, https, unix and unixs are supported between members"),
            ),
            ("127.0.0.1:2380", Err("`127.0.0.1:2380` is not a URL with a host and a port")),
            ("", Err("`` is not a URL with a host and a port")),
        ] {
            let parsed = Address::parse(url).map(|address| address.authority);
            assert_eq!(
                parsed.as_deref().map_err(ToString::to_string),
                expect.map_err(str::to_owned),
                "{url}"
            );
        }
    }
}
