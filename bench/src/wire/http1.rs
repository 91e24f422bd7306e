//! The client side of HTTP/1.1 with keep-alive and one request at a time.
//!
//! Requests are given as complete text. Responses must have a `Content-Length` or use chunks; anything else closes
//! the connection.

use bytes::{Buf as _, BytesMut};

use super::{CallResult, ClientIndex, UnaryCodec, WireError};

const HEAD_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ParseState {
    Head,
    /// The remaining bytes of the body.
    Body(usize),
    ChunkSize,
    /// The remaining bytes of a chunk, without the line end after it.
    Chunk(usize),
    ChunkEnd,
    Trailers,
}

/// One HTTP/1.1 connection.
pub(crate) struct Http1Codec {
    output: BytesMut,
    state: ParseState,
    status: u16,
    body: Vec<u8>,
    body_bytes: usize,
    body_kept_max: usize,
}

impl Http1Codec {
    /// Creates an idle connection that keeps `body_kept_max` bytes of each response.
    pub(crate) fn new(body_kept_max: usize) -> Self {
        Self {
            output: BytesMut::with_capacity(8 << 10),
            state: ParseState::Head,
            status: 0,
            body: Vec::new(),
            body_bytes: 0,
            body_kept_max,
        }
    }

    /// The status of the response, once its head has arrived.
    pub(crate) fn status(&self) -> Option<u16> {
        (self.status != 0).then_some(self.status)
    }

    fn on_response_head(&mut self, head: &[u8]) -> Result<(), WireError> {
        let head = str::from_utf8(head).map_err(|_| protocol_error("a response head is not text"))?;
        let mut lines = head.split("\r\n");
        let status =
            lines.next().and_then(|line| line.strip_prefix("HTTP/1.1 ")).and_then(|line| line.get(..3));
        self.status = status
            .and_then(|code| code.parse().ok())
            .ok_or_else(|| protocol_error("not an HTTP/1.1 response"))?;
        let mut body = None;
        for (name, value) in lines.filter_map(|line| line.split_once(':')) {
            let value = value.trim();
            if name.eq_ignore_ascii_case("content-length") {
                let len = value.parse().map_err(|_| protocol_error("an invalid Content-Length"))?;
                body = Some(ParseState::Body(len));
            } else if name.eq_ignore_ascii_case("transfer-encoding") && value.eq_ignore_ascii_case("chunked")
            {
                body = Some(ParseState::ChunkSize);
            } else if name.eq_ignore_ascii_case("connection") && value.eq_ignore_ascii_case("close") {
                return Err(WireError(format!(
                    "the server closes the connection after status {}",
                    self.status
                )));
            }
        }
        let empty = (self.status == 204).then_some(ParseState::Body(0));
        self.state = body.or(empty).ok_or_else(|| protocol_error("a response without a length"))?;
        Ok(())
    }

    fn read_body(&mut self, input: &mut BytesMut, want: usize) -> usize {
        let taken = want.min(input.len());
        let capacity = self.body_kept_max.saturating_sub(self.body.len());
        self.body.extend(input.iter().take(taken.min(capacity)));
        self.body_bytes += taken;
        input.advance(taken);
        want - taken
    }

    /// Processes the next part of the input; `Ok(false)` if more bytes are needed.
    fn parse_next_part(
        &mut self,
        input: &mut BytesMut,
        finished: &mut Vec<CallResult>,
    ) -> Result<bool, WireError> {
        match self.state {
            ParseState::Head => {
                let Some(len) = find_bytes(input, b"\r\n\r\n") else {
                    if input.len() > HEAD_BYTES_MAX {
                        return Err(protocol_error("the response headers are too long"));
                    }
                    return Ok(false);
                };
                let head = input.split_to(len + 4);
                self.on_response_head(&head)?;
                if self.state == ParseState::Body(0) {
                    self.finish_call(finished);
                }
            }
            ParseState::Body(want) => match self.read_body(input, want) {
                0 => self.finish_call(finished),
                left => {
                    self.state = ParseState::Body(left);
                    return Ok(false);
                }
            },
            ParseState::ChunkSize => {
                let Some(line) = take_line(input) else { return Ok(false) };
                let digits = str::from_utf8(&line).unwrap_or_default().split(';').next().unwrap_or_default();
                self.state = match usize::from_str_radix(digits.trim(), 16) {
                    Ok(0) => ParseState::Trailers,
                    Ok(len) => ParseState::Chunk(len),
                    Err(_) => return Err(protocol_error("an invalid chunk size")),
                };
            }
            ParseState::Chunk(want) => match self.read_body(input, want) {
                0 => self.state = ParseState::ChunkEnd,
                left => {
                    self.state = ParseState::Chunk(left);
                    return Ok(false);
                }
            },
            ParseState::ChunkEnd => {
                let Some(line) = take_line(input) else { return Ok(false) };
                if !line.is_empty() {
                    return Err(protocol_error("a chunk is longer than its size"));
                }
                self.state = ParseState::ChunkSize;
            }
            ParseState::Trailers => {
                let Some(line) = take_line(input) else { return Ok(false) };
                if line.is_empty() {
                    self.finish_call(finished);
                }
            }
        }
        Ok(true)
    }

