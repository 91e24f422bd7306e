//! The requests of a JSON stream: a sequence of objects, in chunks that can start and end anywhere.
//!
//! INVARIANT: at most one object of the maximum size and the latest chunk are buffered.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use admission::MemoryCharge;
use api::Code;
use bytes::{Buf as _, Bytes, BytesMut};
use prost::Message;

use crate::body::messages::{Framing, MessageReceiver};
use crate::body::request::RequestStream;
use crate::codec::json_codec::{JsonCodec, ParseError, invalid_argument};
use crate::codec::{json_diagnosis, json_ignored};
use crate::context::GatewayState;
use crate::limits::REUSED_BYTES_MAX;
use crate::rpc::Rpc;
use crate::status::RpcError;
use crate::strict::PartKind;

/// Reads messages from a request's body.
pub(crate) struct JsonReader {
    rpc: Rpc,
    messages: MessageReceiver<ObjectSplitter>,
    /// The first message, or the size of one that is too large.
    first: Option<Result<Bytes, usize>>,
}

impl JsonReader {
    pub(crate) fn new(
        shared: Arc<GatewayState>,
        rpc: Rpc,
        body: RequestStream,
        bytes_max: usize,
        charge: MemoryCharge,
    ) -> Self {
        let messages = MessageReceiver::new(shared, body, ObjectSplitter::new(rpc, bytes_max), charge);
        Self { rpc, messages, first: None }
    }

    /// Waits for the first value. If it is invalid, the whole request is rejected.
    pub(crate) async fn read_first_value(&mut self) -> Result<(), RpcError> {
        let first = std::future::poll_fn(|cx| self.messages.poll_next(cx)).await?;
        self.first = first.map(|message| self.check_size(message));
        if !self.rpc.has_request_stream()
            && self.messages.framing().is_some_and(ObjectSplitter::has_partial_value)
        {
            json_ignored::refuse_trailing_text(&self.messages.shared().strictness)?;
        }
        Ok(())
    }

    /// The rest of the body.
    pub(crate) fn into_body(mut self) -> RequestStream {
        self.messages.take_body()
    }

    /// The next message; `None` after the last. An invalid value ends the call. In etcd, it only ends the requests.
    pub(crate) fn poll_next<Q: Message + Default>(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Q>, RpcError>> {
        let next = match self.first.take() {
            Some(first) => Some(first),
            None => match ready!(self.messages.poll_next(cx)) {
                Ok(message) => message.map(|message| self.check_size(message)),
                Err(error) => return Poll::Ready(self.end_requests(error).map(|()| None)),
            },
        };
        let Some(next) = next else { return Poll::Ready(Ok(None)) };
        let shared = self.messages.shared();
        let message = next.map_err(|bytes| RpcError::message_too_large(bytes, shared.message_bytes_max))?;
        shared.metrics.count_received_message(shared.metrics.for_rpc(self.rpc), message.len());
        Poll::Ready(Q::decode(message).map(Some).map_err(|error| invalid_argument(&error)))
    }

    fn check_size(&self, message: Bytes) -> Result<Bytes, usize> {
        if message.len() > self.messages.shared().message_bytes_max {
            Err(message.len())
        } else {
            Ok(message)
        }
    }

    /// Reads no more after `error`. Fails if the call must end too.
    fn end_requests(&mut self, error: RpcError) -> Result<(), RpcError> {
        self.messages.take_body().discard_rest();
        if error.code != INVALID_VALUE {
            return Err(error);
        }
        let refuse = || {
            self.messages.shared().strictness.refuse(PartKind::StreamRequest, self.rpc as usize, || {
                format!(
                    "kvorum: a later request of this stream is invalid: {}",
                    error.text.trim_start_matches("kvorum: ")
                )
            })
        };
        Ok(self.messages.in_request(refuse)?)
    }
}

/// etcd has no specific code for an invalid value.
const INVALID_VALUE: Code = Code::Unknown;

fn invalid_value(text: &str) -> RpcError {
    RpcError::new(INVALID_VALUE, text.to_owned())
}

/// Finds the ends of objects. Each byte is checked only once, regardless of the chunks.
struct ObjectSplitter {
    rpc: Rpc,
    buffer: BytesMut,
    /// The number of bytes in `buffer` that were checked.
    scanned: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
    bytes_max: usize,
}

impl ObjectSplitter {
    fn new(rpc: Rpc, bytes_max: usize) -> Self {
        Self {
            rpc,
            buffer: BytesMut::new(),
            scanned: 0,
            depth: 0,
            in_string: false,
            escaped: false,
            bytes_max,
        }
    }

    /// Whether the last value is incomplete.
    fn has_partial_value(&self) -> bool {
        !self.buffer.trim_ascii_start().is_empty()
    }

