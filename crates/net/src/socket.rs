//! The common type of all kinds of connections.

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

/// A TCP or Unix socket, with or without TLS. With one type for all, hyper and h2 are compiled once.
pub trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {
    /// The underlying TCP socket, if there is one.
    fn as_tcp_stream(&self) -> Option<&TcpStream>;
}

impl Socket for TcpStream {
    #[inline]
    fn as_tcp_stream(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

impl Socket for UnixStream {
    #[inline]
    fn as_tcp_stream(&self) -> Option<&TcpStream> {
        None
    }
}

impl Socket for Box<dyn Socket> {
    #[inline]
    fn as_tcp_stream(&self) -> Option<&TcpStream> {
        (**self).as_tcp_stream()
    }
}

impl<S: Socket> Socket for tokio_rustls::client::TlsStream<S> {
    fn as_tcp_stream(&self) -> Option<&TcpStream> {
        self.get_ref().0.as_tcp_stream()
    }
}

impl<S: Socket> Socket for tokio_rustls::server::TlsStream<S> {
    fn as_tcp_stream(&self) -> Option<&TcpStream> {
        self.get_ref().0.as_tcp_stream()
    }
}
