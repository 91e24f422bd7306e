//! One connection of a crowd: what it sends, and what the member still owes it. It stays after a refusal, and never reconnects.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};

use anyhow::ensure;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{Buf as _, BytesMut};
use memchr::memmem::Finder;
use parking_lot::Mutex;
use prost::Message as _;
use proto::etcdserverpb::WatchResponse;

use super::codec::{Codec, Http1, Part};
use super::http2::Http2;
use super::mix::{Api, Group, Kind};
use super::request::{EVENT_MARKER, Request};

static MARKER: LazyLock<Finder> = LazyLock::new(|| Finder::new(EVENT_MARKER));
static JSON_MARKER: LazyLock<Finder> =
    LazyLock::new(|| Finder::new(&tests::json::base64(EVENT_MARKER)).into_owned());

/// What the clients of a group share.
pub(super) struct GroupState {
    pub(super) group: Group,
    pub(super) request: Request,
    pub(super) events: Arc<EventCounts>,
    /// The number of push-backs in this step, and the text of the first.
    pub(super) push_backs: Mutex<Option<(usize, String)>>,
}

/// The writes to the watched key of v2, or of v3.
#[derive(Default)]
pub(super) struct EventCounts {
    pub(super) sent: AtomicUsize,
    pub(super) acknowledged: AtomicUsize,
}

#[derive(Clone, Default)]
struct Call {
    /// The missing responses, not counting events.
    unanswered: usize,
    /// The number of the first event that all its watches must get.
    first_event: Option<usize>,
    events: usize,
    is_refused: bool,
    has_ended: bool,
    input: BytesMut,
}

#[derive(PartialEq)]
enum Phase {
    Connecting,
    Reading,
    Stalled,
    Closed,
}

pub(super) struct Client {
    state: Arc<GroupState>,
    pub(super) codec: Box<dyn Codec>,
    calls: Vec<Call>,
    phase: Phase,
    /// Whether it stalls by flow control where possible, rather than by leaving its socket unread.
    prefers_flow_control: bool,
    pub(super) reads_socket: bool,
}

impl GroupState {
    fn record_push_back(&self, text: &str) {
        self.push_backs.lock().get_or_insert_with(|| (0, text.trim().chars().take(300).collect())).0 += 1;
    }
}

impl Client {
    pub(super) fn new(state: Arc<GroupState>, prefers_flow_control: bool) -> Self {
        let codec: Box<dyn Codec> =
            if state.group.is_http2 { Box::new(Http2::new()) } else { Box::<Http1>::default() };
        Self {
            state,
            codec,
            calls: Vec::new(),
            phase: Phase::Connecting,
            prefers_flow_control,
            reads_socket: true,
        }
    }

    pub(super) fn on_connected(&mut self) {
        self.phase = Phase::Reading;
        if !matches!(self.state.group.kind, Kind::Read | Kind::Write | Kind::ResumingWatch) {
            self.start_calls();
        }
    }

    pub(super) fn on_closed(&mut self, error: &anyhow::Error) {
        self.phase = Phase::Closed;
        // In HTTP/1, this may belong to a refusal that is counted already.
        if self.state.group.is_http2 || !self.calls.iter().any(|call| call.is_refused && call.has_ended) {
            self.state.record_push_back(&format!("{error:#}"));
        }
    }

    /// Queues what all clients send at the same moment of a step.
    pub(super) fn on_step(&mut self) {
        let GroupState { group, request, .. } = &*self.state;
        if self.phase != Phase::Reading {
            return;
        }
        let repeats = matches!(group.kind, Kind::Read | Kind::Write | Kind::KeepAlive);
        if self.calls.is_empty() || (repeats && self.calls.iter().all(|call| call.has_ended)) {
            self.start_calls();
        } else if repeats && request.stays_open {
            for (number, call) in self.calls.iter_mut().enumerate() {
                if call.unanswered == 0 && !call.has_ended {
                    call.unanswered = 1;
                    self.codec.send(number, request.body.clone());
                }
            }
        }
    }

    pub(super) fn on_input(&mut self, input: &mut BytesMut) -> anyhow::Result<()> {
        let group = self.state.group;
        let parts = self.codec.parse(input)?;
        let has_response = !parts.is_empty();
        for (number, part) in parts {
            let Some(call) = self.calls.get_mut(number).filter(|call| !call.has_ended) else { continue };
            if let Err(error) = call.receive(part, &self.state) {
                call.has_ended = true;
                self.state.record_push_back(&error.to_string());
            } else if call.has_ended && group.kind == Kind::Wait {
                self.start_calls();
            } else if call.has_ended && group.kind == Kind::PartialHead {
                self.codec
                    .send(0, format!("GET /version HTTP/1.1\r\nCookie: {}", "c".repeat(group.bytes)).into());
            }
        }
        let is_answered = |call: &Call| call.has_ended || call.unanswered == 0;
        if group.stalls
            && self.phase == Phase::Reading
            && has_response
            && (group.kind != Kind::Watch || self.calls.iter().all(is_answered))
        {
            self.phase = Phase::Stalled;
            self.reads_socket = self.prefers_flow_control && self.codec.close_windows();
        }
        Ok(())
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.phase == Phase::Connecting
            || self.open_calls().any(|call| call.unanswered > 0)
            || self.lacks_events()
    }

