//! What a feed holds, and how it is written to a client.
//!
//! The fields of a protobuf message can come in any order. So a response is the id of the watch, followed by bytes that
//! were encoded once for all watches.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use gateway::wire;
use prost::encoding::{self, message};
use proto::etcdserverpb::{ResponseHeader, WatchResponse};

/// The field numbers of a response.
const HEADER: u32 = 1;
const WATCH_ID: u32 = 2;
const FRAGMENT: u32 = 7;
const EVENTS: u32 = 11;

/// Maximum size of the events of a fragment, unless it has only one. A member's default limit for requests.
const FRAGMENT_BYTES_MAX: usize = 1536 * 1024;
/// Responses are collected up to this size. Larger events are passed without a copy.
const CHUNK_BYTES: usize = 32 * 1024;
/// The memory of an entry besides its events, roughly.
const ENTRY_OVERHEAD_BYTES: usize = 256;

pub(super) enum FeedEntry {
    Events(EventBatch),
    /// The member's periodic notification.
    Progress(ResponseHeader),
    /// The answer to the progress requests up to this ticket.
    ProgressReply(u64, ResponseHeader),
    /// The stream to the member has failed. The next one may have an earlier revision, or another history.
    Interruption,
}

impl FeedEntry {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Events(batch) => ENTRY_OVERHEAD_BYTES + batch.events.len(),
            _ => ENTRY_OVERHEAD_BYTES,
        }
    }
}

/// The encoded events of whole revisions.
pub(super) struct EventBatch {
    header: Vec<u8>,
    events: Bytes,
    /// The revision of each event, and where it ends.
    ends: Vec<(i64, usize)>,
}

impl EventBatch {
    pub(super) fn new(response: &WatchResponse) -> Self {
        let mut header = Vec::new();
        message::encode(HEADER, &response.header.unwrap_or_default(), &mut header);
        let mut events = Vec::with_capacity(message::encoded_len_repeated(EVENTS, &response.events));
        let mut ends = Vec::with_capacity(response.events.len());
        for event in &response.events {
            message::encode(EVENTS, event, &mut events);
            ends.push((event.kv.as_ref().map_or(0, |kv| kv.mod_revision), events.len()));
        }
        Self { header, events: events.into(), ends }
    }

    pub(super) fn count(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn last_revision(&self) -> i64 {
        self.ends.last().map_or(0, |(revision, _)| *revision)
    }
}

/// Responses that wait for the connection.
#[derive(Default)]
pub(super) struct OutputBuffer {
    chunks: VecDeque<Bytes>,
    buffer: BytesMut,
}

impl OutputBuffer {
    pub(super) fn is_full(&self) -> bool {
        !self.chunks.is_empty() || self.buffer.len() >= CHUNK_BYTES
    }

    pub(super) fn take(&mut self) -> Option<Bytes> {
        // The buffer is not kept, so that an idle stream has none.
        let rest = || Some(std::mem::take(&mut self.buffer).freeze()).filter(|rest| !rest.is_empty());
        self.chunks.pop_front().or_else(rest)
    }

    pub(super) fn put_response(&mut self, response: &WatchResponse) {
        wire::put_message(&mut self.buffer, response, false);
    }

    /// Writes the events from revision `from` on.
    pub(super) fn put_events(&mut self, id: i64, batch: &EventBatch, from: i64, in_fragments: bool) {
        let (skipped, mut rest) =
            batch.ends.split_at(batch.ends.partition_point(|(revision, _)| *revision < from));
        let mut start = skipped.last().map_or(0, |(_, end)| *end);
        while !rest.is_empty() {
            let fitting = || rest.partition_point(|(_, end)| end - start <= FRAGMENT_BYTES_MAX).max(1);
            let count = if in_fragments { fitting() } else { rest.len() };
            let end = rest[count - 1].1;
            rest = &rest[count..];
            let is_fragment = !rest.is_empty();
            let own_bytes = encoding::int64::encoded_len(WATCH_ID, &id)
                + encoding::bool::encoded_len(FRAGMENT, &is_fragment);
            let (head_bytes, event_bytes) = (own_bytes + batch.header.len(), end - start);
            let is_copied = event_bytes < CHUNK_BYTES;
            self.buffer.reserve(wire::PREFIX_BYTES + head_bytes + if is_copied { event_bytes } else { 0 });
            wire::put_prefix(&mut self.buffer, head_bytes + event_bytes);
            self.buffer.extend_from_slice(&batch.header);
            encoding::int64::encode(WATCH_ID, &id, &mut self.buffer);
            encoding::bool::encode(FRAGMENT, &is_fragment, &mut self.buffer);
            if is_copied {
                self.buffer.extend_from_slice(&batch.events[start..end]);
            } else {
                self.chunks
                    .extend([std::mem::take(&mut self.buffer).freeze(), batch.events.slice(start..end)]);
            }
            start = end;
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::{Event, KeyValue};

    use super::*;

    /// For each response: whether it is a fragment, and its revisions.
    fn write_and_decode_events(value_bytes: usize, from: i64, in_fragments: bool) -> Vec<(bool, Vec<i64>)> {
        let event = |mod_revision| {
            let kv = KeyValue { mod_revision, value: vec![0; value_bytes].into(), ..Default::default() };
            Event { kv: Some(kv), ..Default::default() }
        };
        let batch =
            EventBatch::new(&WatchResponse { events: [5, 6, 6, 9].map(event).into(), ..Default::default() });
        let mut output = OutputBuffer::default();
        output.put_events(7, &batch, from, in_fragments);
        let mut reader = wire::Reader::new(usize::MAX, wire::Encoding::Identity);
        reader.push(std::iter::from_fn(|| output.take()).flatten().collect());
        let summary = |message| {
            let response: WatchResponse = wire::decode(message).expect("a response");
            assert_eq!(response.watch_id, 7);
            (
                response.fragment,
                response.events.into_iter().filter_map(|event| Some(event.kv?.mod_revision)).collect(),
            )
        };
        std::iter::from_fn(|| reader.next().expect("framed")).map(summary).collect()
    }

    #[test]
    fn output_skips_earlier_revisions_and_fragments_on_request() {
        assert_eq!(write_and_decode_events(1, 6, true), [(false, vec![6, 6, 9])]);
        assert_eq!(write_and_decode_events(1, 10, false), []);
        assert_eq!(write_and_decode_events(700_000, 0, false), [(false, vec![5, 6, 6, 9])]);
        assert_eq!(write_and_decode_events(700_000, 6, true), [(true, vec![6, 6]), (false, vec![9])]);
        assert_eq!(write_and_decode_events(2_000_000, 7, true), [(false, vec![9])]);
    }
}
