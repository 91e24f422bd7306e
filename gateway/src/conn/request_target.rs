//! Escapes characters that Go accepts in a request target, and our HTTP library refuses or, like `#`, cuts off. curl sends
//! them as they are typed, as in `?prevValue={"port":80}`.
//!
//! INVARIANT: only bytes between a method and the next space or line break are changed.

use bytes::{BufMut as _, BytesMut};

fn needs_escape(byte: u8) -> bool {
    matches!(byte, b'"' | b'#' | b'<' | b'>' | b'`')
}

/// `target` with escapes; `None` if it needs none.
pub(crate) fn percent_encode(target: &[u8]) -> Option<BytesMut> {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    let count = target.iter().filter(|byte| needs_escape(**byte)).count();
    if count == 0 {
        return None;
    }
    let mut escaped = BytesMut::with_capacity(target.len() + 2 * count);
    for &byte in target {
        if needs_escape(byte) {
            escaped.put_slice(&[b'%', DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 0xf)]]);
        } else {
            escaped.put_u8(byte);
        }
    }
    Some(escaped)
}

/// How much of an HTTP/1 request line has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestLine {
    /// Nothing but line breaks, which are ignored before a request.
    Expected,
    /// A part of the method.
    Method,
    /// The method, and a part of the target.
    Target,
    /// The target, or something that is no request line.
    Past,
}

impl RequestLine {
    /// Takes the next received bytes, and returns their replacement if the target in them needs escapes.
    pub fn push(&mut self, bytes: &[u8]) -> Option<BytesMut> {
        let mut start = 0;
        while *self != Self::Target {
            *self = match (*self, *bytes.get(start)?) {
                (Self::Expected, b'\r' | b'\n') => Self::Expected,
                (Self::Expected | Self::Method, b'A'..=b'Z') => Self::Method,
                (Self::Method, b' ') => Self::Target,
                _ => {
                    *self = Self::Past;
                    return None;
                }
            };
            start += 1;
        }
        let (method, rest) = bytes.split_at(start);
        let end = rest.iter().position(|byte| matches!(byte, b' ' | b'\r' | b'\n'));
        if end.is_some() {
            *self = Self::Past;
        }
        let (target, after) = rest.split_at(end.unwrap_or(rest.len()));
        Some([method, &percent_encode(target)?, after].concat().as_slice().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_escaped_to(received: &str, expected: &str) {
        for size in 1..=received.len() {
            let (mut line, mut out) = (RequestLine::Expected, Vec::new());
            for chunk in received.as_bytes().chunks(size) {
                out.extend_from_slice(line.push(chunk).as_deref().unwrap_or(chunk));
            }
            assert_eq!(String::from_utf8_lossy(&out), expected, "in pieces of {size}");
        }
    }

    #[test]
    fn only_request_target_is_escaped() {
        assert_escaped_to(
            "\r\nPUT /a`#?v={\"<>\"} HTTP/1.1\r\nETag: \"#\"\r\n\r\nPUT /\"",
            "\r\nPUT /a%60%23?v={%22%3C%3E%22} HTTP/1.1\r\nETag: \"#\"\r\n\r\nPUT /\"",
        );
    }

    #[test]
    fn data_outside_request_line_is_unchanged() {
        for data in ["{\"key\": \"#\"}", "value=A \"", " \"", "GET /a\n\""] {
            assert_escaped_to(data, data);
        }
    }
}
