//! Tracks the activity of a connection, to detect slow request heads and idle connections.
//!
//! The socket records traffic, the service records requests, and a timer evaluates both. Recording costs one relaxed
//! store each; the timer runs rarely.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use admission::{MemoryAccount, MemoryCharge};
use bytes::{Bytes, BytesMut};
use http::Version;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, MissedTickBehavior, Sleep, interval, sleep};

use crate::conn::chunk_merger::NextChunkLength;
use crate::conn::request_target::RequestLine;
use crate::conn::upgrade::{NextFrameLength, WebSocketUpgrade};
use crate::limits::Limits;
use crate::limits::call_limit::CallLimit;
use crate::limits::memory::{CALL_BYTES, CONNECTION_BYTES, REQUEST_COPIES, ReadMeter};

/// The start of every HTTP/2 connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// This much of a head is enough for ordinary calls with a token. The number of calls limits it.
const UNCOUNTED_HEAD_BYTES: usize = 2 * 1024;

thread_local! {
    /// Under a memory limit, the calls of this worker that have not begun to run, without the first of each connection.
    static UNSTARTED: Arc<AtomicUsize> = Arc::default();
}

/// Why a connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CloseReason {
    /// A request's head did not arrive in time.
    SlowHead,
    /// There was no traffic for too long.
    Idle,
}

/// What a connection is doing.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ConnectionPhase {
    /// No request has begun on it.
    Unused,
    Http2,
    /// An HTTP/1 request is being received or answered.
    Busy,
    /// The last HTTP/1 response ended at this time.
    IdleSince(Instant),
}

/// What has to contain a whole line of JSON on a connection.
#[derive(Clone, Debug)]
pub(crate) enum LineFraming {
    /// Nothing, because HTTP/1.0 has no chunks, and the clients of HTTP/2 do not see its frames.
    None,
    HttpChunk(Arc<NextChunkLength>),
    WebSocketFrame(NextFrameLength),
}

/// The state of one connection, shared by its socket and its requests.
#[derive(Debug)]
pub(crate) struct ConnectionActivity {
    /// The limit for the calls of all connections.
    call_limit: Arc<CallLimit>,
    /// The connection is HTTP/2, which has pings instead.
    http2: AtomicBool,
    /// Requests that have arrived and are not answered yet.
    in_flight: AtomicU32,
    /// Those that use the reserve of the memory.
    reserved: AtomicU32,
    /// A v2 wait was admitted on it.
    has_waited: AtomicBool,
    /// [`UNSTARTED`] of its thread.
    unstarted: Arc<AtomicUsize>,
    /// There was traffic since the last tick.
    had_traffic: AtomicBool,
    /// Bytes have arrived since the last request started or ended, so they belong to the next request's head.
    head_open: AtomicBool,
    /// They are more than the line break that some clients send after a request.
    head_has_text: AtomicBool,
    has_had_request: AtomicBool,
    /// When the last HTTP/1 response ended.
    answered: Mutex<Option<Instant>>,
    /// Nothing was written since the last request started, so the next bytes begin a response.
    unanswered: AtomicBool,
    /// The memory that it holds.
    pub(crate) account: Arc<MemoryAccount>,
    /// What the connection becomes when its last request is answered.
    upgrade: Mutex<Option<WebSocketUpgrade>>,
    /// Set when it has become a WebSocket.
    next_frame_length: OnceLock<NextFrameLength>,
    pub(crate) next_chunk_length: Arc<NextChunkLength>,
}

impl ConnectionActivity {
    /// A new connection without traffic.
    pub(crate) fn new(call_limit: Arc<CallLimit>, account: Arc<MemoryAccount>) -> Self {
        let no = AtomicBool::default;
        Self {
            call_limit,
            http2: no(),
            in_flight: AtomicU32::default(),
            reserved: AtomicU32::default(),
            unstarted: UNSTARTED.with(Arc::clone),
            has_waited: no(),
            had_traffic: no(),
            head_open: no(),
            head_has_text: no(),
            has_had_request: no(),
            answered: Mutex::default(),
            unanswered: no(),
            account,
            upgrade: Mutex::default(),
            next_frame_length: OnceLock::new(),
            next_chunk_length: Arc::default(),
        }
    }

