//! The receiving side: an incoming HTTP/2 connection and its stream of frames.
//!
//! A single task polls both the connection and the stream, so that all available frames are delivered together after
//! one wake-up.
//!
//! INVARIANT: if the data of a stream is damaged, its connection is closed.
//! INVARIANT: a stream that is silent and answers no ping is closed. Otherwise a relay between the members could deliver a forwarded
//! write long after its client was told of a timeout. In v2, its TTL may be over by then, so it would remove a key that is being refreshed.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::server::{self, SendResponse};
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use http::{Request, Response, request};
use stdx::BoxFuture;
use tokio::time::sleep;

use crate::frame::FrameDecoder;
use crate::peer_conn::{ByteCounters, PeerConn};
use crate::peer_headers::{self, HandshakeError, PeerHistory, PeerIdentity};
use crate::port::InboundConn;
use crate::progress::{ProgressInterval, ProgressWriter};
use crate::remote_peer::RemotePeer;
use crate::state::TransportState;
use crate::{Channel, Route, handlers, response_body};

/// The HTTP/2 flow control window, in bytes.
const WINDOW_BYTES: u32 = 16 << 20;
/// Maximum size of an HTTP/2 DATA frame, in bytes. Each is buffered until it is complete.
const DATA_BYTES_MAX: u32 = 256 << 10;
/// Maximum number of concurrent requests per connection.
const REQUESTS_MAX: u32 = 8;
/// Maximum size of a request's headers, in bytes.
const HEADERS_BYTES_MAX: u32 = 16 << 10;

/// Serves a connection until it ends.
pub(crate) async fn serve_http2_connection(
    shared: &Arc<TransportState>,
    stream: PeerConn,
    conn: &Arc<InboundConn>,
) {
    let counters = Arc::clone(stream.counters());
    let mut builder = server::Builder::new();
    builder
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_frame_size(DATA_BYTES_MAX)
        .max_concurrent_streams(REQUESTS_MAX)
        .max_header_list_size(HEADERS_BYTES_MAX);
    let progress_interval = ProgressInterval::default();
    match builder.handshake(ProgressWriter::new(stream, Arc::clone(&progress_interval))).await {
        Ok(connection) => {
            let mut receiver = Http2Receiver {
                shared,
                conn,
                counters,
                progress_interval,
                connection,
                opening: None,
                stream: None,
                ready: Vec::new(),
            };
            poll_fn(|context| receiver.poll(context)).await;
        }
        Err(error) => tracing::debug!(%error, "a peer connection ended early"),
    }
}

/// Returns when nothing has arrived for `peer_timeout`, and for half as long after a ping.
///
/// The sender's own pings are not enough, because an HTTP/2 proxy answers them itself.
async fn wait_until_silent(mut pings: PingPong, counters: &ByteCounters, peer_timeout: Duration) {
    loop {
        let seen = counters.bytes_read();
        sleep(peer_timeout).await;
        if counters.bytes_read() == seen {
            // Only one ping can be open, so the answer to the last one is taken first. If there is none, that ping still counts.
            let _ = pings.poll_pong(&mut Context::from_waker(Waker::noop()));
            let _ = pings.send_ping(Ping::opaque());
            sleep(peer_timeout / 2).await;
            if counters.bytes_read() == seen {
                return;
            }
        }
    }
}

struct Http2Receiver<'a> {
    shared: &'a Arc<TransportState>,
    conn: &'a Arc<InboundConn>,
    counters: Arc<ByteCounters>,
    progress_interval: ProgressInterval,
    connection: server::Connection<ProgressWriter<PeerConn>, Bytes>,
    /// The request for a stream, while its sender is authenticated.
    opening: Option<BoxFuture<'a, StreamRequest>>,
    stream: Option<InboundStream<'a>>,
    ready: Vec<Bytes>,
}

struct StreamRequest {
    sender: Result<PeerIdentity, HandshakeError>,
    channel: Channel,
    parts: request::Parts,
    body: RecvStream,
    respond: SendResponse<Bytes>,
}

