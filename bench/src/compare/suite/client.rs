//! A complete gRPC client, for suites that need TLS, large requests or decoded responses.
//!
//! It costs more CPU time than the load generator, so it is used only at fixed rates and for large operations. It never
//! retries, and accepts responses of any size.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::Event;
use rustls::pki_types::ServerName;
use tokio::io::DuplexStream;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_stream::StreamExt as _;
use tonic::Streaming;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codegen::http;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

/// Flow-control windows that do not limit a transfer; Go's client grows its own to this size.
const WINDOW_BYTES: u32 = 16 << 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);

/// One connection to one member.
#[derive(Clone)]
pub(super) struct Client(Channel);

impl Client {
    /// Connects to `authority`, a port of 127.0.0.1.
    pub(super) async fn connect(authority: &str, tls: Option<&TlsConnector>) -> Result<Self> {
        Self::connect_with_timeout(authority, tls, RESPONSE_TIMEOUT).await
    }

    /// The same, with another `timeout` for responses.
    pub(super) async fn connect_with_timeout(
        authority: &str,
        tls: Option<&TlsConnector>,
        timeout: Duration,
    ) -> Result<Self> {
        let endpoint = endpoint(authority, timeout)?;
        let Some(tls) = tls.cloned() else { return Ok(Self(endpoint.connect().await?)) };
        let authority = authority.to_owned();
        let connector = tower::service_fn(move |_| {
            let (tls, authority) = (tls.clone(), authority.clone());
            async move {
                let socket = TcpStream::connect(authority).await?;
                socket.set_nodelay(true)?;
                let name = ServerName::from(socket.peer_addr()?.ip());
                tls.connect(name, socket).await.map(TokioIo::new)
            }
        });
        Ok(Self(endpoint.connect_with_connector(connector).await?))
    }

    /// Uses the stream that `connect` returns as its connection to `authority`.
    pub(super) async fn connect_through<F>(
        authority: &str,
        connect: impl Fn() -> F + Send + 'static,
    ) -> Result<Self>
    where
        F: Future<Output = std::io::Result<DuplexStream>> + Send + 'static,
    {
        let connector = tower::service_fn(move |_| {
            let stream = connect();
            async move { stream.await.map(TokioIo::new) }
        });
        Ok(Self(endpoint(authority, RESPONSE_TIMEOUT)?.connect_with_connector(connector).await?))
    }

    pub(super) fn kv_client(&self) -> KvClient<Channel> {
        KvClient::new(self.0.clone()).max_decoding_message_size(usize::MAX)
    }

    pub(super) fn lease_client(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.0.clone())
    }

    pub(super) fn maintenance_client(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.0.clone()).max_decoding_message_size(usize::MAX)
    }

    /// A client for any method.
    pub(super) fn untyped_client(&self) -> Grpc<Channel> {
        Grpc::new(self.0.clone()).max_decoding_message_size(usize::MAX)
    }

    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        Ok(self.kv_client().range(request).await?.into_inner())
    }

    /// Calls the method `path` with a `body` that is already encoded, and leaves the response unread.
    pub(super) async fn call_encoded(&self, path: &str, body: Bytes) -> Result<http::Response<Body>> {
        let request = http::Request::post(path)
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Body::new(Full::new(body)))?;
        Ok(self.0.clone().oneshot(request).await?)
    }

    /// The current revision, from a linearizable read.
    pub(super) async fn current_revision(&self) -> Result<i64> {
        header_revision(
            self.range(RangeRequest { key: "revision".into(), ..RangeRequest::default() }).await?.header,
        )
    }

    /// Reads the range of `request` in pages of its limit, and passes each page to `on_page`. Without a revision in the
    /// request, that of the first page is used for the others.
    pub(super) async fn range_in_pages(
        &self,
        mut request: RangeRequest,
        mut on_page: impl FnMut(i64, &RangeResponse) -> Result<()>,
    ) -> Result<()> {
        loop {
            let page = self.range(request.clone()).await?;
            if request.revision == 0 {
                request.revision = header_revision(page.header)?;
            }
            on_page(request.revision, &page)?;
            if !page.more {
                return Ok(());
            }
            let last = page.kvs.last().context("an empty page announces more keys")?;
            ensure!(last.key >= request.key, "a page ends before its start");
            request.key = [&last.key[..], b"\0"].concat().into();
        }
    }

    pub(super) async fn grant_lease(&self, ttl: i64) -> Result<i64> {
        Ok(self.lease_client().lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?.into_inner().id)
    }

    pub(super) async fn compact(&self, revision: i64, physical: bool) -> Result<()> {
        self.kv_client().compact(CompactionRequest { revision, physical }).await?;
        Ok(())
    }

    /// Creates a watch on a stream of its own.
    pub(super) async fn watch(&self, create: WatchCreateRequest) -> Result<WatchStream> {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let mut client = WatchClient::new(self.0.clone()).max_decoding_message_size(usize::MAX);
        let mut watch = WatchStream(client.watch(requests).await?.into_inner());
        ensure!(watch.next_response().await?.created, "the watch was not created");
        Ok(watch)
    }
}

fn endpoint(authority: &str, timeout: Duration) -> Result<Endpoint> {
    Ok(Endpoint::from_shared(format!("http://{authority}"))?
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .timeout(timeout))
}

/// A running watch.
pub(super) struct WatchStream(Streaming<WatchResponse>);

impl WatchStream {
    /// The events of the next response.
    pub(super) async fn next_events(&mut self) -> Result<Vec<Event>> {
        Ok(self.next_response().await?.events)
    }

    async fn next_response(&mut self) -> Result<WatchResponse> {
        let response = self.0.message().await?.context("the watch stream ended")?;
        ensure!(!response.canceled, "the watch was canceled: {}", response.cancel_reason);
        Ok(response)
    }
}

pub(super) fn header_revision(header: Option<ResponseHeader>) -> Result<i64> {
    Ok(header.context("a response has no header")?.revision)
}

/// The first key and the end of the range of all keys under `prefix`, which has no slash at its end.
pub(super) fn prefix_range(prefix: &str) -> (Bytes, Bytes) {
    (format!("{prefix}/").into(), format!("{prefix}0").into())
}

/// A request for all keys under `prefix`.
pub(super) fn prefix_range_request(prefix: &str) -> RangeRequest {
    let (key, range_end) = prefix_range(prefix);
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

/// A request to watch all keys under `prefix` with their previous values.
pub(super) fn prefix_watch_request(prefix: &str) -> WatchCreateRequest {
    let (key, range_end) = prefix_range(prefix);
    WatchCreateRequest { key, range_end, prev_kv: true, ..WatchCreateRequest::default() }
}

/// A put in a transaction.
pub(super) fn put_op(key: Bytes, value: Bytes, lease: i64) -> RequestOp {
    RequestOp {
        request: Some(Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })),
    }
}
