//! Listeners for client connections: TCP and Unix sockets.
//!
//! Access to a Unix socket is controlled by the permissions of its directory.

use std::io;
use std::net::TcpStream as StdTcp;
use std::os::unix::net::UnixStream as StdUnix;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};

/// A listener for client connections.
#[derive(Debug)]
pub enum Listener {
    /// A TCP listener.
    Tcp(TcpListener),
    /// A Unix socket.
    Unix(UnixListener),
}

/// An accepted connection that is not registered with the runtime that will serve it.
pub(crate) enum AcceptedSocket {
    Tcp(StdTcp),
    Unix(StdUnix),
}

impl Listener {
    /// Accepts the next connection. The outer error is the listener's, the inner one belongs to the connection.
    pub(crate) async fn accept(&self) -> io::Result<io::Result<AcceptedSocket>> {
        Ok(match self {
            Self::Tcp(listener) => listener.accept().await?.0.into_std().map(AcceptedSocket::Tcp),
            Self::Unix(listener) => listener.accept().await?.0.into_std().map(AcceptedSocket::Unix),
        })
    }
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

/// A TCP or Unix connection, with or without TLS. With one type for all, hyper and h2 are compiled once.
pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}
