//! Serves the peer ports until the member does.

use std::convert::Infallible;
use std::sync::Arc;

use gateway::Listener;
use startup::peer_port::{self, RouteHandler, Socket};

use crate::runtime::listen::Port;

/// Says on these listeners that this member is starting, and which version it has, until the future is dropped.
pub async fn serve(ports: &[Port]) {
    let sockets: Vec<_> = ports.iter().map(|port| (Socket::Tcp(&port.listener), port.tls.clone())).collect();
    peer_port::serve(&sockets, Arc::new(|_| None)).await;
}

/// Like [`serve`], with further routes.
pub(crate) async fn serve_with_routes(ports: &[Port<Listener>], routes: RouteHandler) -> Infallible {
    let sockets = ports.iter().map(|port| match &port.listener {
        Listener::Tcp(listener) => (Socket::Tcp(listener), port.tls.clone()),
        Listener::Unix(listener) => (Socket::Unix(listener), port.tls.clone()),
    });
    peer_port::serve(&sockets.collect::<Vec<_>>(), routes).await
}
