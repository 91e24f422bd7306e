//! The requests of a JSON stream: a sequence of objects, in pieces that can start and end anywhere.
//!
//! INVARIANT: at most one object of the maximum size and the latest piece are buffered.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use admission::Charge;
use api::Code;
use bytes::{Buf as _, Bytes, BytesMut};
use hyper::body::Body as _;
use prost::Message;
use prost_reflect::DynamicMessage;

use crate::body::request::Arriving;
use crate::codec::json_form::Form;
use crate::context::Shared;
use crate::limits::REUSED_BYTES_MAX;
use crate::limits::txn_size;
use crate::rpc::Rpc;
use crate::status::RpcError;

/// Reads messages from a request's body.
pub(crate) struct Values {
    shared: Arc<Shared>,
    rpc: Rpc,
    body: Arriving,
    form: &'static Form,
    objects: Objects,
    first: Option<DynamicMessage>,
    /// An incomplete object, and the last complete one, which the call may keep until it asks for another.
    charge: Charge,
    ended: bool,
}

impl Values {
    pub(crate) fn new(
        shared: Arc<Shared>,
        rpc: Rpc,
        body: Arriving,
        bytes_max: usize,
        charge: Charge,
    ) -> Self {
        let form = Form::of(rpc);
        Self { shared, rpc, body, form, objects: Objects::new(bytes_max), first: None, charge, ended: false }
    }

    /// Waits for the first value. If it is invalid, the whole request is rejected.
    pub(crate) async fn begin(&mut self) -> Result<(), RpcError> {
        self.first = std::future::poll_fn(|cx| self.poll_value(cx)).await?;
        Ok(())
    }

    /// The rest of the body.
    pub(crate) fn into_body(self) -> Arriving {
        self.body
    }

    /// The next message; `None` after the last. As in etcd, an invalid value ends the requests.
    pub(crate) fn poll_next<Q: Message + Default>(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Q>, RpcError>> {
        let mut value = self.first.take();
        if value.is_none() {
            let next = ready!(self.poll_value(cx));
            if let Err(refusal) = &next {
                if refusal.code == Code::Canceled {
                    return Poll::Ready(Err(refusal.clone()));
                }
                self.ended = true;
                self.body.refuse();
            }
            value = next.unwrap_or_default();
        }
        Poll::Ready(value.map(|value| self.receive(&value)).transpose())
    }

    fn receive<Q: Message + Default>(&self, value: &DynamicMessage) -> Result<Q, RpcError> {
        let (bytes, bytes_max) = (value.encoded_len(), self.shared.message_bytes_max);
        if bytes > bytes_max {
            return Err(RpcError::message_too_large(bytes, bytes_max));
        }
        self.shared.metrics.received_message(self.shared.metrics.call(self.rpc), bytes);
        value.transcode_to().map_err(|error| RpcError::new(Code::InvalidArgument, error.to_string()))
    }

    fn poll_value(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<DynamicMessage>, RpcError>> {
        loop {
            if self.ended {
                return Poll::Ready(Ok(None));
            }
            match self.objects.next()? {
                Some(object) if object.as_ref() == b"null" => {
                    return Poll::Ready(Ok(Some(self.form.empty())));
                }
                Some(object) => {
                    self.charge.set(self.objects.have.len() + object.len());
                    let checked = txn_size::check_json(self.rpc, &object, self.shared.member.limits());
                    let parsed = checked.and_then(|()| self.form.parse(&object));
                    return Poll::Ready(parsed.map(Some).map_err(|refusal| no_value(&refusal.text)));
                }
                None => {}
            }
            self.charge.set(self.objects.have.len());
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.objects.push(&data);
                    }
                }
                Some(Err(_)) => return Poll::Ready(Err(RpcError::canceled())),
                None if self.objects.is_torn() => return Poll::Ready(Err(no_value("unexpected EOF"))),
                None => self.ended = true,
            }
        }
    }
}

/// etcd has no specific code for an invalid value.
fn no_value(text: &str) -> RpcError {
    RpcError::new(Code::Unknown, text.to_owned())
}

/// Finds the ends of objects. Each byte is checked only once, regardless of the pieces.
struct Objects {
    have: BytesMut,
    /// The number of bytes in `have` that were checked.
    seen: usize,
    depth: usize,
    in_text: bool,
    escaped: bool,
    bytes_max: usize,
}

impl Objects {
    fn new(bytes_max: usize) -> Self {
        Self { have: BytesMut::new(), seen: 0, depth: 0, in_text: false, escaped: false, bytes_max }
    }

    fn push(&mut self, piece: &[u8]) {
        self.have.extend_from_slice(piece);
    }

    /// Whether the last value is incomplete.
    fn is_torn(&self) -> bool {
        !self.have.trim_ascii_start().is_empty()
    }

    /// The next object or `null`, if it is complete.
    fn next(&mut self) -> Result<Option<Bytes>, RpcError> {
        const NULL: &[u8] = b"null";
        if self.seen == 0 {
            let space = self.have.len() - self.have.trim_ascii_start().len();
            self.have.advance(space);
            match self.have.first() {
                None => return Ok(None),
                Some(b'{') => {}
                Some(_) if self.have.starts_with(NULL) => {
                    return Ok(Some(self.have.split_to(NULL.len()).freeze()));
                }
                Some(_) if NULL.starts_with(&self.have) => return Ok(None),
                Some(other) => {
                    let text =
                        format!("invalid character {:?} looking for beginning of value", char::from(*other));
                    return Err(no_value(&text));
                }
            }
        }
        while let Some(byte) = self.have.get(self.seen).copied() {
            self.seen += 1;
            if self.closes(byte) {
                let end = std::mem::take(&mut self.seen);
                let object = self.have.split_to(end).freeze();
                if end >= REUSED_BYTES_MAX {
                    self.have = BytesMut::from(&self.have[..]);
                }
                return Ok(Some(object));
            }
        }
        if self.have.len() > self.bytes_max {
            let text = format!("http: body larger than max ({})", self.bytes_max);
            return Err(RpcError::new(Code::ResourceExhausted, text));
        }
        Ok(None)
    }
    /// Whether this byte ends the object.
    fn closes(&mut self, byte: u8) -> bool {
        if std::mem::take(&mut self.escaped) {
            return false;
        }
        match byte {
            b'\\' if self.in_text => self.escaped = true,
            b'"' => self.in_text = !self.in_text,
            b'{' | b'[' if !self.in_text => self.depth += 1,
            b'}' | b']' if !self.in_text => {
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

    fn read(text: &[u8], size: usize) -> (Vec<String>, bool) {
        let mut objects = Objects::new(100);
        let mut found = Vec::new();
        for piece in text.chunks(size) {
            objects.push(piece);
            loop {
                match objects.next() {
                    Ok(Some(object)) => found.push(String::from_utf8_lossy(&object).into_owned()),
                    Ok(None) => break,
                    Err(_) => return (found, true),
                }
            }
        }
        (found, objects.is_torn())
    }

    #[test]
    fn objects_end_where_their_braces_close() {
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
                    read(text.as_bytes(), size),
                    (expect.iter().map(ToString::to_string).collect(), torn)
                );
            }
        }
        let endless = format!("{{\"a\":\"{}", "a".repeat(200));
        assert_eq!(read(endless.as_bytes(), 7), (Vec::new(), true));
    }
}