    fn finish_call(&mut self, finished: &mut Vec<CallResult>) {
        let failure = (!(200..300).contains(&self.status)).then(|| {
            let body = String::from_utf8_lossy(&self.body);
            format!("HTTP {}: {}", self.status, body.chars().take(120).collect::<String>().trim())
        });
        finished.push(CallResult { slot: 0, failure, body_bytes: self.body_bytes });
        self.state = ParseState::Head;
    }
}

impl UnaryCodec for Http1Codec {
    fn start_request(&mut self, _slot: ClientIndex, message: &[u8]) -> Result<(), WireError> {
        self.status = 0;
        self.body.clear();
        self.body_bytes = 0;
        self.output.extend_from_slice(message);
        Ok(())
    }

    fn receive(&mut self, input: &mut BytesMut, finished: &mut Vec<CallResult>) -> Result<(), WireError> {
        while !input.is_empty() && self.parse_next_part(input, finished)? {}
        Ok(())
    }

    fn response_body(&self, _slot: ClientIndex) -> &[u8] {
        &self.body
    }

    fn output_buffer(&mut self) -> &mut BytesMut {
        &mut self.output
    }
}

fn protocol_error(text: &str) -> WireError {
    WireError(text.into())
}

fn find_bytes(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    haystack.windows(needle.len()).position(|window| window == needle)
}

/// Removes one line from the input, and returns it without its end.
fn take_line(input: &mut BytesMut) -> Option<BytesMut> {
    let len = find_bytes(input, b"\r\n")?;
    let line = input.split_to(len);
    input.advance(2);
    Some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_parses(text: &str, body: &str, failure: Option<&str>) {
        for cut in 0..text.len() {
            let mut http1 = Http1Codec::new(1024);
            http1.start_request(0, b"GET / HTTP/1.1\r\n\r\n").expect("always");
            let (mut input, mut finished) = (BytesMut::from(&text.as_bytes()[..cut]), Vec::new());
            http1.receive(&mut input, &mut finished).expect("well formed");
            assert!(finished.is_empty(), "{text:?} cut at {cut}");
            input.extend_from_slice(&text.as_bytes()[cut..]);
            http1.receive(&mut input, &mut finished).expect("well formed");
            assert_eq!(finished.len(), 1, "{text:?} cut at {cut}");
            assert_eq!(http1.response_body(0), body.as_bytes());
            assert_eq!(finished[0].failure.as_deref(), failure);
            assert!(input.is_empty());
        }
    }

    #[test]
    fn responses_are_delimited_by_length_or_chunks() {
        assert_parses("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc", "abc", None);
        assert_parses("HTTP/1.1 201 Created\r\ncontent-length: 0\r\n\r\n", "", None);
        assert_parses("HTTP/1.1 204 No Content\r\n\r\n", "", None);
        assert_parses(
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2;x=1\r\nde\r\n0\r\n\r\n",
            "abcde",
            None,
        );
        assert_parses(
            "HTTP/1.1 404 Not Found\r\nContent-Length: 4\r\n\r\nnone",
            "none",
            Some("HTTP 404: none"),
        );
    }

    #[test]
    fn responses_without_valid_framing_are_refused() {
        for text in [
            "HTTP/1.1 200 OK\r\n\r\n",
            "HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
            "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
        ] {
            let mut input = BytesMut::from(text);
            assert!(Http1Codec::new(16).receive(&mut input, &mut Vec::new()).is_err(), "{text:?}");
        }
    }
}
