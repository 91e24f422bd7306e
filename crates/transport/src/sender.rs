//! The sending side of a channel: a task that maintains the connection to one peer and drains its queue.
//!
//! The task polls the queue, the stream and the connection itself, so that a frame causes at most one wake-up, and all
//! waiting frames are sent with one write.
//!
//! INVARIANT: without a stream the queue is closed, so that no frames are queued for an unreachable peer.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::client::{self, SendRequest};
use h2::{Ping, PingPong, RecvStream, SendStream};
use http::{Method, Request, StatusCode};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};

use crate::config::{BACKOFF_MAX, handshake_timeout};
use crate::frame::FrameEncoder;
use crate::peer_conn::{Address, PeerConn};
use crate::peer_headers::PeerHistory;
use crate::progress::UserTimeout;
use crate::remote_peer::RemotePeer;
use crate::state::TransportState;
use crate::{Channel, Route, peer_headers};

/// Maximum size of the frames that are passed to HTTP/2 at once, in bytes.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// Maximum size of the data that HTTP/2 buffers, in bytes.
const SEND_BUFFER_BYTES_MAX: usize = 1 << 20;
/// Number of connection attempts after a broken stream that check whether the peer's process has ended. The first one
/// is immediate. There are several, because data that the peer sent before its end may be read after the first.
const LIVENESS_PROBES: u32 = 3;
/// The minimum pause before an attempt that is triggered by a connection from the peer. It limits the rate at which two
/// members whose streams fail immediately reconnect to each other.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(10);
/// Maximum size of the error text from a peer, in bytes.
const REASON_BYTES_MAX: usize = 1024;

/// Why a stream could not be established, or has ended.
enum StreamError {
    /// The peer reports that this member was removed from the cluster.
    Removed,
    /// Nobody listens on the peer's port.
    Refused(String),
    /// Any other reason.
    Other(String),
}

impl StreamError {
    fn from_h2(what: &str, error: &h2::Error) -> Self {
        // A peer that is killed does not end TLS. The text of rustls for that sounds like a problem with TLS.
        if error.get_io().is_some_and(|error| error.kind() == io::ErrorKind::UnexpectedEof) {
            return Self::Other(format!("{what}: the peer closed the connection"));
        }
        Self::Other(format!("{what}: {}", stdx::error_chain(error)))
    }
}

/// Maintains a stream to `peer` until it is stopped.
pub(crate) async fn run(shared: Arc<TransportState>, peer: Arc<RemotePeer>, channel: Channel) {
    let stop = peer.stop.clone();
    let end = stop.run_until_cancelled(reconnect_loop(&shared, &peer, channel)).await;
    debug_assert!(end.is_none(), "only the token ends it");
    peer.on_stream_closed(channel);
}

async fn reconnect_loop(shared: &TransportState, peer: &RemotePeer, channel: Channel) {
    let mut backoff = shared.config.backoff_min();
    // After a stream has broken, the next attempts check whether the peer's process still exists.
    let mut probes = 0;
    loop {
        // A connection from the peer during the attempt or the following pause shows that it is reachable.
        let retry_now = peer.retry_now.notified();
        let (mut broke, mut was_stable, mut refused) = (false, false, true);
        for url in &peer.urls() {
            let began = Instant::now();
            let failure = run_stream(shared, peer, channel, url).await;
            let was_open = peer.on_stream_closed(channel);
            broke |= was_open;
            was_stable |= was_open && began.elapsed() > shared.config.backoff_min();
            refused &= matches!(failure, StreamError::Refused(_));
            if was_open || peer.send_queue(channel).should_report_drop() {
                shared.inbox.unreachable(peer.id);
            }
            match failure {
                StreamError::Other(reason) | StreamError::Refused(reason) => peer.log_failure(&reason),
                StreamError::Removed => {
                    peer.log_failure(&peer_headers::HandshakeError::Removed.to_string());
                    shared.inbox.removed(peer.id);
                }
            }
            if began.elapsed() > BACKOFF_MAX + shared.config.dial_timeout() {
                // The stream existed for a while.
                backoff = shared.config.backoff_min();
            }
        }
        if !broke {
            peer.on_all_urls_failed(channel);
        }
        if probes > 0 && refused && channel == Channel::Vital {
            shared.inbox.peer_down(peer.id);
        }
        probes = if broke { LIVENESS_PROBES } else { probes.saturating_sub(1) };
        if was_stable {
            // Reconnect at once, unless the stream ended as soon as it was established.
            continue;
        }
        // Random jitter, so that members that lost each other at the same time do not reconnect at the same time.
        let share = rand::random_range(0.5..=1.0);
        sleep(RETRY_PAUSE_MIN.mul_f64(share)).await;
        tokio::select! {
            () = sleep(backoff.saturating_sub(RETRY_PAUSE_MIN).mul_f64(share)) => backoff = (backoff * 2).min(BACKOFF_MAX),
            () = retry_now => backoff = shared.config.backoff_min(),
        }
    }
}

