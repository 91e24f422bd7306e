//! HTTP/1.1 connections to a peer port that are kept open between requests. Each carries one request at a time, so that
//! a long response delays no other.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{Builder, Error, ResponseFuture};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use crate::peer_conn::{Address, PeerConn};

/// A connection is closed if sent data is not acknowledged for this long.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(10);
/// An unused connection is closed after this time, before the other side does so.
const IDLE_TIME_MAX: Duration = Duration::from_secs(20);

/// The connections. Clones share them.
#[derive(Clone)]
pub(crate) struct ConnectionPool {
    send: Arc<dyn Fn(Request<Full<Bytes>>) -> ResponseFuture + Send + Sync>,
    connected: Arc<Notify>,
}

impl ConnectionPool {
    /// Creates a pool whose connections belong to the runtime of `handle`, whichever runtime sends a request.
    pub(crate) fn new(handle: &Handle, tls: Option<tls::Client>, dial_timeout: Duration) -> Self {
        let (runtime, connected) = (handle.clone(), Arc::new(Notify::new()));
        let notifier = Arc::clone(&connected);
        let connector = tower::service_fn(move |uri: Uri| {
            let (tls, notifier) = (tls.clone(), Arc::clone(&notifier));
            let dialing = AbortOnDropHandle::new(runtime.spawn(async move {
                let address = Address::parse(&uri.to_string()).map_err(std::io::Error::other)?;
                PeerConn::dial(&address, tls.as_ref(), dial_timeout, TCP_USER_TIMEOUT).await
            }));
            Box::pin(async move { dialing.await?.map(TokioIo::new).inspect(|_| notifier.notify_one()) })
        });
        let mut builder = Builder::new(RuntimeExecutor(handle.clone()));
        let client = builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIME_MAX).build(connector);
        Self { send: Arc::new(move |request| client.request(request)), connected }
    }

    /// Waits until a new connection is established, which includes TLS.
    pub(crate) async fn connected(&self) {
        self.connected.notified().await;
    }

    /// Sends a request with an absolute URI.
    pub(crate) async fn request(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, Error> {
        (self.send)(request).await
    }
}

impl std::fmt::Debug for ConnectionPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pool")
    }
}

#[derive(Clone)]
struct RuntimeExecutor(Handle);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for RuntimeExecutor {
    fn execute(&self, task: F) {
        self.0.spawn(task);
    }
}

impl Connection for PeerConn {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}
