//! The body of an event with large values, which are escaped while it is sent. Escaped at once, they could take six times the
//! memory that their request has waited for.

use std::collections::VecDeque;

use bytes::Bytes;
use types::v2::Event;

use crate::body::Body;
use crate::body::transfer::{CHUNK_BYTES, ChunkSource};
use crate::context::GatewayState;
use crate::v2::response::{encode_event, escaped_length, write_escaped};

/// What precedes each value. It occurs nowhere else, because the quotes in a key are escaped.
const VALUE_START: &str = r#""value":""#;

/// The same text as that of [`encode_event`].
pub(super) fn event_body(shared: &GatewayState, event: &Event, quiet: bool) -> Body {
    let chunks = EventChunks::new(event, quiet);
    let length = chunks.length();
    Body::from_chunk_source(shared, chunks, Some(length))
}

enum Piece {
    Json(String),
    Value(Bytes),
}

struct EventChunks(VecDeque<Piece>);

impl EventChunks {
    fn new(event: &Event, quiet: bool) -> Self {
        let mut outline = event.clone();
        let nodes = std::iter::once(&mut outline.node).chain(&mut outline.prev_node);
        let values: Vec<Bytes> = nodes.filter_map(|node| node.value.as_mut().map(std::mem::take)).collect();
        let (mut pieces, mut values) = (VecDeque::new(), values.into_iter());
        for json in encode_event(&outline, quiet).split_inclusive(VALUE_START) {
            pieces.push_back(Piece::Json(json.to_owned()));
            if json.ends_with(VALUE_START) {
                let mut value = values.next().unwrap_or_default();
                while !value.is_empty() {
                    pieces.push_back(Piece::Value(value.split_to(piece_length(&value))));
                }
            }
        }
        Self(pieces)
    }

    fn length(&self) -> usize {
        let length = |piece: &Piece| match piece {
            Piece::Json(json) => json.len(),
            Piece::Value(value) => escaped_length(value),
        };
        self.0.iter().map(length).sum()
    }
}

/// About the size of a chunk. It does not end within a character, which has at most three continuation bytes.
fn piece_length(value: &[u8]) -> usize {
    let start = CHUNK_BYTES.min(value.len());
    start + value[start..].iter().take(3).take_while(|byte| **byte & 0xc0 == 0x80).count()
}

impl Iterator for EventChunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let mut out = String::new();
        while out.len() < CHUNK_BYTES
            && let Some(piece) = self.0.pop_front()
        {
            match piece {
                Piece::Json(json) => out.push_str(&json),
                Piece::Value(value) => write_escaped(&mut out, &value),
            }
        }
        (!out.is_empty()).then(|| out.into())
    }
}

impl ChunkSource for EventChunks {
    fn memory_bytes(&self) -> usize {
        let bytes = |piece: &Piece| match piece {
            Piece::Json(json) => json.len(),
            Piece::Value(value) => value.len(),
        };
        self.0.iter().map(bytes).sum()
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use types::v2::{Action, Node};

    use super::*;

    #[test]
    fn chunks_have_the_text_of_the_whole_event() {
        let node = |value: Option<Vec<u8>>| Node {
            key: r#"/"value":""#.into(),
            value: value.map(Bytes::from),
            ..Node::default()
        };
        // Its length is odd, so that the pieces end at each of its bytes.
        let pattern = ["\u{2028}\u{1f600}<\"".as_bytes(), &[0x80; 5], &[1]].concat();
        for value in [None, Some(Vec::new()), Some(pattern.repeat(CHUNK_BYTES))] {
            for quiet in [false, true] {
                let prev_node = Some(node(Some(vec![1; 2 * CHUNK_BYTES])));
                let event = Event {
                    action: Action::Set,
                    node: node(value.clone()),
                    prev_node,
                    index: 1,
                    refresh: false,
                };
                let (chunks, expected) = (EventChunks::new(&event, quiet), encode_event(&event, quiet));
                assert_eq!(chunks.length(), expected.len());
                assert!(chunks.flatten().eq(expected.bytes()));
            }
        }
    }
}