    /// Starts a request. It ends when the result is dropped, together with the response.
    pub(crate) fn begin_call(self: &Arc<Self>, head_bytes: usize) -> CallGuard {
        let others = self.in_flight.fetch_add(1, Ordering::Relaxed);
        self.head_open.store(false, Ordering::Relaxed);
        self.has_had_request.store(true, Ordering::Relaxed);
        self.unanswered.store(others == 0, Ordering::Relaxed);
        let slot = match others == 0 {
            true => CallLimitStatus::Uncounted,
            false if self.call_limit.has_capacity_for(others) && self.call_limit.try_acquire() => {
                CallLimitStatus::Counted
            }
            false => CallLimitStatus::Denied,
        };
        let is_unstarted = others > 0 && self.account.pool().is_limited();
        if is_unstarted {
            self.unstarted.fetch_add(1, Ordering::Relaxed);
        }
        let mut head = self.account.new_charge();
        head.resize(head_bytes.saturating_sub(UNCOUNTED_HEAD_BYTES) * REQUEST_COPIES);
        CallGuard {
            activity: Arc::clone(self),
            slot,
            head,
            state: self.account.hold(CALL_BYTES / 2),
            is_reserved: false,
            is_unstarted,
        }
    }

    /// Turns the connection into a WebSocket after the response.
    pub(crate) fn set_upgrade(&self, session: WebSocketUpgrade) {
        self.next_frame_length.get_or_init(|| session.next_frame_length.clone());
        *self.upgrade.lock() = Some(session);
    }

    pub(crate) fn line_framing(&self, version: Version) -> LineFraming {
        match self.next_frame_length.get() {
            Some(length) => LineFraming::WebSocketFrame(length.clone()),
            None if version == Version::HTTP_11 => {
                LineFraming::HttpChunk(Arc::clone(&self.next_chunk_length))
            }
            None => LineFraming::None,
        }
    }

    /// The session of a WebSocket that follows.
    pub(crate) fn take_upgrade(&self) -> Option<WebSocketUpgrade> {
        let session = self.upgrade.lock().take();
        if session.is_some() {
            // What follows are messages, and not the head of a request.
            self.head_open.store(true, Ordering::Relaxed);
        }
        session
    }

    /// Whether an HTTP/1 client waits for its response.
    fn awaits_response(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) > 0 && !self.http2.load(Ordering::Relaxed)
    }

    pub(crate) fn phase(&self) -> ConnectionPhase {
        if self.http2.load(Ordering::Relaxed) {
            let is_used = self.has_had_request.load(Ordering::Relaxed);
            if is_used { ConnectionPhase::Http2 } else { ConnectionPhase::Unused }
        } else if self.awaits_response() || self.head_has_text.load(Ordering::Relaxed) {
            ConnectionPhase::Busy
        } else {
            self.answered.lock().map_or(ConnectionPhase::Unused, ConnectionPhase::IdleSince)
        }
    }

    /// Returns when the connection should be closed.
    pub(crate) async fn wait_for_timeout(&self, limits: &Limits) -> CloseReason {
        const TICK_MIN: Duration = Duration::from_millis(10);
        let period = (limits.header_time_max.min(limits.idle_time_max) / 2).max(TICK_MIN);
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;
        let (mut slow, mut idle) = (Duration::ZERO, Duration::ZERO);
        loop {
            ticks.tick().await;
            let moved = self.had_traffic.swap(false, Ordering::Relaxed);
            let busy = self.http2.load(Ordering::Relaxed) || self.in_flight.load(Ordering::Relaxed) > 0;
            let waits_for_head = !busy && self.head_open.load(Ordering::Relaxed);
            slow = if waits_for_head { slow + period } else { Duration::ZERO };
            idle = if busy || moved { Duration::ZERO } else { idle + period };
            if slow > limits.header_time_max {
                return CloseReason::SlowHead;
            }
            if idle > limits.idle_time_max {
                return CloseReason::Idle;
            }
        }
    }
}

/// A request in progress.
#[derive(Debug)]
pub(crate) struct CallGuard {
    activity: Arc<ConnectionActivity>,
    slot: CallLimitStatus,
    head: MemoryCharge,
    state: MemoryCharge,
    is_reserved: bool,
    is_unstarted: bool,
}

/// How a call counts towards the limit for all calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallLimitStatus {
    /// It is not counted.
    Uncounted,
    /// It is counted.
    Counted,
    /// The limit is reached.
    Denied,
}

impl CallGuard {
    /// Whether a response that the client does not read keeps the call open. An HTTP/1 connection has only one, and is closed
    /// if nothing is read for too long.
    pub(crate) fn unread_response_keeps_call_open(&self) -> bool {
        self.activity.http2.load(Ordering::Relaxed)
    }

