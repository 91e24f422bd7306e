//! Serves the peer ports until the member does.

use std::convert::Infallible;

use startup::peer_port::{self, RouteHandler};
use tls::{Listener, ListenerRef};

use crate::runtime::listen::Port;

/// Says on these listeners that this member is starting, and which version it has, and serves `routes`, until the future is
/// dropped.
pub(crate) async fn serve(ports: &[Port<Listener>], routes: RouteHandler) -> Infallible {
    let sockets = ports.iter().map(|port| match &port.listener {
        Listener::Tcp(listener) => (ListenerRef::Tcp(listener), port.tls.clone()),
        Listener::Unix(listener) => (ListenerRef::Unix(listener), port.tls.clone()),
    });
    peer_port::serve(&sockets.collect::<Vec<_>>(), routes).await
}
