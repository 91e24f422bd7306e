//! Sends a large revision as one line of JSON, which is encoded part by part.
//!
//! Clients rely on etcd's framing, in which a line is one HTTP chunk or one WebSocket frame. Both begin with their length, so the
//! events are encoded twice. The line is then streamed like a gRPC message, so a slow client holds no more than a slow gRPC client.
//!
//! INVARIANT: a line is one chunk or frame. If an error ends it early, the connection breaks.

use std::sync::Arc;

use api::StoredEvents;
use bytes::{Buf as _, BufMut as _, BytesMut};
use prost::Message as _;
use proto::etcdserverpb::WatchResponse;
use types::SharedEvent;

use super::{copied_bytes, event_to_proto};
use crate::codec::json_codec::LineEncoder;
use crate::conn::activity::LineFraming;
use crate::status::RpcError;
use crate::stream::ResponseWriter;

/// What surrounds the events in a line that has nothing else. They are the last field of any line.
const LINE_START: &[u8] = br#"{"result":{"events":["#;
const LINE_END: &[u8] = b"]}}\n";
/// How much of the events in memory is encoded at once. Revisions share a line only below this size.
pub(super) const PART_BYTES: usize = 256 << 10;

/// Where the events of the revision are.
pub(super) enum EventSource<'e> {
    History(&'e mut dyn StoredEvents),
    /// With the number of those that were read.
    Memory(&'e [Arc<SharedEvent>], usize),
}

impl EventSource<'_> {
    async fn next(&mut self) -> Result<Option<Arc<[Arc<SharedEvent>]>>, RpcError> {
        match self {
            Self::History(events) => Ok(events.next().await?),
            Self::Memory(events, position) => {
                tokio::task::yield_now().await;
                let mut bytes = 0;
                let fits = |event: &&Arc<SharedEvent>| {
                    let before = bytes;
                    bytes += copied_bytes(event, false);
                    before < PART_BYTES
                };
                let part: Arc<[_]> = events[*position..].iter().take_while(fits).cloned().collect();
                *position += part.len();
                Ok(Some(part).filter(|part| !part.is_empty()))
            }
        }
    }
}

/// The line in parts, without [`LINE_END`].
struct LineParts<'e> {
    encoder: LineEncoder,
    head: WatchResponse,
    events: EventSource<'e>,
    /// The size of the parts so far in protobuf, which is what the metrics count.
    message_bytes: usize,
}

impl LineParts<'_> {
    async fn next(&mut self) -> Result<Option<BytesMut>, RpcError> {
        let Some(events) = self.events.next().await? else { return Ok(None) };
        let is_first = self.message_bytes == 0;
        let head = if is_first { self.head.clone() } else { WatchResponse::default() };
        let events = events.iter().map(|shared| event_to_proto(&shared.event)).collect();
        let (response, mut part) = (WatchResponse { events, ..head }, BytesMut::new());
        self.encoder.put_line(&mut part, &response)?;
        self.message_bytes += response.encoded_len();
        debug_assert!(part.ends_with(LINE_END) && (is_first || part.starts_with(LINE_START)));
        part.truncate(part.len() - LINE_END.len());
        if !is_first {
            part.advance(LINE_START.len() - 1);
            part[0] = b',';
        }
        Ok(Some(part))
    }

    /// The length of the whole line; `None` if the watch has no events in this revision.
    async fn measure(&mut self) -> Result<Option<usize>, RpcError> {
        let mut bytes = 0;
        while let Some(part) = self.next().await? {
            bytes += part.len();
        }
        self.message_bytes = 0;
        match &mut self.events {
            EventSource::History(events) => events.rewind(),
            EventSource::Memory(_, position) => *position = 0,
        }
        Ok((bytes > 0).then_some(bytes + LINE_END.len()))
    }
}

/// Earlier responses must have been flushed.
pub(super) async fn write(
    responses: &mut ResponseWriter,
    (encoder, framing): (LineEncoder, LineFraming),
    head: WatchResponse,
    events: EventSource<'_>,
) -> Result<(), RpcError> {
    let mut parts = LineParts { encoder, head, events, message_bytes: 0 };
    if let LineFraming::HttpChunk(length) = &framing {
        responses.report_backpressure(true);
        length.wait_flushed().await;
        responses.report_backpressure(false);
    }
    let mut unannounced = None;
    if !matches!(framing, LineFraming::None) {
        let Some(bytes) = parts.measure().await? else { return Ok(()) };
        unannounced = Some(bytes);
    }
    let ended = loop {
        if responses.is_full() {
            responses.flush().await;
        }
        responses.admit_events(|| super::UNREAD_EVENTS_BYTES, true).await;
        match parts.next().await {
            Ok(Some(part)) => responses.buffer().put(part),
            ended => break ended.map(drop),
        }
        // Only with the first part, so that an earlier error gets a chunk or frame of its own.
        match (&framing, unannounced.take()) {
            (LineFraming::HttpChunk(length), Some(bytes)) => length.announce(bytes),
            (LineFraming::WebSocketFrame(length), Some(bytes)) => length.announce(bytes - b"\n".len()),
            _ => {}
        }
    };
    if parts.message_bytes > 0 {
        // After an error, the line stays invalid, and the error gets one of its own.
        responses.buffer().put(if ended.is_ok() { LINE_END } else { b"\n" });
        responses.count_response(parts.message_bytes);
        responses.flush().await;
    }
    ended
}
