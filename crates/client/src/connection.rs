//! A connection to one endpoint.
//!
//! INVARIANT: if a broken connection returns a request unsent, it was not sent.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use net::ProgressSocket;
use socket2::{SockRef, TcpKeepalive};
use stdx::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::io::InspectReader;
use tonic::body::Body;

use crate::Config;
use crate::endpoint::{Address, Endpoint};
use crate::error::{ConnectionError, Failure, FailureKind};

/// The transport of a connection.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Transport for S {}

/// The HTTP/2 flow control window for each stream and for the connection, in bytes. Large enough for large responses.
const WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// The minimum interval of keepalive pings. Members close connections with more frequent ones; Go's client has the same
/// minimum.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// An HTTP/2 connection, which may have been closed.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    sender: http2::SendRequest<Body>,
}

impl Connection {
    /// Opens a connection.
    pub(crate) fn open<'a>(
        endpoint: &'a Endpoint,
        config: &'a Config,
    ) -> BoxFuture<'a, Result<Self, Failure>> {
        Box::pin(async move { Ok(Self { sender: open_http2(endpoint, config, |_| ()).await? }) })
    }

    /// Whether the connection accepts requests.
    pub(crate) fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }
}

/// Opens an HTTP/2 connection to a member that answers. `tune` can change the settings.
pub async fn open_http2<B>(
    endpoint: &Endpoint,
    config: &Config,
    tune: impl FnOnce(&mut http2::Builder<TokioExecutor>),
) -> Result<http2::SendRequest<B>, Failure>
where
    B: hyper::body::Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + Unpin + 'static,
{
    let handshake = async {
        let (stream, ping_timer) = ProgressSocket::new(open(endpoint, config, Protocol::Grpc).await?);
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(ping_timer)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        if !config.keepalive_time.is_zero() {
            builder
                .keep_alive_interval(config.keepalive_time.max(PING_INTERVAL_MIN))
                .keep_alive_timeout(config.keepalive_timeout)
                .keep_alive_while_idle(false);
        }
        tune(&mut builder);
        let (notify, first_read) = oneshot::channel();
        let mut notify = Some(notify);
        let stream = TokioIo::new(InspectReader::new(stream, move |bytes: &[u8]| {
            if let Some(notify) = notify.take_if(|_| !bytes.is_empty()) {
                // The receiver is gone after a timeout.
                let _ = notify.send(());
            }
        }));
        let (sender, connection) =
            builder.handshake(stream).await.map_err(|error| Failure::of_root_cause(&error))?;
        // If the connection fails, the pending requests return the error.
        tokio::spawn(async move { drop(connection.await) });
        // The kernel also accepts connections for a process that hangs. But a member sends its settings first.
        let settings = with_dial_timeout(config, async { Ok(first_read.await) }).await;
        let settings = settings.map_err(|error| Failure::of_connect(&error))?;
        settings.map_err(|_| Failure::new(FailureKind::Closed, "connect: the connection was closed"))?;
        Ok(sender)
    };
    Box::pin(handshake).await
}

/// Opens the transport for HTTP/1.
pub async fn open_http1(endpoint: &Endpoint, config: &Config) -> Result<Box<dyn Transport>, Failure> {
    open(endpoint, config, Protocol::Http1).await
}

/// Opens the socket of an endpoint, without TLS whatever its scheme is.
pub async fn open_socket(endpoint: &Endpoint, config: &Config) -> Result<Box<dyn Transport>, Failure> {
    open(endpoint, config, Protocol::Opaque).await
}

async fn open(
    endpoint: &Endpoint,
    config: &Config,
    protocol: Protocol,
) -> Result<Box<dyn Transport>, Failure> {
    prefetch_dns(endpoint).await;
    connect_transport(endpoint, config, protocol).await.map_err(|error| Failure::of_connect(&error))
}

/// Limits one step of opening a connection: TCP, TLS or the member's first frame. Each takes a round trip of its own.
async fn with_dial_timeout<T>(config: &Config, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let within = config.dial_timeout;
    if within.is_zero() {
        return step.await;
    }
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {within:?}"));
    timeout(within, step).await.map_err(late)?
}

/// The protocol on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    /// gRPC over HTTP/2.
    Grpc,
    /// HTTP/1.1.
    Http1,
    /// Forwarded bytes, which may be TLS.
    Opaque,
}

/// When the kernel first checks a silent connection, and then at which interval. The same as in etcdctl.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// Whether something accepts connections at this endpoint, within `time_max`.
pub async fn is_listening(endpoint: &Endpoint, time_max: Duration) -> bool {
    prefetch_dns(endpoint).await;
    let opened = async {
        match endpoint.address() {
            Address::Tcp(host) => net::connect(host).await.map(drop),
            Address::Unix(path) => UnixStream::connect(path).await.map(drop),
        }
    };
    timeout(time_max, opened).await.is_ok_and(|opened| opened.is_ok())
}

/// Looks up the host of an endpoint, so that this does not count towards the time for connecting.
pub(crate) async fn prefetch_dns(endpoint: &Endpoint) {
    if let Address::Tcp(_) = endpoint.address() {
        net::prefetch(endpoint.host()).await;
    }
}

/// Opens the transport to an endpoint.
fn connect_transport<'a>(
    endpoint: &'a Endpoint,
    config: &'a Config,
    protocol: Protocol,
) -> BoxFuture<'a, io::Result<Box<dyn Transport>>> {
    Box::pin(async move {
        let socket: Box<dyn Transport> = match endpoint.address() {
            Address::Tcp(host) => {
                let socket = with_dial_timeout(config, net::connect(host)).await?;
                socket.set_nodelay(true)?;
                // Otherwise, a client that only waits would not notice that the machine of the member is gone.
                let keepalive = TcpKeepalive::new().with_time(TCP_KEEPALIVE).with_interval(TCP_KEEPALIVE);
                SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
                Box::new(socket)
            }
            Address::Unix(path) => Box::new(with_dial_timeout(config, UnixStream::connect(path)).await?),
        };
        if protocol == Protocol::Opaque || !endpoint.is_secure(config.prefers_tls) {
            return Ok(socket);
        }
        let Some(tls) = &config.tls else { return Err(io::Error::other("TLS is not configured")) };
        let tls = if protocol == Protocol::Grpc { &tls.grpc } else { &tls.http1 };
        let handshake = async { Ok(tls.connect_stream(endpoint.host(), socket).await?) };
        let stream = with_dial_timeout(config, handshake).await?;
        let revoked = Box::pin(tls.wait_revoked(&stream));
        Ok(Box::new(tls::RevocableStream::new(stream, revoked)))
    })
}

impl tower::Service<http::Request<Body>> for Connection {
    type Response = http::Response<Incoming>;
    type Error = ConnectionError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, ConnectionError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        self.sender
            .poll_ready(context)
            .map_err(|cause| ConnectionError { sent: false, cause: Arc::new(cause) })
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let sending = self.sender.try_send_request(request);
        Box::pin(async move {
            sending.await.map_err(|mut error| {
                let sent = error.take_message().is_none();
                ConnectionError { sent, cause: Arc::new(error.into_error()) }
            })
        })
    }
}