    /// Counts a response as backlog until it is sent.
    pub(crate) fn count_as_backlog(&self, response: Bytes) -> Bytes {
        self.head.track_chunk(response)
    }

    /// See [`MemoryCharge::track_event`].
    pub(crate) fn count_event_as_backlog(&self, event: Bytes) -> Bytes {
        self.head.track_event(event)
    }

    pub(crate) fn mark_started(&mut self) {
        if std::mem::take(&mut self.is_unstarted) {
            self.activity.unstarted.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Notes that the call is a v2 wait, which its client sends again after each event.
    pub(crate) fn mark_v2_wait(&self) {
        self.activity.has_waited.store(true, Ordering::Relaxed);
    }

    /// Whether it is the only call of a connection that has had a v2 wait.
    pub(crate) fn follows_v2_wait(&self) -> bool {
        self.slot == CallLimitStatus::Uncounted && self.activity.has_waited.load(Ordering::Relaxed)
    }

    /// Whether there is memory to run the call. If not, up to `reserved_calls` use the reserve.
    pub(crate) fn admit(&mut self, reserved_calls: impl FnOnce() -> u32) -> bool {
        self.state.resize(CALL_BYTES);
        if self.activity.account.has_room() {
            return true;
        }
        let is_closing = self.activity.account.pool().pressure() == memory::MemoryPressure::Close;
        let calls_max = reserved_calls().min(if is_closing { 1 } else { u32::MAX });
        // All calls of a connection run on one thread.
        self.is_reserved = self.activity.reserved.load(Ordering::Relaxed) < calls_max;
        self.activity.reserved.fetch_add(self.is_reserved.into(), Ordering::Relaxed);
        self.is_reserved
    }

    /// Whether memory is short, and its connection has large buffers, which only its end would free.
    pub(crate) fn has_oversized_buffers(&self) -> bool {
        let account = &self.activity.account;
        account.pool().pressure() >= memory::MemoryPressure::Wait
            && account.total_bytes() > 2 * CONNECTION_BYTES
    }

    /// Whether the call must be rejected because too many others are in progress.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.slot == CallLimitStatus::Denied
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        if self.slot == CallLimitStatus::Counted {
            self.activity.call_limit.release();
        }
        self.mark_started();
        if self.is_reserved {
            self.activity.reserved.fetch_sub(1, Ordering::Relaxed);
        }
        self.activity.in_flight.fetch_sub(1, Ordering::Relaxed);
        // The bytes received in the meantime were this request's body.
        self.activity.head_open.store(false, Ordering::Relaxed);
        self.activity.head_has_text.store(false, Ordering::Relaxed);
        if !self.activity.http2.load(Ordering::Relaxed) {
            *self.activity.answered.lock() = Some(Instant::now());
        }
    }
}

/// The maximum number of bytes that are read ahead to find the end of a connection.
const AHEAD_BYTES_MAX: usize = 16 * 1024;

/// The start of every HTTP/1 response.
const RESPONSE_START: &[u8] = b"HTTP/1.";

/// When its bytes are sent to a client that has half-closed the connection, in milliseconds after that.
const PROBE_TIMES_MS: [u64; RESPONSE_START.len()] = [0, 0, 1, 5, 20, 80, 320];

/// A socket that records its traffic, and notices that an HTTP/1 client has disconnected while it was waiting for its
/// response. hyper could notice that too, but would not answer clients that have only ended their side. And it would not
/// notice it if the client has sent more than its request, for example a line break.
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct MonitoredSocket<S> {
    socket: S,
    meter: ReadMeter,
    /// What was read ahead, and is still to be delivered.
    ahead: BytesMut,
    activity: Arc<ConnectionActivity>,
    /// The rest of HTTP/2's preface that is expected; `None` once the protocol is known.
    preface_left: Option<&'static [u8]>,
    wrote: bool,
    line: RequestLine,
    /// What was read and got escapes, and is still to be delivered.
    escaped: BytesMut,
    /// hyper waits for more data. So it also notices the end of the connection.
    is_awaited: bool,
    half_closed_time_max: Duration,
    /// When the client half-closed the connection, and the timer for the next check.
    half_closed: Option<(Instant, Pin<Box<Sleep>>)>,
    /// How many bytes of the response were sent in advance.
    probed: usize,
    /// The client has ended its side of an HTTP/2 connection, which ends all calls.
    has_http2_ended: bool,
}

impl<S> MonitoredSocket<S> {
    /// Wraps a socket from which only `ahead` has been read yet.
    pub(crate) fn new(
        socket: S,
        ahead: BytesMut,
        activity: Arc<ConnectionActivity>,
        limits: &Limits,
    ) -> Self {
        Self {
            socket,
            meter: ReadMeter::new(activity.account.hold(CONNECTION_BYTES)),
            ahead,
            activity,
            preface_left: Some(PREFACE),
            wrote: false,
            line: RequestLine::Past,
            escaped: BytesMut::new(),
            is_awaited: false,
            half_closed_time_max: limits.half_closed_time_max,
            half_closed: None,
            probed: 0,
            has_http2_ended: false,
        }
    }

