//! The connections to one server: requests and streams over gRPC and HTTP/1.1, with or without TLS.
//!
//! gRPC calls share one connection. An HTTP request takes an idle connection, or opens another.

use std::cell::RefCell;
use std::fmt::Write as _;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use serde_json::{Value, json};
use tokio::sync::{OnceCell, mpsc};
use tokio_rustls::TlsConnector;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::AsciiMetadataKey;
use tonic::{Status, Streaming};

use super::answer::Answer;
use super::v3;
use crate::compare::suite::client::Client;
use crate::stream::HttpConnection;

/// A request whose variables are expanded.
pub(super) enum Call {
    V3 { method: MethodDescriptor, message: Bytes },
    Http { method: String, target: String, form: String },
}

/// Where and how requests are sent.
#[derive(Clone, Default)]
pub(super) struct Route {
    pub(super) authority: String,
    /// The connectors for gRPC and for HTTP/1.1.
    pub(super) tls: Option<(TlsConnector, TlsConnector)>,
    /// Whether v3 calls use JSON instead of gRPC.
    pub(super) is_json: bool,
    pub(super) headers: Vec<(String, String)>,
}

pub(super) struct Response {
    pub(super) is_success: bool,
    /// The status of HTTP or gRPC.
    pub(super) status: i32,
    pub(super) body: Answer,
}

#[derive(Default)]
pub(super) struct Connections {
    pub(super) route: Route,
    grpc: OnceCell<Client>,
    idle: RefCell<Vec<HttpConnection>>,
}

/// A response that is still arriving.
pub(super) enum Stream {
    Grpc {
        method: MethodDescriptor,
        requests: Option<mpsc::Sender<Bytes>>,
        responses: Box<Streaming<Bytes>>,
    },
    /// One message on each line of the body, of which `consumed` bytes were returned.
    Json {
        kind: MessageDescriptor,
        connection: HttpConnection,
        consumed: usize,
    },
    /// A v2 wait. It has no connection after its event.
    Wait(Option<HttpConnection>),
}

impl Connections {
    pub(super) fn new(route: Route) -> Self {
        Self { route, ..Self::default() }
    }

    /// Sends `call`, and waits for the end of its response.
    pub(super) async fn call(&self, call: Call) -> Result<Response> {
        let kind = match &call {
            Call::V3 { method, message } if !self.route.is_json => {
                return match self.call_grpc(method, message.clone()).await {
                    Ok(message) => Ok(Response {
                        is_success: true,
                        status: 0,
                        body: Answer::Protobuf(method.output(), message),
                    }),
                    Err(error) => {
                        let status: Status = error.downcast()?;
                        let body = Answer::Decoded(json!({"message": status.message()}));
                        Ok(Response { is_success: false, status: status.code().into(), body })
                    }
                };
            }
            Call::V3 { method, .. } => Some(method.output()),
            Call::Http { .. } => None,
        };
        let connection = self.start_http(call).await?;
        self.finish_http(connection, kind).await
    }

    /// Sends `call`, and waits until the server has begun its response.
    pub(super) async fn open(&self, call: Call) -> Result<Stream> {
        let kind = match &call {
            Call::V3 { method, message } if !self.route.is_json => {
                let (requests, receiver) = mpsc::channel(1);
                requests.try_send(message.clone())?;
                // A method with a single request starts only when its requests have ended.
                let requests = method.is_client_streaming().then_some(requests);
                let responses = Box::new(self.start_grpc(method, receiver).await?);
                return Ok(Stream::Grpc { method: method.clone(), requests, responses });
            }
            Call::V3 { method, .. } => Some(method.output()),
            Call::Http { .. } => None,
        };
        let mut connection = self.start_http(call).await?;
        while connection.status().is_none() {
            connection.receive().await?;
        }
        ensure!(connection.status() == Some(200), "a stream has the status {:?}", connection.status());
        Ok(match kind {
            Some(kind) => Stream::Json { kind, connection, consumed: 0 },
            None => Stream::Wait(Some(connection)),
        })
    }