/// Runs one stream from beginning to end.
async fn run_stream(shared: &TransportState, peer: &RemotePeer, channel: Channel, url: &str) -> StreamError {
    let mut own_urls = shared.own_urls.subscribe();
    let mut outbound = match OutboundStream::connect(shared, peer, channel, url).await {
        Ok(outbound) => outbound,
        Err(failure) => return failure,
    };
    peer.on_stream_opened(channel, url);
    shared.inbox.reached(peer.id);
    tokio::select! {
        biased;
        failure = poll_fn(|context| outbound.poll(context)) => failure,
        // Only a new stream tells the peer.
        _ = own_urls.changed() => StreamError::Other("the peer URLs of this member have changed".to_owned()),
    }
}

/// An established stream.
struct OutboundStream<'a> {
    shared: &'a TransportState,
    peer: &'a RemotePeer,
    channel: Channel,
    connection: client::Connection<PeerConn, Bytes>,
    /// Kept so that the connection stays open.
    _requests: SendRequest<Bytes>,
    body: SendStream<Bytes>,
    response: RecvStream,
    history: PeerHistory,
    keepalive: Keepalive,
    frames: Vec<Bytes>,
    encoder: FrameEncoder,
}

impl<'a> OutboundStream<'a> {
    async fn connect(
        shared: &'a TransportState,
        peer: &'a RemotePeer,
        channel: Channel,
        url: &str,
    ) -> Result<Self, StreamError> {
        let config = &shared.config;
        let address = Address::parse(url).map_err(|error| StreamError::Other(error.to_string()))?;
        let unreachable = |error: io::Error| {
            let reason = format!("cannot reach {url}: {}", stdx::error_chain(&error));
            match error.kind() {
                io::ErrorKind::ConnectionRefused => StreamError::Refused(reason),
                _ => StreamError::Other(reason),
            }
        };
        let (tls, dial_timeout) = (config.tls.as_deref(), config.dial_timeout());
        let conn =
            PeerConn::dial(&address, tls, dial_timeout, config.peer_timeout()).await.map_err(unreachable)?;
        let time_max = handshake_timeout(dial_timeout);
        let opened = timeout(time_max, Self::open(shared, peer, channel, (url, &address), conn)).await;
        opened.unwrap_or_else(|_| {
            Err(StreamError::Other(format!("no response from {url} within {time_max:?}")))
        })
    }

