//! A client's side of HTTP without I/O, and its implementation for HTTP/1.1.
//!
//! The tests are not optimized, and neither is the generic code of hyper in them. These codecs leave the CPU to the member.

use std::collections::VecDeque;
use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use memchr::memmem::Finder;

use super::request::Request;

/// A part of a response.
pub(super) enum Part {
    Head { is_ok: bool },
    Data(BytesMut),
    End,
    Error(String),
}

pub(super) trait Codec: Send {
    /// Starts calls, which are numbered from 0. The earlier ones must have ended.
    fn start(&mut self, request: &Request, calls: usize);
    /// Sends more bytes on a call.
    fn send(&mut self, call: usize, bytes: Bytes);
    /// The next bytes for the socket, if there are any.
    fn take_output(&mut self) -> Bytes;
    /// Consumes what is complete in `input`, and returns the parts with the numbers of their calls.
    fn parse(&mut self, input: &mut BytesMut) -> anyhow::Result<Vec<(usize, Part)>>;
    /// Stops the responses by flow control. Returns whether the protocol has that.
    fn close_windows(&mut self) -> bool {
        false
    }
}

static HEAD_END: LazyLock<Finder> = LazyLock::new(|| Finder::new("\r\n\r\n"));

#[derive(Default)]
pub(super) struct Http1 {
    output: VecDeque<Bytes>,
    is_chunked: bool,
    has_last_chunk: bool,
    /// The missing bytes of the body, or of the chunk.
    remaining: usize,
}

impl Codec for Http1 {
    fn start(&mut self, request: &Request, _: usize) {
        let Request { method, path, content_type, body, stays_open } = request;
        let length = body.len() + usize::from(*stays_open);
        let fields = format!("Host: member\r\nContent-Type: {content_type}\r\nContent-Length: {length}");
        self.send(0, format!("{method} {path} HTTP/1.1\r\n{fields}\r\n\r\n").into());
        self.send(0, body.clone());
    }

    fn send(&mut self, _: usize, bytes: Bytes) {
        self.output.extend((!bytes.is_empty()).then_some(bytes));
    }

    fn take_output(&mut self) -> Bytes {
        self.output.pop_front().unwrap_or_default()
    }

    fn parse(&mut self, input: &mut BytesMut) -> anyhow::Result<Vec<(usize, Part)>> {
        let mut parts = Vec::new();
        while !input.is_empty() {
            if self.remaining > 0 {
                let data = input.split_to(self.remaining.min(input.len()));
                self.remaining -= data.len();
                parts.push((0, Part::Data(data)));
            } else if self.is_chunked {
                let Some(end) = memchr::memchr(b'\n', input) else { break };
                let line = input.split_to(end + 1);
                if line == "\r\n" {
                    self.is_chunked = !self.has_last_chunk;
                } else if !self.has_last_chunk {
                    self.remaining = usize::from_str_radix(str::from_utf8(&line)?.trim_end(), 16)?;
                    self.has_last_chunk = self.remaining == 0;
                }
            } else {
                let Some(end) = HEAD_END.find(input) else { break };
                let head = str::from_utf8(&input.split_to(end + 4))?.to_lowercase();
                let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
                (self.is_chunked, self.has_last_chunk) = (length.is_none(), false);
                self.remaining = length.map_or(Ok(0), str::parse)?;
                parts.push((0, Part::Head { is_ok: head.starts_with("http/1.1 2") }));
            }
            if self.remaining == 0 && !self.is_chunked {
                parts.push((0, Part::End));
            }
        }
        Ok(parts)
    }
}
