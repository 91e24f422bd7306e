//! A TCP or Unix socket, with or without TLS.

use std::io;

use tls::{ClientStream, ServerStream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// See the module documentation.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {
    /// The underlying TCP socket, if there is one.
    fn as_tcp_stream(&self) -> Option<&TcpStream>;
}

impl Socket for TcpStream {
    fn as_tcp_stream(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

impl Socket for UnixStream {
    fn as_tcp_stream(&self) -> Option<&TcpStream> {
        None
    }
}

impl<S: Socket> Socket for ClientStream<S> {
    fn as_tcp_stream(&self) -> Option<&TcpStream> {
        self.get_ref().0.as_tcp_stream()
    }
}

impl<S: Socket> Socket for ServerStream<S> {
    fn as_tcp_stream(&self) -> Option<&TcpStream> {
        self.get_ref().0.as_tcp_stream()
    }
}

/// A listening socket.
pub(crate) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

/// A standard socket, because the listener may belong to another runtime than the connection.
pub(crate) enum AcceptedSocket {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

impl Listener {
    pub(crate) async fn accept(&self) -> io::Result<AcceptedSocket> {
        match self {
            Self::Tcp(listener) => listener.accept().await?.0.into_std().map(AcceptedSocket::Tcp),
            Self::Unix(listener) => listener.accept().await?.0.into_std().map(AcceptedSocket::Unix),
        }
    }
}