    /// Records the result of a write. After the end of an HTTP/2 connection, h2 still waits to send its last frame. The
    /// system of a client that has left may refuse that for minutes, in which the frame would keep its memory.
    fn finish_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        // An answer to a ping says nothing about whether the client reads its events.
        if let Poll::Ready(Ok(256..)) = written {
            self.activity.account.record_progress();
        }
        match written {
            Poll::Ready(Ok(_)) => self.record_write(),
            Poll::Pending if self.has_http2_ended => {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            _ => {}
        }
        written
    }

    fn record_write(&mut self) {
        self.wrote = true;
        self.meter.unanswered_bytes = 0;
        self.half_closed = None;
        self.activity.unanswered.store(false, Ordering::Relaxed);
        self.activity.had_traffic.store(true, Ordering::Relaxed);
    }

    /// Records received bytes. Returns their replacement, if they have a request target that needs escapes.
    fn record_read(&mut self, bytes: &[u8]) -> Option<BytesMut> {
        if bytes.is_empty() {
            return None;
        }
        let activity = &self.activity;
        self.meter.record_read(bytes.len(), activity.account.pool());
        if self.line == RequestLine::Past
            && !activity.http2.load(Ordering::Relaxed)
            && activity.in_flight.load(Ordering::Relaxed) == 0
            && !activity.head_open.load(Ordering::Relaxed)
        {
            self.line = RequestLine::Expected;
        }
        self.match_http2_preface(bytes);
        self.activity.had_traffic.store(true, Ordering::Relaxed);
        self.activity.head_open.store(true, Ordering::Relaxed);
        if !bytes.trim_ascii_start().is_empty() {
            self.activity.head_has_text.store(true, Ordering::Relaxed);
        }
        self.line.push(bytes)
    }

    /// A connection is HTTP/2 if it starts with the complete preface, which may arrive in chunks. Until then, the
    /// timeouts of HTTP/1 apply, so that an incomplete preface does not keep it open.
    fn match_http2_preface(&mut self, bytes: &[u8]) {
        let Some(rest) = self.preface_left else { return };
        let (chunk, left) = rest.split_at(rest.len().min(bytes.len()));
        let matches = bytes.starts_with(chunk);
        self.preface_left = (matches && !left.is_empty()).then_some(left);
        if matches && left.is_empty() {
            self.activity.http2.store(true, Ordering::Relaxed);
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> MonitoredSocket<S> {
    /// Fails if a client that has half-closed the connection has disconnected. Only a write tells whether it still reads,
    /// so the start of the response is sent in advance, byte by byte: a closed socket answers with a reset, which fails
    /// the next write.
    fn probe_half_closed(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let (ended, timer) =
            self.half_closed.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(Duration::ZERO))));
        loop {
            let probe =
                PROBE_TIMES_MS.get(self.probed).filter(|_| self.activity.unanswered.load(Ordering::Relaxed));
            let after =
                probe.map(|ms| Duration::from_millis(*ms)).filter(|after| *after < self.half_closed_time_max);
            let due = *ended + after.unwrap_or(self.half_closed_time_max);
            if Instant::now() < due {
                timer.as_mut().reset(due);
                if timer.as_mut().poll(cx).is_pending() {
                    return Ok(());
                }
            }
            let byte = after
                .and(RESPONSE_START.get(self.probed..=self.probed))
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            let mut socket = Pin::new(&mut self.socket);
            let Poll::Ready(written) = socket.as_mut().poll_write(cx, byte)? else { return Ok(()) };
            self.probed += written.max(1);
            let _: Poll<()> = socket.poll_flush(cx)?;
        }
    }

