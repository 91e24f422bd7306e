//! The requests of a JSON stream: a sequence of objects, in chunks that can start and end anywhere.
//!
//! INVARIANT: at most one object of the maximum size and the latest chunk are buffered.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use admission::MemoryCharge;
use api::Code;
use bytes::{Buf as _, Bytes, BytesMut};
use hyper::body::Body as _;
use prost::Message;
use prost_reflect::DynamicMessage;

use crate::body::request::RequestStream;
use crate::codec::json_codec::{JsonCodec, ParseError};
use crate::codec::{json_diagnosis, json_ignored};
use crate::context::GatewayState;
use crate::limits::REUSED_BYTES_MAX;
use crate::rpc::Rpc;
use crate::status::RpcError;

/// Reads messages from a request's body.
pub(crate) struct JsonReader {
    shared: Arc<GatewayState>,
    rpc: Rpc,
    body: RequestStream,
    codec: &'static JsonCodec,
    objects: ObjectSplitter,
    first: Option<DynamicMessage>,
    /// An incomplete object, and the last complete one, which the call may keep until it asks for another.
    charge: MemoryCharge,
    ended: bool,
}

impl JsonReader {
    pub(crate) fn new(
        shared: Arc<GatewayState>,
        rpc: Rpc,
        body: RequestStream,
        bytes_max: usize,
        charge: MemoryCharge,
    ) -> Self {
        let codec = JsonCodec::for_rpc(rpc);
        Self {
            shared,
            rpc,
            body,
            codec,
            objects: ObjectSplitter::new(rpc, bytes_max),
            first: None,
            charge,
            ended: false,
        }
    }

    /// Waits for the first value. If it is invalid, the whole request is rejected.
    pub(crate) async fn read_first_value(&mut self) -> Result<(), RpcError> {
        self.first = std::future::poll_fn(|cx| self.poll_value(cx)).await?;
        if !self.rpc.has_request_stream() && self.objects.has_partial_value() {
            json_ignored::refuse_trailing_text(&self.shared.strictness)?;
        }
        Ok(())
    }

    /// The rest of the body.
    pub(crate) fn into_body(self) -> RequestStream {
        self.body
    }

    /// The next message; `None` after the last. An invalid value ends the call. In etcd, it only ends the requests.
    pub(crate) fn poll_next<Q: Message + Default>(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Q>, RpcError>> {
        let mut value = self.first.take();
        if value.is_none() {
            let next = ready!(self.poll_value(cx));
            if let Err(error) = &next {
                if error.code == Code::Canceled {
                    return Poll::Ready(Err(error.clone()));
                }
                self.ended = true;
                self.body.discard_rest();
                // An ignored part is refused already, and has this code.
                if error.code == Code::InvalidArgument {
                    return Poll::Ready(Err(error.clone()));
                }
                self.shared.strictness.refuse(("later request", self.rpc as usize), || {
                    format!(
                        "kvorum: a later request of this stream is invalid: {}",
                        error.text.trim_start_matches("kvorum: ")
                    )
                })?;
            }
            value = next.unwrap_or_default();
        }
        Poll::Ready(value.map(|value| self.decode_request(&value)).transpose())
    }

    fn decode_request<Q: Message + Default>(&self, value: &DynamicMessage) -> Result<Q, RpcError> {
        let (bytes, bytes_max) = (value.encoded_len(), self.shared.message_bytes_max);
        if bytes > bytes_max {
            return Err(RpcError::message_too_large(bytes, bytes_max));
        }
        self.shared.metrics.count_received_message(self.shared.metrics.for_rpc(self.rpc), bytes);
        value.transcode_to().map_err(|error| RpcError::new(Code::InvalidArgument, error.to_string()))
    }

    fn poll_value(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<DynamicMessage>, RpcError>> {
        loop {
            if self.ended {
                return Poll::Ready(Ok(None));
            }
            match self.objects.next()? {
                Some(object) if object.as_ref() == b"null" => {
                    return Poll::Ready(Ok(Some(self.codec.empty_request())));
                }
                Some(object) => {
                    self.charge.resize(self.objects.buffer.len() + object.len());
                    let parsed =
                        self.codec.parse(&object, self.shared.member.limits(), &self.shared.strictness);
                    return Poll::Ready(parsed.map(Some).map_err(|error| match error {
                        ParseError::Malformed(error) => invalid_value(&error.text),
                        ParseError::IgnoredPart(error) => error.into(),
                    }));
                }
                None => {}
            }
            self.charge.resize(self.objects.buffer.len());
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.objects.push(&data);
                    }
                }
                Some(Err(_)) => return Poll::Ready(Err(RpcError::canceled())),
                None if self.objects.has_partial_value() => {
                    let text = json_diagnosis::explain_truncated(self.rpc, &self.objects.buffer);
                    return Poll::Ready(Err(invalid_value(&text)));
                }
                None => self.ended = true,
            }
        }
    }
}

/// etcd has no specific code for an invalid value.
fn invalid_value(text: &str) -> RpcError {
    RpcError::new(Code::Unknown, text.to_owned())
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

    fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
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

#[cfg(test)]
mod tests {
    use super::*;

    fn split_objects(text: &[u8], size: usize) -> (Vec<String>, bool) {
        let mut objects = ObjectSplitter::new(Rpc::Watch, 100);
        let mut found = Vec::new();
        for chunk in text.chunks(size) {
            objects.push(chunk);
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
