//! One HTTP/2 connection from a chosen loopback address, whose responses a test can leave unread.
//!
//! It never reconnects, and leaves deadlines to the member. As in Go's client, an unread response uses up the window of
//! its stream, but not that of the connection.

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpSocket;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::{Code, Status};

use crate::grpc::{frame_message, split_message_frames};

const STREAM_WINDOW_BYTES: u32 = 128 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// The connection. Its clones share it, and tonic's clients accept it as their channel.
#[derive(Clone, Debug)]
pub struct Connection {
    sender: SendRequest<Body>,
    socket: Arc<TcpStream>,
    received_bytes: Arc<AtomicUsize>,
    token: Option<HeaderValue>,
}

struct CountingReader(OwnedReadHalf, Arc<AtomicUsize>);

impl AsyncRead for CountingReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = Pin::new(&mut self.0).poll_read(context, buffer);
        self.1.fetch_add(buffer.filled().len() - before, Ordering::Relaxed);
        result
    }
}

/// A gRPC call whose response is not read yet. Dropping it cancels the call.
#[derive(Debug)]
pub struct PendingCall {
    response: JoinHandle<hyper::Result<Response<Incoming>>>,
    /// The withheld end of the request.
    rest: Option<(mpsc::Sender<Bytes>, Bytes)>,
}

impl Connection {
    /// Connects from 127.0.0.`host`. Without authentication, a member takes each address for one client.
    pub async fn open(host: u8, member: SocketAddr) -> anyhow::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::new(127, 0, 0, host), 0).into())?;
        let socket = socket.connect(member).await?.into_std()?;
        socket.set_nodelay(true)?;
        let (reader, writer) = tokio::net::TcpStream::from_std(socket.try_clone()?)?.into_split();
        let received_bytes = Arc::default();
        let reader = CountingReader(reader, Arc::clone(&received_bytes));
        let (sender, connection) = Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(TokioIo::new(tokio::io::join(reader, writer)))
            .await?;
        tokio::spawn(connection);
        Ok(Self { sender, socket: Arc::new(socket), received_bytes, token: None })
    }

    /// The number of stream windows that the bytes received so far would fill.
    pub fn received_windows(&self) -> usize {
        self.received_bytes.load(Ordering::Relaxed) / STREAM_WINDOW_BYTES as usize
    }

    /// Sends this token with every call.
    pub fn with_token(self, token: &str) -> anyhow::Result<Self> {
        Ok(Self { token: Some(token.parse()?), ..self })
    }

    /// Closes the socket without cancelling the calls, like a client that is killed.
    pub fn close(&self) {
        // It fails if the member was first.
        drop(self.socket.shutdown(Shutdown::Both));
    }

    /// Calls a method of the service `KV`. On a runtime with one thread, calls are sent in the order of their starts.
    pub fn start_kv_call(&self, method: &str, request: &impl Message) -> PendingCall {
        PendingCall {
            response: self.spawn_request(method, Body::new(Full::new(grpc_frame(request)))),
            rest: None,
        }
    }

    /// Starts `count` equal calls, and withholds the last byte of each request until its response is read.
    pub fn start_incomplete_calls(
        &self,
        method: &str,
        request: &impl Message,
        count: usize,
    ) -> Vec<PendingCall> {
        let mut most = grpc_frame(request);
        let last = most.split_off(most.len() - 1);
        let start = |_| {
            let (sender, rest) = mpsc::channel(1);
            let chunks = tokio_stream::once(most.clone()).chain(ReceiverStream::new(rest));
            let body = StreamBody::new(chunks.map(|chunk| Ok::<_, Status>(Frame::data(chunk))));
            PendingCall {
                response: self.spawn_request(method, Body::new(body)),
                rest: Some((sender, last.clone())),
            }
        };
        (0..count).map(start).collect()
    }

    fn spawn_request(&self, method: &str, body: Body) -> JoinHandle<hyper::Result<Response<Incoming>>> {
        let request = Request::post(format!("/etcdserverpb.KV/{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        tokio::spawn(self.clone().call(request.body(body).expect("the name of a method")))
    }
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        self.sender.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let uri = Uri::builder().scheme("http").authority("member").path_and_query(request.uri().path());
        *request.uri_mut() = uri.build().expect("it was a valid path before");
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.clone());
        }
        Box::pin(self.sender.send_request(request))
    }
}

impl PendingCall {
    /// Whether the headers of the response have arrived, or the call has failed.
    pub fn is_answered(&self) -> bool {
        self.response.is_finished()
    }

    /// Sends the withheld end of the request.
    pub fn complete_request(&mut self) {
        if let Some((sender, last)) = self.rest.take() {
            // If the member has ended the call, the response says so.
            drop(sender.try_send(last));
        }
    }

    /// Reads all messages of the response. It is an error unless the call ends with the status OK.
    pub async fn read<M: Message + Default>(self) -> Result<Vec<M>, Status> {
        self.read_slowly(Duration::ZERO).await
    }

    /// Like [`Self::read`], with a pause after each frame of at most 16 KiB.
    pub async fn read_slowly<M: Message + Default>(mut self, pause: Duration) -> Result<Vec<M>, Status> {
        self.complete_request();
        let (head, mut body) =
            (&mut self.response).await.map_err(to_unknown_status)?.map_err(to_unknown_status)?.into_parts();
        let (mut status, mut bytes) = (Status::from_header_map(&head.headers), BytesMut::new());
        while let Some(frame) = body.frame().await.transpose().map_err(to_unknown_status)? {
            bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| &data[..]));
            status = frame.trailers_ref().and_then(Status::from_header_map).or(status);
            if !pause.is_zero() {
                // Reason to sleep: this is a slow network.
                tokio::time::sleep(pause).await;
            }
        }
        let status = status.ok_or_else(|| to_unknown_status("the response has no status"))?;
        if status.code() != Code::Ok {
            return Err(status);
        }
        let decode = |message: Option<Bytes>| {
            M::decode(message.ok_or_else(|| to_unknown_status("compressed"))?).map_err(to_unknown_status)
        };
        split_message_frames(bytes.freeze()).map_err(to_unknown_status)?.into_iter().map(decode).collect()
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.response.abort();
    }
}

fn grpc_frame(message: &impl Message) -> Bytes {
    frame_message(&message.encode_to_vec()).expect("a request below 4 GiB")
}

fn to_unknown_status(error: impl std::fmt::Debug) -> Status {
    Status::unknown(format!("{error:?}"))
}