    /// Opens the stream on a new connection.
    async fn open(
        shared: &'a TransportState,
        peer: &'a RemotePeer,
        channel: Channel,
        (url, address): (&str, &Address),
        conn: PeerConn,
    ) -> Result<Self, StreamError> {
        let config = &shared.config;
        let counters = Arc::clone(conn.counters());
        // Without a free file descriptor, the kernel keeps its time limit.
        let tcp = (channel == Channel::Bulk).then(|| conn.duplicate_tcp_socket().ok()).flatten().flatten();
        let broken = |error: h2::Error| {
            StreamError::from_h2(&format!("{url} is starting, or does not respond like a member"), &error)
        };
        let mut builder = client::Builder::new();
        builder.max_send_buffer_size(SEND_BUFFER_BYTES_MAX).enable_push(false);
        let (mut requests, mut connection) = builder.handshake(conn).await.map_err(broken)?;
        let pings = connection.ping_pong().expect("called only once");
        let mut is_repeated = false;
        let (response, body) = loop {
            let (response, body) = requests
                .send_request(build_stream_request(shared, peer, channel, address), false)
                .map_err(broken)?;
            let response = tokio::select! {
                response = response => response.map_err(broken)?,
                ended = &mut connection => return Err(ended.err().map_or_else(
                    || StreamError::Other(format!("{url} closed the connection")), broken)),
            };
            peer.answer_challenge(config, peer_headers::challenge(response.status(), response.headers()));
            if response.status() != StatusCode::UNAUTHORIZED || std::mem::replace(&mut is_repeated, true) {
                break (response, body);
            }
        };
        let (head, mut response) = response.into_parts();
        let (status, mut history) = (head.status, PeerHistory::from_headers(&head.headers));
        if status == StatusCode::GONE {
            return Err(StreamError::Removed);
        }
        if status != StatusCode::OK {
            let reason = tokio::select! { reason = read_rejection_reason(&mut response) => reason, _ = connection => String::new() };
            return Err(StreamError::Other(format!(
                "{url} rejected the stream ({}): {reason}",
                status.as_u16()
            )));
        }
        history
            .check(config, &*shared.peer_api)
            .and_then(|()| peer_headers::check_handshake(&head.headers, peer.id, config, &*shared.peer_api))
            .map_err(|error| StreamError::Other(error.to_string()))?;
        let mut keepalive =
            Keepalive::new(pings, counters, channel, config.ping_interval(), config.peer_timeout());
        keepalive.user_timeout = tcp.map(|tcp| UserTimeout::new(tcp, config.peer_timeout()));
        let (frames, encoder) = (Vec::new(), FrameEncoder::default());
        Ok(Self {
            shared,
            peer,
            channel,
            connection,
            _requests: requests,
            body,
            response,
            history,
            keepalive,
            frames,
            encoder,
        })
    }

    /// Does everything that is possible now. Ready when the stream has ended.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<StreamError> {
        loop {
            if let Err(error) = self.history.check(&self.shared.config, &*self.shared.peer_api) {
                return Poll::Ready(StreamError::Other(error.to_string()));
            }
            let left = match self.send_queued(context) {
                Ok(left) => left,
                Err(error) => return Poll::Ready(StreamError::from_h2("the stream broke", &error)),
            };
            if let Poll::Ready(ended) = Pin::new(&mut self.connection).poll(context) {
                return Poll::Ready(ended.err().map_or_else(
                    || StreamError::Other("the peer closed the connection".to_owned()),
                    |error| StreamError::from_h2("the stream broke", &error),
                ));
            }
            // If the buffer is full, the connection wakes this task when it has made progress.
            if !left || !self.has_capacity() {
                break;
            }
        }
        if self.peer.send_queue(self.channel).should_report_drop() {
            self.shared.inbox.unreachable(self.peer.id);
        }
        // Responses arrive only while the connection is polled, which has just happened.
        let mut noop = Context::from_waker(Waker::noop());
        if self.response.poll_data(&mut noop).is_ready() || self.body.poll_reset(&mut noop).is_ready() {
            return Poll::Ready(StreamError::Other("the peer ended the stream".to_owned()));
        }
        match self.keepalive.poll(context) {
            PingStatus::TimedOut => Poll::Ready(StreamError::Other(format!(
                "no response for {:?}",
                self.shared.config.peer_timeout()
            ))),
            PingStatus::Pong(after) if self.channel == Channel::Vital => {
                self.peer.set_round_trip(after);
                self.shared.inbox.round_trip(self.peer.id, after);
                Poll::Pending
            }
            PingStatus::Pong(_) | PingStatus::Pending => Poll::Pending,
        }
    }

    /// Passes queued frames to HTTP/2 as far as it accepts them. Returns whether more are queued.
    fn send_queued(&mut self, context: &Context<'_>) -> Result<bool, h2::Error> {
        if !self.has_capacity() {
            return Ok(true);
        }
        let left = self.peer.send_queue(self.channel).take_frames(&mut self.frames, BATCH_BYTES_MAX, context);
        let mut sent = 0;
        for frame in self.frames.drain(..) {
            sent += frame.len() as u64;
            self.encoder.push(frame);
        }
        for chunk in self.encoder.chunks() {
            self.body.send_data(chunk, false)?;
        }
        self.peer.sent_bytes.fetch_add(sent, Ordering::Relaxed);
        Ok(left)
    }

    /// Whether HTTP/2 accepts more: the peer's window is open, and most of the buffered data has been sent.
    fn has_capacity(&mut self) -> bool {
        self.body.reserve_capacity(BATCH_BYTES_MAX);
        self.body.capacity() > 0
    }
}

