//! What carries the calls of tonic's clients: gRPC, or v3's JSON form over HTTP/1.1. So one client serves for both.
//!
//! JSON carries only the first message of a request. That is enough for one watch, or one keep-alive.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use prost_reflect::MethodDescriptor;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, StdError};
use tonic::transport::Channel;

use crate::{client, grpc};

/// The length of the prefix of a gRPC message.
const PREFIX_BYTES: usize = 5;

/// A connection that is opened on first use. Its clones share it.
#[derive(Clone, Debug)]
pub struct Transport(Protocol);

#[derive(Clone, Debug)]
enum Protocol {
    Grpc(Channel),
    Json(Box<JsonClient>),
}

#[derive(Clone, Debug)]
struct JsonClient {
    client: Client<HttpConnector, Full<Bytes>>,
    address: SocketAddr,
    timeout: Duration,
}

impl Transport {
    /// gRPC. `timeout` applies to the beginning of each response.
    pub fn grpc(address: SocketAddr, timeout: Duration) -> anyhow::Result<Self> {
        Ok(Self(Protocol::Grpc(client::lazy_channel(address, timeout)?)))
    }

    /// The same with JSON.
    pub fn json(address: SocketAddr, timeout: Duration) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let client = Client::builder(TokioExecutor::new()).build(connector);
        Self(Protocol::Json(Box::new(JsonClient { client, address, timeout })))
    }
}

impl Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<Self::Response, StdError>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        match &mut self.0 {
            Protocol::Grpc(channel) => channel.poll_ready(context).map_err(Into::into),
            Protocol::Json(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match &mut self.0 {
            Protocol::Grpc(channel) => {
                let response = channel.call(request);
                Box::pin(async { Ok(response.await?) })
            }
            Protocol::Json(json) => {
                let json = json.clone();
                Box::pin(async move { Ok(tokio::time::timeout(json.timeout, json.call(request)).await??) })
            }
        }
    }
}

impl JsonClient {
    async fn call(&self, request: Request<Body>) -> anyhow::Result<Response<Body>> {
        let method = grpc::method_by_path(request.uri().path()).context("an unknown method")?;
        let frame = request.into_body().frame().await.context("no message")??;
        let message = frame.data_ref().and_then(|data| data.get(PREFIX_BYTES..)).context("no message")?;
        let body = Full::from(grpc::decode(method.input(), message)?);
        let request =
            Request::post(format!("http://{}/v3/{}", self.address, json_api_path(&method)?)).body(body)?;
        let response = self.client.request(request).await?;
        let status = response.status();
        ensure!(status == 200, "{status}: {:?}", response.into_body().collect().await?.to_bytes());
        let (messages, receiver) = mpsc::channel(1);
        let is_stream = method.is_server_streaming();
        let translation = async move {
            let result = tokio::select! {
                result = forward_json_as_grpc(&method, response.into_body(), &messages) => result,
                () = messages.closed() => return,
            };
            let mut trailers = HeaderMap::from_iter([(tonic::Status::GRPC_STATUS, HeaderValue::from(0))]);
            if let Err(error) = result {
                drop(tonic::Status::unavailable(format!("{error:#}")).add_header(&mut trailers));
            }
            drop(messages.send(Frame::trailers(trailers)).await);
        };
        tokio::spawn(translation);
        let body = StreamBody::new(ReceiverStream::new(receiver).map(Ok::<_, Infallible>));
        Ok(Response::new(if is_stream { Body::new(body) } else { Body::new(BodyExt::collect(body).await?) }))
    }
}

/// Passes on each line of a stream, or the whole body otherwise, as a gRPC message.
async fn forward_json_as_grpc(
    method: &MethodDescriptor,
    mut body: Incoming,
    messages: &mpsc::Sender<Frame<Bytes>>,
) -> anyhow::Result<()> {
    let message =
        |json: String| anyhow::Ok(Frame::data(grpc::frame_message(&grpc::encode(method.output(), &json)?)?));
    if !method.is_server_streaming() {
        let bytes = body.collect().await?.to_bytes();
        return Ok(messages.send(message(String::from_utf8(bytes.into())?)?).await?);
    }
    let mut pending = BytesMut::new();
    while let Some(frame) = body.frame().await {
        pending.extend_from_slice(&frame?.into_data().unwrap_or_default());
        while let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
            let line = String::from_utf8(pending.split_to(end + 1).into())?;
            let result =
                line.trim_end().strip_prefix(r#"{"result":"#).and_then(|rest| rest.strip_suffix('}'));
            messages.send(message(result.with_context(|| line.clone())?.to_owned())?).await?;
        }
    }
    Ok(())
}

fn json_api_path(method: &MethodDescriptor) -> anyhow::Result<&'static str> {
    Ok(match method.name() {
        "Range" => "kv/range",
        "Put" => "kv/put",
        "DeleteRange" => "kv/deleterange",
        "Txn" => "kv/txn",
        "Compact" => "kv/compaction",
        "Watch" => "watch",
        "LeaseGrant" => "lease/grant",
        "LeaseRevoke" => "lease/revoke",
        "LeaseKeepAlive" => "lease/keepalive",
        "LeaseTimeToLive" => "lease/timetolive",
        "Lock" => "lock/lock",
        "Status" => "maintenance/status",
        name => bail!("the JSON path of {name} is not listed"),
    })
}
