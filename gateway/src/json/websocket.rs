//! WebSockets on the JSON API, mostly for clients in browsers. As in etcd, each message is a request, and each line of
//! the response becomes a message of one frame.
//!
//! A call that has only one request ends after its response, like in etcd 3.4. In 3.5 it never gets one.

use std::io;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;

use crate::json::websocket_frames::{FIN, FrameDecoder, FrameEvent, ProtocolError, opcode};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::header::{
    AUTHORIZATION, CONNECTION, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{Method, Request, Response, StatusCode, Version};
use http_body_util::BodyExt as _;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use sha1::{Digest as _, Sha1};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::body::request::RequestBody;
use crate::body::{Body, text};
use crate::conn::upgrade::{NextFrameLength, WebSocketUpgrade};
use crate::context::{Connection, GatewayState};
use crate::json;
use crate::rpc::Rpc;
use crate::shutdown::{Shutdown, ShutdownSignal};

/// The only version of the protocol.
const PROTOCOL_VERSION: HeaderValue = HeaderValue::from_static("13");
/// The protocol by which a web page sends its token, since it cannot set other headers.
const BEARER: &str = "Bearer";
/// Proves that the server understands the protocol (RFC 6455, section 1.3).
const ACCEPT_GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The number of bytes that are read at once.
const READ_BYTES: usize = 16 * 1024;

/// The reasons why a connection is closed (RFC 6455, section 7.4.1).
const NORMAL_CLOSURE: u16 = 1000;
const GOING_AWAY: u16 = 1001;
const PROTOCOL_ERROR: u16 = 1002;

/// Answers a request for a WebSocket. The connection then continues with the [`WebSocketUpgrade`].
pub(crate) fn accept(mut request: Request<()>, path: &str, connection: &Connection) -> Response<Body> {
    let upgrade = hyper::upgrade::on(&mut request);
    let mut headers = std::mem::take(request.headers_mut());
    let is_known = headers.get(SEC_WEBSOCKET_VERSION) == Some(&PROTOCOL_VERSION);
    let proof = headers.get(SEC_WEBSOCKET_KEY).and_then(accept_key);
    let (Some(proof), Some(activity)) = (proof.filter(|_| is_known), &connection.activity) else {
        let mut response = text::error_response(StatusCode::BAD_REQUEST, "Bad Request");
        response.headers_mut().insert(SEC_WEBSOCKET_VERSION, PROTOCOL_VERSION);
        return response;
    };
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static("websocket"));
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(SEC_WEBSOCKET_ACCEPT, proof);
    if let Some(token) = headers.get(SEC_WEBSOCKET_PROTOCOL).and_then(bearer_token) {
        headers.insert(AUTHORIZATION, token);
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    activity.set_upgrade(WebSocketUpgrade {
        path: path.to_owned(),
        query: request.uri().query().map(str::to_owned),
        headers,
        upgrade,
        next_frame_length: NextFrameLength::default(),
    });
    response
}

/// The value for `Sec-WebSocket-Accept`; `None` if the key is not valid.
fn accept_key(key: &HeaderValue) -> Option<HeaderValue> {
    const KEY_BYTES: usize = 16;
    BASE64_STANDARD.decode(key).ok().filter(|key| key.len() == KEY_BYTES)?;
    let proof = Sha1::new().chain_update(key).chain_update(ACCEPT_GUID).finalize();
    HeaderValue::from_str(&BASE64_STANDARD.encode(proof)).ok()
}

/// The credentials in a list of protocols like `Bearer, abc`.
fn bearer_token(protocols: &HeaderValue) -> Option<HeaderValue> {
    let token = protocols.to_str().ok()?.strip_prefix(BEARER)?.strip_prefix(',')?;
    let mut value = HeaderValue::from_str(&format!("{BEARER} {}", token.trim())).ok()?;
    value.set_sensitive(true);
    Some(value)
}

impl WebSocketUpgrade {
    /// Serves the call until it ends, or the client closes the connection.
    pub(crate) async fn run(self, shared: &Arc<GatewayState>, connection: &Connection, shutdown: &Shutdown) {
        let Self { path, query, headers, upgrade, next_frame_length } = self;
        let Ok(upgraded) = upgrade.await else { return };
        let (reader, writer) = tokio::io::split(TokioIo::new(upgraded));
        let (data, body) = mpsc::channel(1);
        let mut inbound = MessageReader {
            reader,
            frames: FrameDecoder::default(),
            next: None,
            data: Some(data),
            is_single: Rpc::from_json_path(&path).is_none_or(|rpc| !rpc.has_request_stream()),
            shutdown: shutdown.signal(),
        };
        let mut outbound =
            MessageWriter { writer: BufWriter::new(writer), next_frame_length, missing_bytes: 0 };
        let mut upload = RequestBody::from_websocket(body);
        let (method, upload) = (&Method::POST, &mut upload);
        let (path, headers) = (&path, &headers);
        let record = crate::context::audit::begin_record(shared, headers, connection);
        let request = json::Request {
            shared,
            version: Version::HTTP_11,
            method,
            path,
            query: query.as_deref(),
            headers,
            peer_name: None,
            upload,
            connection,
            shutdown,
        };
        let served = audit::Record::scope_if_any(record, serve_call(request, &mut inbound, &mut outbound));
        let Ok(reason) = served.await else { return };
        // No close frame can follow a frame that is incomplete.
        if outbound.missing_bytes == 0 {
            let Ok(()) = outbound.close(reason).await else { return };
            // The closing handshake ends with the client's answer.
            inbound.data = None;
            let ended = async {
                while !matches!(inbound.next().await, ControlEvent::Close(_) | ControlEvent::Disconnected) {}
            };
            let _is_late = timeout(shared.limits.discard_time_max, ended).await;
        }
        let _is_late = timeout(shared.limits.idle_time_max, linger(inbound, outbound, shutdown)).await;
    }
}

/// Ends the output, and keeps the socket until the client closes it too, or the member stops. A socket that is closed earlier
/// is reset if much is unsent, or if the client sends a ping. A slow client would then lose the last messages.
async fn linger(mut inbound: MessageReader, mut outbound: MessageWriter, shutdown: &Shutdown) {
    let Ok(()) = outbound.writer.shutdown().await else { return };
    let mut discarded = tokio::io::sink();
    let discarding = tokio::io::copy(&mut inbound.reader, &mut discarded);
    let _ended = shutdown.cancellation_token().run_until_cancelled(discarding).await;
}

/// Answers a request. Returns the reason for closing the connection.
async fn serve_call(
    request: json::Request<'_>,
    inbound: &mut MessageReader,
    outbound: &mut MessageWriter,
) -> io::Result<u16> {
    let shared = request.shared;
    let mut answering = pin!(json::handle(request));
    let mut response = loop {
        tokio::select! {
            biased;
            response = &mut answering => break response,
            control = inbound.next() => {
                if let Some(reason) = outbound.handle_control(control).await? {
                    return Ok(reason);
                }
            }
        }
    };
    if let Some(request) = admission::Request::current() {
        response.body_mut().charge_response_to_request(shared, &request);
    }
    let mut body = response.into_body();
    if matches!(body, Body::Large(_)) {
        outbound.next_frame_length.announce(body.len());
    }
    loop {
        tokio::select! {
            biased;
            // No other frame can interrupt one that has begun.
            control = inbound.next(), if outbound.missing_bytes == 0 => {
                if let Some(reason) = outbound.handle_control(control).await? {
                    return Ok(reason);
                }
            }
            chunk = body.frame() => {
                let Some(chunk) = chunk else { return Ok(NORMAL_CLOSURE) };
                if let Ok(data) = chunk.map_err(io::Error::other)?.into_data()
                    && outbound.send_lines(data).await?.is_break()
                {
                    return Ok(GOING_AWAY);
                }
            }
        }
    }
}

/// What has to be done besides passing on data.
enum ControlEvent {
    Pong(Bytes),
    /// Close the connection for this reason.
    Close(u16),
    /// The connection is broken.
    Disconnected,
}

/// Receives messages, and passes them on as the body of a request.
struct MessageReader {
    reader: ReadHalf<TokioIo<Upgraded>>,
    frames: FrameDecoder,
    /// Data that is passed on next.
    next: Option<Bytes>,
    /// `None` after the last request. Further data is ignored.
    data: Option<mpsc::Sender<Bytes>>,
    /// The call has only one request.
    is_single: bool,
    shutdown: ShutdownSignal,
}

impl MessageReader {
    /// Passes on data until something else has to be done. Can be canceled and called again.
    async fn next(&mut self) -> ControlEvent {
        loop {
            if self.next.is_some()
                && let Some(data) = &self.data
                && let Ok(permit) = data.reserve().await
                && let Some(next) = self.next.take()
            {
                permit.send(next);
            }
            self.next = None;
            match self.frames.next() {
                Ok(Some(FrameEvent::Data(data))) => self.next = Some(data),
                Ok(Some(FrameEvent::End)) if self.is_single => self.data = None,
                // The values in the body of a request are separated by space.
                Ok(Some(FrameEvent::End)) => self.next = Some(Bytes::from_static(b"\n")),
                Ok(Some(FrameEvent::Ping(data))) => return ControlEvent::Pong(data),
                Ok(Some(FrameEvent::Close)) => return ControlEvent::Close(NORMAL_CLOSURE),
                Err(ProtocolError) => return ControlEvent::Close(PROTOCOL_ERROR),
                Ok(None) => {
                    let is_silent = self.frames.is_before_first_message();
                    self.frames.bytes.reserve(READ_BYTES);
                    let read = tokio::select! {
                        read = self.reader.read_buf(&mut self.frames.bytes) => read,
                        // A client that has not asked for anything does not delay the shutdown.
                        () = self.shutdown.wait_for_shutdown(), if is_silent => return ControlEvent::Close(GOING_AWAY),
                    };
                    if !matches!(read, Ok(1..)) {
                        return ControlEvent::Disconnected;
                    }
                }
            }
        }
    }
}

/// Sends messages.
struct MessageWriter {
    writer: BufWriter<WriteHalf<TokioIo<Upgraded>>>,
    next_frame_length: NextFrameLength,
    /// What the frame that has begun still lacks.
    missing_bytes: usize,
}

impl MessageWriter {
    /// Returns the reason if the connection must be closed.
    async fn handle_control(&mut self, control: ControlEvent) -> io::Result<Option<u16>> {
        match control {
            ControlEvent::Pong(data) => {
                self.write_frame(FIN | opcode::PONG, &data).await?;
                self.writer.flush().await?;
                Ok(None)
            }
            ControlEvent::Close(reason) => Ok(Some(reason)),
            ControlEvent::Disconnected => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Sends each line as a frame. `data` ends with a line, unless the length of that line was announced.
    /// Breaks if an error has ended that line early, so that its frame cannot be completed.
    async fn send_lines(&mut self, mut data: Bytes) -> io::Result<ControlFlow<()>> {
        if let Some(length) = self.next_frame_length.take() {
            self.write_frame_header(FIN | opcode::TEXT, length).await?;
            self.missing_bytes = length;
        }
        let part = data.split_to(self.missing_bytes.min(data.len()));
        if part.contains(&b'\n') {
            return Ok(ControlFlow::Break(()));
        }
        self.missing_bytes -= part.len();
        self.writer.write_all(&part).await?;
        for line in data.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            self.write_frame(FIN | opcode::TEXT, line).await?;
        }
        self.writer.flush().await.map(ControlFlow::Continue)
    }

    async fn write_frame(&mut self, first: u8, data: &[u8]) -> io::Result<()> {
        self.write_frame_header(first, data.len()).await?;
        self.writer.write_all(data).await
    }

    async fn write_frame_header(&mut self, first: u8, length: usize) -> io::Result<()> {
        self.writer.write_u8(first).await?;
        match length {
            length @ ..=125 => self.writer.write_u8(length as u8).await?,
            length @ ..=0xffff => {
                self.writer.write_u8(126).await?;
                self.writer.write_u16(length as u16).await?;
            }
            length => {
                self.writer.write_u8(127).await?;
                self.writer.write_u64(length as u64).await?;
            }
        }
        Ok(())
    }

    async fn close(&mut self, reason: u16) -> io::Result<()> {
        self.write_frame(FIN | opcode::CLOSE, &reason.to_be_bytes()).await?;
        self.writer.flush().await
    }
}