fn build_stream_request(
    shared: &TransportState,
    peer: &RemotePeer,
    channel: Channel,
    address: &Address,
) -> Request<()> {
    let uri = format!("{}://{}{}", address.scheme(), address.authority, Route::Stream(channel).path());
    let mut request = Request::new(());
    *request.method_mut() = Method::POST;
    *request.uri_mut() = uri.parse().expect("the authority was parsed before");
    *request.headers_mut() = shared.request_headers(peer);
    request.headers_mut().extend(peer_headers::handshake_header(&*shared.peer_api));
    request
}

async fn read_rejection_reason(response: &mut RecvStream) -> String {
    let mut reason = Vec::new();
    while let Some(Ok(chunk)) = response.data().await {
        reason.extend_from_slice(&chunk);
        if reason.len() > REASON_BYTES_MAX {
            break;
        }
    }
    reason.truncate(REASON_BYTES_MAX);
    String::from_utf8_lossy(&reason).trim().to_owned()
}

/// Detects whether the peer is still alive, and measures the round-trip time.
struct Keepalive {
    pings: PingPong,
    sent_at: Option<Instant>,
    ticks: Interval,
    counters: Arc<crate::peer_conn::ByteCounters>,
    /// On a channel with long transfers, written data also counts as a sign of life.
    writes_count: bool,
    last_bytes: u64,
    silent_ticks: u32,
    silent_ticks_max: u32,
    user_timeout: Option<UserTimeout>,
}

enum PingStatus {
    Pending,
    Pong(Duration),
    TimedOut,
}

impl Keepalive {
    fn new(
        pings: PingPong,
        counters: Arc<crate::peer_conn::ByteCounters>,
        channel: Channel,
        period: Duration,
        peer_timeout: Duration,
    ) -> Self {
        let mut ticks = interval(period);
        // After a pause of this process, the peer gets its full time again.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let silent_ticks_max = peer_timeout.div_duration_f64(period).ceil() as u32;
        let writes_count = channel == Channel::Bulk;
        Self {
            pings,
            sent_at: None,
            ticks,
            counters,
            writes_count,
            last_bytes: 0,
            silent_ticks: 0,
            silent_ticks_max,
            user_timeout: None,
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> PingStatus {
        let mut status = PingStatus::Pending;
        let mut noop = Context::from_waker(Waker::noop());
        if let Some(sent_at) = self.sent_at
            && let Poll::Ready(Ok(_)) = self.pings.poll_pong(&mut noop)
        {
            self.sent_at = None;
            status = PingStatus::Pong(sent_at.elapsed());
        }
        while self.ticks.poll_tick(context).is_ready() {
            let seen = self.counters.bytes_read()
                + if self.writes_count { self.counters.bytes_written() } else { 0 };
            self.silent_ticks = if seen == self.last_bytes { self.silent_ticks + 1 } else { 0 };
            self.last_bytes = seen;
            if let Some(user_timeout) = &mut self.user_timeout {
                user_timeout.update(self.counters.bytes_read(), self.ticks.period());
            }
            if self.silent_ticks > self.silent_ticks_max {
                return PingStatus::TimedOut;
            }
            if self.sent_at.is_none() && self.pings.send_ping(Ping::opaque()).is_ok() {
                // `send_ping` wakes the connection, which sends the ping when it is polled next.
                self.sent_at = Some(Instant::now());
            }
        }
        status
    }
}