    pub(super) fn lacks_events(&self) -> bool {
        let (written, watches) =
            (self.state.events.acknowledged.load(Relaxed), self.state.group.active_watches());
        let lacks = |call: &Call| {
            call.first_event.is_some_and(|first| call.events < written.saturating_sub(first) * watches)
        };
        self.open_calls().any(lacks)
    }

    pub(super) fn open_call_count(&self) -> usize {
        self.open_calls().count()
    }

    /// The calls that it reads, and that the member has not ended.
    fn open_calls(&self) -> impl Iterator<Item = &Call> {
        let calls = if self.phase == Phase::Reading { &self.calls[..] } else { &[] };
        calls.iter().filter(|call| !call.has_ended)
    }

    fn start_calls(&mut self) {
        let GroupState { group, request, .. } = &*self.state;
        let unanswered = if matches!(group.kind, Kind::PartialBody | Kind::Lock) { 0 } else { group.watches };
        self.calls = vec![Call { unanswered, ..Call::default() }; group.calls];
        self.codec.start(request, group.calls);
    }
}

impl Call {
    /// An error is a push-back.
    fn receive(&mut self, part: Part, state: &GroupState) -> anyhow::Result<()> {
        let group = &state.group;
        match part {
            Part::Head { is_ok: false } => self.is_refused = true,
            Part::Head { .. } if group.is_watcher() && group.api == Api::V2 => {
                self.count_created_watch(state);
            }
            Part::Data(data) if self.is_refused => self.input.extend_from_slice(&data),
            Part::Data(data) if group.is_watcher() || group.kind == Kind::KeepAlive => {
                let mut searched = self.input.len();
                self.input.extend_from_slice(&data);
                while let Some(length) = message_length(group.api, &self.input, searched) {
                    let message = self.input.split_to(length);
                    self.receive_message(&message, state)?;
                    searched = 0;
                }
                if self.input.is_empty() {
                    self.input = BytesMut::new();
                }
            }
            Part::Head { .. } | Part::Data(_) => {}
            Part::Error(text) => anyhow::bail!(text),
            Part::End => {
                ensure!(!self.is_refused, "{}", String::from_utf8_lossy(&self.input));
                let is_stream =
                    matches!(group.kind, Kind::Watch | Kind::ResumingWatch) || state.request.stays_open;
                ensure!(!is_stream, "the stream has ended");
                self.has_ended = true;
            }
        }
        Ok(())
    }

    fn receive_message(&mut self, message: &[u8], state: &GroupState) -> anyhow::Result<()> {
        let api = state.group.api;
        let (marker, mut rest) = (if api == Api::Json { &*JSON_MARKER } else { &*MARKER }, message);
        let width = marker.needle().len();
        while let Some(at) = marker.find(rest) {
            rest = &rest[at + width..];
            let digits =
                if api == Api::Json { &BASE64_STANDARD.decode(&rest[..width])? } else { &rest[..width] };
            let number: usize = str::from_utf8(digits)?.parse()?;
            self.events += usize::from(self.first_event.is_some_and(|first| number >= first));
        }
        if rest.len() < message.len() {
            return Ok(());
        }
        if api != Api::Grpc {
            let text = str::from_utf8(message)?;
            ensure!(text.starts_with(r#"{"result""#) && !text.contains(r#""canceled""#), "{text}");
        } else if state.group.is_watcher() {
            let response = WatchResponse::decode(&message[5..])?;
            ensure!(!response.canceled, "a watch is canceled: {}", response.cancel_reason);
        } else {
            self.unanswered = 0;
        }
        if state.group.is_watcher() && self.unanswered > 0 {
            self.count_created_watch(state);
        }
        Ok(())
    }

    fn count_created_watch(&mut self, state: &GroupState) {
        self.unanswered -= 1;
        let first = if state.group.kind == Kind::ResumingWatch { 0 } else { state.events.sent.load(Relaxed) };
        self.first_event = (self.unanswered == 0).then_some(first);
    }
}

/// The length of the first message, if it is complete. No line ends in the first `searched` bytes.
fn message_length(api: Api, input: &[u8], searched: usize) -> Option<usize> {
    static LINE_END: LazyLock<Finder> = LazyLock::new(|| Finder::new("\n"));
    if api == Api::Grpc {
        Some(5 + input.get(1..5)?.get_u32() as usize).filter(|length| *length <= input.len())
    } else {
        Some(searched + LINE_END.find(&input[searched..])? + 1)
    }
}