    /// The next object or `null`, if it is complete.
    fn next(&mut self) -> Result<Option<Bytes>, RpcError> {
        const NULL: &[u8] = b"null";
        if self.scanned == 0 {
            let space = self.buffer.len() - self.buffer.trim_ascii_start().len();
            self.buffer.advance(space);
            match self.buffer.first() {
                None => return Ok(None),
                Some(b'{') => {}
                Some(_) if self.buffer.starts_with(NULL) => {
                    return Ok(Some(self.buffer.split_to(NULL.len()).freeze()));
                }
                Some(_) if NULL.starts_with(&self.buffer) => return Ok(None),
                Some(_) => return Err(invalid_value(&json_diagnosis::explain_start(self.rpc, &self.buffer))),
            }
        }
        while let Some(byte) = self.buffer.get(self.scanned).copied() {
            self.scanned += 1;
            if self.closes_object(byte) {
                let end = std::mem::take(&mut self.scanned);
                let object = self.buffer.split_to(end).freeze();
                if end >= REUSED_BYTES_MAX {
                    self.buffer = BytesMut::from(&self.buffer[..]);
                }
                return Ok(Some(object));
            }
        }
        if self.buffer.len() > self.bytes_max {
            let text = format!("http: body larger than max ({})", self.bytes_max);
            return Err(RpcError::new(Code::ResourceExhausted, text));
        }
        Ok(None)
    }

    /// Whether this byte ends the object.
    fn closes_object(&mut self, byte: u8) -> bool {
        if std::mem::take(&mut self.escaped) {
            return false;
        }
        match byte {
            b'\\' if self.in_string => self.escaped = true,
            b'"' => self.in_string = !self.in_string,
            b'{' | b'[' if !self.in_string => self.depth += 1,
            b'}' | b']' if !self.in_string => {
                self.depth = self.depth.saturating_sub(1);
                return self.depth == 0;
            }
            _ => {}
        }
        false
    }
}

impl Framing for ObjectSplitter {
    fn push(&mut self, chunk: Bytes) {
        self.buffer.extend_from_slice(&chunk);
    }

    fn next_frame(&mut self) -> Result<Option<Bytes>, RpcError> {
        self.next()
    }

    fn decode(&self, object: Bytes, shared: &GatewayState) -> Result<Bytes, RpcError> {
        let parsed = JsonCodec::for_rpc(self.rpc).transcode_request(
            &object,
            shared.member.limits(),
            &shared.strictness,
        );
        parsed.map_err(|error| match error {
            ParseError::Malformed(error) => invalid_value(&error.text),
            ParseError::IgnoredPart(error) => error.into(),
        })
    }

    fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    fn expected_bytes(&self, left: usize) -> usize {
        self.buffer.len().saturating_add(left).min(self.bytes_max)
    }

    fn reserve(&mut self, left: usize) {
        // A body of unknown length usually ends long before the limit.
        if left <= self.bytes_max {
            self.buffer.reserve(left);
        }
    }

    fn check_end(&self) -> Result<(), RpcError> {
        if !self.has_partial_value() {
            return Ok(());
        }
        Err(invalid_value(&json_diagnosis::explain_truncated(self.rpc, &self.buffer)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split_objects(text: &[u8], size: usize) -> (Vec<String>, bool) {
        let mut objects = ObjectSplitter::new(Rpc::Watch, 100);
        let mut found = Vec::new();
        for chunk in text.chunks(size) {
            objects.push(Bytes::copy_from_slice(chunk));
            loop {
                match objects.next() {
                    Ok(Some(object)) => found.push(String::from_utf8_lossy(&object).into_owned()),
                    Ok(None) => break,
                    Err(_) => return (found, true),
                }
            }
        }
        (found, objects.has_partial_value())
    }

    #[test]
    fn splitter_finds_object_ends_for_any_chunking() {
        for (text, expect, torn) in [
            ("", &[][..], false),
            (" \n ", &[], false),
            ("{}", &["{}"], false),
            ("{} {\"a\":[{}]}\n{}", &["{}", "{\"a\":[{}]}", "{}"], false),
            (r#"{"a":"}\"}{"}{"b":"\\"}"#, &[r#"{"a":"}\"}{"}"#, r#"{"b":"\\"}"#], false),
            ("null{}", &["null", "{}"], false),
            ("{}nul", &["{}"], true),
            ("{}{", &["{}"], true),
            ("{}nonsense{}", &["{}"], true),
            ("{}]", &["{}"], true),
        ] {
            for size in 1..=text.len().max(1) {
                assert_eq!(
                    split_objects(text.as_bytes(), size),
                    (expect.iter().map(ToString::to_string).collect(), torn)
                );
            }
        }
        let endless = format!("{{\"a\":\"{}", "a".repeat(200));
        assert_eq!(split_objects(endless.as_bytes(), 7), (Vec::new(), true));
    }
}
