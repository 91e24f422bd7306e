//! Accepts connections on TCP and Unix sockets, and performs their handshakes. Each caller limits their number itself.
//!
//! Access to a Unix socket is controlled by the permissions of its directory.

use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, TcpStream as StdTcp};
use std::os::unix::net::UnixStream as StdUnix;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use net::Socket;
use stdx::BoxFuture;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_util::either::Either;
use tracing::{debug, warn};

use crate::{PortKind, Server, Session};

/// The pause after a failed accept, which usually means too few file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Completes when the certificate of the other side is revoked, or its CA is removed.
pub type CertRevokedFuture = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// A listening socket.
#[derive(Debug)]
pub enum Listener {
    /// A TCP listener.
    Tcp(TcpListener),
    /// A Unix socket.
    Unix(UnixListener),
}

/// A listening socket that somebody else owns.
#[derive(Clone, Copy, Debug)]
pub enum ListenerRef<'a> {
    /// On a TCP port.
    Tcp(&'a TcpListener),
    /// On a file.
    Unix(&'a UnixListener),
}

/// A connection that belongs to no runtime yet, so that any thread can serve it.
#[derive(Debug)]
pub struct AcceptedSocket(Either<StdTcp, StdUnix>);

/// A connection after its handshake, if it has one.
pub struct OpenSocket {
    /// Its plain text.
    pub stream: Box<dyn Socket>,
    /// Whether the client has shown a certificate.
    pub has_certificate: bool,
    /// The connection must be closed when this completes. `None` without TLS.
    pub revoked: Option<CertRevokedFuture>,
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl Listener {
    /// Like [`accept_any`] for this listener alone.
    pub async fn accept(&self, kind: PortKind) -> AcceptedSocket {
        let listener = match self {
            Self::Tcp(listener) => ListenerRef::Tcp(listener),
            Self::Unix(listener) => ListenerRef::Unix(listener),
        };
        accept_any(&[listener], kind).await.1
    }

    /// The connections that the kernel has queued, without waiting for more. Dropping the result closes the listener.
    pub fn into_queued(self) -> impl Iterator<Item = AcceptedSocket> {
        // tokio would not ask the kernel until its event loop has seen a connection.
        let listener = match self {
            Self::Tcp(port) => port.into_std().map(Either::Left),
            Self::Unix(file) => file.into_std().map(Either::Right),
        };
        std::iter::from_fn(move || {
            let accepted = match listener.as_ref().ok()? {
                Either::Left(port) => {
                    port.accept().and_then(|(new, _)| new.set_nonblocking(true).map(|()| Either::Left(new)))
                }
                Either::Right(file) => {
                    file.accept().and_then(|(new, _)| new.set_nonblocking(true).map(|()| Either::Right(new)))
                }
            };
            accepted.ok().map(AcceptedSocket)
        })
    }
}

impl ListenerRef<'_> {
    /// The outer error is the listener's, and the inner one belongs to the connection.
    fn poll_accept(self, context: &mut Context<'_>) -> Poll<io::Result<io::Result<Either<StdTcp, StdUnix>>>> {
        match self {
            Self::Tcp(port) => port.poll_accept(context).map_ok(|(new, _)| new.into_std().map(Either::Left)),
            Self::Unix(file) => {
                file.poll_accept(context).map_ok(|(new, _)| new.into_std().map(Either::Right))
            }
        }
    }
}

/// Waits for the next connection, and returns the position of its listener. After a failure, it logs, pauses and goes on.
pub async fn accept_any(listeners: &[ListenerRef<'_>], kind: PortKind) -> (usize, AcceptedSocket) {
    loop {
        let next = poll_fn(|context| {
            let mut polled = (0..listeners.len())
                .map(|at| listeners[at].poll_accept(context).map(|accepted| (at, accepted)));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        match next.await {
            (at, Ok(Ok(socket))) => return (at, AcceptedSocket(socket)),
            (_, Ok(Err(error))) => debug!(%error, "the connection was closed immediately"),
            (_, Err(error)) => {
                if kind == PortKind::Peer {
                    warn!(%error, "cannot accept a peer connection");
                } else {
                    warn!(%error, "cannot accept a connection");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

impl AcceptedSocket {
    /// The address of a TCP client that is still connected. One that uses IPv4 has such an address also at a listener for IPv6.
    pub fn remote_address(&self) -> Option<SocketAddr> {
        let Either::Left(socket) = &self.0 else { return None };
        socket.peer_addr().ok().map(|remote| SocketAddr::new(remote.ip().to_canonical(), remote.port()))
    }

    /// Whether it has come through a Unix socket.
    pub fn is_unix(&self) -> bool {
        matches!(self.0, Either::Right(_))
    }

    /// Gives it to the current runtime. `None` if it has ended.
    pub fn register(self) -> Option<Either<TcpStream, UnixStream>> {
        let registered = match self.0 {
            Either::Left(socket) => {
                socket.set_nodelay(true).and_then(|()| TcpStream::from_std(socket)).map(Either::Left)
            }
            Either::Right(socket) => UnixStream::from_std(socket).map(Either::Right),
        };
        registered.inspect_err(|error| debug!(%error, "the connection was closed immediately")).ok()
    }

    /// Registers it, and performs the handshake if `tls` is given. `None` if it has ended or was rejected, which is logged.
    pub async fn open(self, tls: Option<&Server>) -> Option<OpenSocket> {
        match (self.register()?, tls) {
            (Either::Left(socket), None) => Some(OpenSocket::plain(socket)),
            (Either::Right(socket), None) => Some(OpenSocket::plain(socket)),
            (socket, Some(tls)) => OpenSocket::handshake(socket, tls).await,
        }
    }
}

impl OpenSocket {
    fn plain(socket: impl Socket + 'static) -> Self {
        Self { stream: Box::new(socket), has_certificate: false, revoked: None }
    }

    /// Boxed, so that an open connection needs no memory for it.
    fn handshake(socket: Either<TcpStream, UnixStream>, tls: &Server) -> BoxFuture<'_, Option<Self>> {
        Box::pin(async move {
            Some(match socket {
                Either::Left(socket) => Self::encrypted(tls.accept(socket).await?, tls),
                Either::Right(socket) => Self::encrypted(tls.accept_unix(socket).await?, tls),
            })
        })
    }

    fn encrypted(Session { stream, .. }: Session<impl Socket + 'static>, tls: &Server) -> Self {
        Self {
            has_certificate: stream.get_ref().1.peer_certificates().is_some(),
            revoked: Some(Box::pin(tls.wait_revoked(&stream))),
            stream: Box::new(stream),
        }
    }

    /// Runs `serve` until it ends, or until the client's certificate is revoked.
    pub async fn serve_until_revoked<F: Future<Output = ()>>(self, serve: impl FnOnce(Box<dyn Socket>) -> F) {
        let revoked = self.revoked.unwrap_or_else(|| Box::pin(std::future::pending()));
        tokio::select! {
            () = serve(self.stream) => {}
            () = revoked => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn connection_is_reported_with_its_listener_and_its_address() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("socket");
        let (port, file) = (TcpListener::bind("127.0.0.1:0").await?, UnixListener::bind(&path)?);
        let listeners = [ListenerRef::Tcp(&port), ListenerRef::Unix(&file)];

        UnixStream::connect(&path).await?.write_u8(7).await?;
        let (at, accepted) = accept_any(&listeners, PortKind::Client).await;
        assert_eq!((at, accepted.remote_address()), (1, None));
        assert_eq!(accepted.open(None).await.expect("it opens").stream.read_u8().await?, 7);

        let client = TcpStream::connect(port.local_addr()?).await?;
        let (at, accepted) = accept_any(&listeners, PortKind::Client).await;
        assert_eq!((at, accepted.remote_address()), (0, Some(client.local_addr()?)));
        let socket = accepted.open(None).await.expect("it opens");
        assert!(socket.stream.as_tcp_stream().expect("it uses TCP").nodelay()?);
        Ok(())
    }
}