    /// The next message of `stream`.
    pub(super) async fn receive(&self, stream: &mut Stream) -> Result<Value> {
        match stream {
            Stream::Grpc { method, responses, .. } => {
                Answer::Protobuf(method.output(), responses.message().await?.context("the stream has ended")?)
                    .decode()
            }
            Stream::Json { kind, connection, consumed } => {
                let mut searched = *consumed;
                loop {
                    let body = connection.response_body();
                    if let Some(at) = body[searched..].iter().position(|&byte| byte == b'\n') {
                        let line = body[*consumed..searched + at].to_vec();
                        *consumed = searched + at + 1;
                        return Answer::Json(kind.clone(), line).decode();
                    }
                    searched = body.len();
                    ensure!(!connection.is_finished(), "the stream has ended");
                    connection.receive().await?;
                }
            }
            Stream::Wait(connection) => self
                .finish_http(connection.take().context("a wait has only one event")?, None)
                .await?
                .body
                .decode(),
        }
    }

    async fn call_grpc(&self, method: &MethodDescriptor, message: Bytes) -> Result<Bytes> {
        let (requests, receiver) = mpsc::channel(1);
        requests.try_send(message)?;
        drop(requests);
        let mut responses = self.start_grpc(method, receiver).await?;
        let message = responses.message().await?.context("the response has no message")?;
        ensure!(responses.message().await?.is_none(), "the response is a stream: use `open`");
        Ok(message)
    }

    async fn start_grpc(
        &self,
        method: &MethodDescriptor,
        messages: mpsc::Receiver<Bytes>,
    ) -> Result<Streaming<Bytes>> {
        let Route { authority, tls, headers, .. } = &self.route;
        let client = self
            .grpc
            .get_or_try_init(|| Client::connect(authority, tls.as_ref().map(|(grpc, _)| grpc)))
            .await?;
        let mut request = tonic::Request::new(ReceiverStream::new(messages));
        for (name, value) in headers {
            request.metadata_mut().insert(name.parse::<AsciiMetadataKey>()?, value.parse()?);
        }
        let mut grpc = client.untyped_client();
        grpc.ready().await?;
        Ok(grpc.streaming(request, v3::grpc_path(method).try_into()?, client::BytesCodec).await?.into_inner())
    }

    async fn start_http(&self, call: Call) -> Result<HttpConnection> {
        let (method, target, content_type, body) = match call {
            Call::V3 { method, message } => {
                let body = v3::to_wire_json(method.input(), message)?.to_string();
                ("POST".to_owned(), v3::json_path(&method), "application/json", body)
            }
            Call::Http { method, target, form } if form.starts_with('{') => {
                (method, target, "application/json", form)
            }
            Call::Http { method, target, form } => {
                (method, target, "application/x-www-form-urlencoded", form)
            }
        };
        let Route { authority, tls, headers, .. } = &self.route;
        let mut request = format!("{method} {target} HTTP/1.1\r\nHost: {authority}\r\n");
        for (name, value) in headers {
            write!(request, "{name}: {value}\r\n")?;
        }
        if !body.is_empty() {
            write!(request, "Content-Type: {content_type}\r\nContent-Length: {}\r\n", body.len())?;
        }
        request.extend(["\r\n", &body]);
        let idle = self.idle.borrow_mut().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => {
                HttpConnection::connect_with_tls(authority, tls.as_ref().map(|(_, http)| http), usize::MAX)
                    .await?
            }
        };
        connection.start(&request).await?;
        Ok(connection)
    }

    async fn finish_http(
        &self,
        mut connection: HttpConnection,
        kind: Option<MessageDescriptor>,
    ) -> Result<Response> {
        while !connection.is_finished() {
            connection.receive().await?;
        }
        let (status, body) =
            (connection.status().unwrap_or_default().into(), connection.response_body().to_vec());
        self.idle.borrow_mut().push(connection);
        let is_success = (200..300).contains(&status);
        let body = match kind {
            Some(kind) if is_success => Answer::Json(kind, body),
            _ => Answer::Text(body),
        };
        Ok(Response { is_success, status, body })
    }
}

impl Response {
    /// Fails unless the request has succeeded.
    pub(super) fn successful(self) -> Result<Self> {
        ensure!(self.is_success, "a request has failed with status {}: {}", self.status, self.body.decode()?);
        Ok(self)
    }

    pub(super) fn into_answers(self) -> [Answer; 2] {
        [Answer::Decoded(json!({"status": self.status})), self.body]
    }
}

impl Stream {
    /// Sends one more request on a gRPC stream.
    pub(super) async fn send(&self, message: Value) -> Result<()> {
        let Self::Grpc { method, requests: Some(requests), .. } = self else {
            bail!("only a two-way gRPC stream takes more requests")
        };
        Ok(requests.send(v3::encode(method.input(), message)?).await?)
    }
}