    /// Skips the bytes of `buf` that were sent in advance, and returns their number.
    fn skip_bytes_sent_as_probe(&mut self, buf: &[u8]) -> usize {
        let skipped = self.probed.min(buf.len());
        self.probed -= skipped;
        self.record_write();
        skipped
    }

    /// Reads ahead. Fails if the client has disconnected.
    fn read_ahead(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let (mut little, mut much) = ([0; 1024], Vec::new());
        while self.ahead.len() < AHEAD_BYTES_MAX {
            // Usually, there is nothing to read.
            if !self.ahead.is_empty() {
                much.resize(AHEAD_BYTES_MAX, 0);
            }
            let mut read = ReadBuf::new(if much.is_empty() { &mut little } else { &mut much });
            match Pin::new(&mut self.socket).poll_read(cx, &mut read) {
                // From now on, the connection is polled when something arrives, or when it ends.
                Poll::Pending => break,
                Poll::Ready(result) => result?,
            }
            if read.filled().is_empty() {
                return self.probe_half_closed(cx);
            }
            self.activity.account.pool().record_allocation(read.filled().len());
            self.ahead.extend_from_slice(read.filled());
        }
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MonitoredSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.escaped.is_empty() {
            let before = buf.filled().len();
            if self.ahead.is_empty() {
                let Self { meter, activity, socket, .. } = &mut *self;
                let unstarted = activity
                    .http2
                    .load(Ordering::Relaxed)
                    .then(|| activity.unstarted.load(Ordering::Relaxed));
                let is_ready = meter.poll_ready(cx, activity.account.pool(), unstarted).is_ready();
                let read = if is_ready { Pin::new(socket).poll_read(cx, buf) } else { Poll::Pending };
                self.is_awaited = read.is_pending();
                ready!(read)?;
                let has_ended = buf.filled().len() == before && buf.remaining() > 0;
                self.has_http2_ended = has_ended && self.activity.http2.load(Ordering::Relaxed);
            } else {
                let length = self.ahead.len().min(buf.remaining());
                buf.put_slice(&self.ahead.split_to(length));
            }
            let Some(escaped) = self.record_read(buf.filled().get(before..).unwrap_or_default()) else {
                return Poll::Ready(Ok(()));
            };
            buf.set_filled(before);
            self.escaped = escaped;
        }
        let length = self.escaped.len().min(buf.remaining());
        buf.put_slice(&self.escaped.split_to(length));
        if self.escaped.is_empty() {
            // Frees the memory.
            self.escaped = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for MonitoredSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.probed > 0 {
            return Poll::Ready(Ok(self.skip_bytes_sent_as_probe(buf)));
        }
        let written = Pin::new(&mut self.socket).poll_write(cx, buf);
        self.finish_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.probed > 0 {
            return Poll::Ready(Ok(bufs
                .iter()
                .find(|buf| !buf.is_empty())
                .map_or(0, |buf| self.skip_bytes_sent_as_probe(buf))));
        }
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, bufs);
        self.finish_write(written)
    }

    /// The socket supports vectored writes. But h2 only asks once, before its first write, and then passes every
    /// payload above 256 bytes as a separate buffer, with one system call for each response. If the first answer is
    /// "no", it copies payloads of up to 1 KiB together, and writes many responses at once. Measured in
    /// docs/decisions/0002-worker-threads.md.
    fn is_write_vectored(&self) -> bool {
        self.wrote && self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::take(&mut self.is_awaited) && self.activity.awaits_response() {
            self.read_ahead(cx)?;
        }
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use admission::{Config, Scheduler};
    use telemetry::Registry;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn blocked_write_fails_only_after_an_http2_client_has_ended_its_side() {
        for (sent, fails) in [(PREFACE, true), (b"GET / HTTP/1.1\r\n\r\n", false)] {
            let account = Scheduler::new(Config::default(), &Registry::new()).open_memory_account(None);
            let activity = Arc::new(ConnectionActivity::new(Arc::new(CallLimit::new(1)), account));
            let (mut client, server) = duplex(64);
            let mut socket = MonitoredSocket::new(server, BytesMut::new(), activity, &Limits::default());
            client.write_all(sent).await.expect("it fits");
            client.shutdown().await.expect("it is open");
            socket.read_to_end(&mut Vec::new()).await.expect("it ends");
            let written = tokio::time::timeout(Duration::from_mins(1), socket.write_all(&[0; 65])).await;
            assert_eq!(written.ok().map(|result| result.is_err()), fails.then_some(true));
        }
    }
}