impl Http2Receiver<'_> {
    /// Does everything that is possible now. Ready when the connection has ended.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let ended = loop {
            // Before the connection is polled, which sends the response.
            if let Some(Poll::Ready(request)) =
                self.opening.as_mut().map(|opening| opening.as_mut().poll(context))
            {
                self.opening = None;
                self.open_stream(request);
            }
            match self.connection.poll_accept(context) {
                Poll::Ready(Some(Ok((request, respond)))) => self.handle_request(request, respond),
                Poll::Ready(Some(Err(_)) | None) => break true,
                Poll::Pending => break false,
            }
        };
        // Deliver frames that arrived before the end.
        let over =
            self.stream.as_mut().is_some_and(|stream| stream.deliver_frames(&mut self.ready).is_break());
        if ended || over { Poll::Ready(()) } else { Poll::Pending }
    }

    fn handle_request(&mut self, request: Request<RecvStream>, mut respond: SendResponse<Bytes>) {
        let (parts, body) = request.into_parts();
        let (shared, conn) = (Arc::clone(self.shared), Arc::clone(self.conn));
        match Route::find(&parts.method, parts.uri.path()) {
            Some(Route::Stream(_)) if self.opening.is_some() || self.stream.is_some() => {
                respond.send_reset(Reason::REFUSED_STREAM);
            }
            Some(Route::Stream(channel)) => {
                self.opening = Some(Box::pin(async move {
                    let sender = shared.authenticate_stream(&conn, &parts).await;
                    StreamRequest { sender, channel, parts, body, respond }
                }));
            }
            _ => {
                let task = async move {
                    let answer = async {
                        response_body::send(handlers::respond(&shared, &conn, &parts, None).await, respond)
                            .await;
                    };
                    conn.stop.run_until_cancelled(answer).await;
                };
                self.shared.tasks.spawn_on(task, &self.shared.handle);
            }
        }
    }

    fn close_when_silent(&mut self) {
        // Only the first stream of a connection gets the pings.
        let Some(pings) = self.connection.ping_pong() else { return };
        let (stop, counters) = (self.conn.stop.clone(), Arc::clone(&self.counters));
        let peer_timeout = self.shared.config.peer_timeout();
        let task = async move {
            stop.run_until_cancelled(wait_until_silent(pings, &counters, peer_timeout)).await;
            stop.cancel();
        };
        self.shared.tasks.spawn_on(task, &self.shared.handle);
    }

    fn open_stream(&mut self, StreamRequest { sender, channel, parts, body, mut respond }: StreamRequest) {
        let sender = match sender {
            Ok(sender) => sender,
            Err(error) => {
                let response = handlers::reject_response(self.shared, &error);
                self.shared.tasks.spawn_on(response_body::send(response, respond), &self.shared.handle);
                return;
            }
        };
        self.close_when_silent();
        // On the vital channel, a message that is seconds late is of no use.
        if channel == Channel::Bulk {
            self.progress_interval.get_or_init(|| self.shared.config.peer_timeout() / 2);
        }
        let mut head = Response::new(());
        head.headers_mut().extend(peer_headers::history_header(&*self.shared.peer_api));
        head.headers_mut().extend(peer_headers::handshake_header(&*self.shared.peer_api));
        if let Ok(response) = respond.send_response(head, false) {
            let (serial, peer) =
                self.shared.register_inbound_stream(&sender, channel, self.conn.stop.clone());
            let decoder = FrameDecoder::default();
            let shared = self.shared;
            self.stream = Some(InboundStream {
                shared,
                sender,
                history: PeerHistory::from_headers(&parts.headers),
                channel,
                serial,
                peer,
                body,
                decoder,
                _response: response,
            });
        }
    }
}

/// An incoming stream of frames.
struct InboundStream<'a> {
    shared: &'a Arc<TransportState>,
    sender: PeerIdentity,
    history: PeerHistory,
    channel: Channel,
    serial: u64,
    peer: Option<Arc<RemotePeer>>,
    body: RecvStream,
    decoder: FrameDecoder,
    /// Kept open, because the sender treats the end of the response as the end of the stream.
    _response: SendStream<Bytes>,
}

impl InboundStream<'_> {
    /// Delivers the available frames. Breaks when the stream has ended.
    fn deliver_frames(&mut self, ready: &mut Vec<Bytes>) -> std::ops::ControlFlow<()> {
        if self.history.check(&self.shared.config, &*self.shared.peer_api).is_err() {
            // The sender learns the reason when it reconnects.
            return std::ops::ControlFlow::Break(());
        }
        // Data arrives only while the connection is polled, which has just happened, so no waker is needed.
        let mut noop = Context::from_waker(Waker::noop());
        let mut taken = 0;
        let over = loop {
            match self.body.poll_data(&mut noop) {
                Poll::Ready(Some(Ok(chunk))) => {
                    taken += chunk.len();
                    if let Err(error) = self.decoder.push(chunk, ready) {
                        let from = self.sender.member;
                        tracing::warn!({ "remote-peer-id" } = %from, %error, "closed a stream from a peer because its \
                            data is damaged");
                        break true;
                    }
                }
                Poll::Ready(Some(Err(_)) | None) => break true,
                Poll::Pending => break false,
            }
        };
        if !ready.is_empty() {
            if let Some(peer) = &self.peer {
                let bytes: usize = ready.iter().map(Bytes::len).sum();
                peer.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            }
            self.shared.inbox.receive(self.sender.member, std::mem::take(ready));
        }
        if over || self.body.flow_control().release_capacity(taken).is_err() {
            return std::ops::ControlFlow::Break(());
        }
        std::ops::ControlFlow::Continue(())
    }
}

impl Drop for InboundStream<'_> {
    fn drop(&mut self) {
        self.shared.unregister_inbound_stream(self.sender.member, self.channel, self.serial);
    }
}
