//! gRPC message framing, and the names of status codes.

/// Size of the prefix of each message: a flag, then the length in big-endian order.
pub(crate) const PREFIX_BYTES: usize = 5;

/// The prefix of an uncompressed message of `len` bytes.
pub(crate) fn message_prefix(len: u32) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = len.to_be_bytes();
    [0, a, b, c, d]
}

/// The message of a unary response.
///
/// `None` if the body is not exactly one uncompressed message, for example a proxy's error page or a truncated
/// response.
pub(crate) fn strip_length_prefix(body: &[u8]) -> Option<&[u8]> {
    let (head, message) = body.split_first_chunk::<PREFIX_BYTES>()?;
    let [0, a, b, c, d] = *head else { return None };
    (u32::from_be_bytes([a, b, c, d]) as usize == message.len()).then_some(message)
}

/// The name of a status code in gRPC's documentation.
pub(crate) fn status_name(code: &str) -> &'static str {
    const NAMES: [&str; 17] = [
        "OK",
        "CANCELLED",
        "UNKNOWN",
        "INVALID_ARGUMENT",
        "DEADLINE_EXCEEDED",
        "NOT_FOUND",
        "ALREADY_EXISTS",
        "PERMISSION_DENIED",
        "RESOURCE_EXHAUSTED",
        "FAILED_PRECONDITION",
        "ABORTED",
        "OUT_OF_RANGE",
        "UNIMPLEMENTED",
        "INTERNAL",
        "UNAVAILABLE",
        "DATA_LOSS",
        "UNAUTHENTICATED",
    ];
    code.parse::<usize>().ok().and_then(|at| NAMES.get(at)).copied().unwrap_or("unknown status")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unframe_accepts_exactly_one_message() {
        let mut body = message_prefix(3).to_vec();
        assert_eq!(strip_length_prefix(&body), None, "a prefix without a message is accepted");
        body.extend_from_slice(b"abc");
        assert_eq!(strip_length_prefix(&body), Some(&b"abc"[..]));
        body.push(b'd');
        assert_eq!(strip_length_prefix(&body), None, "bytes after the message are accepted");
        assert_eq!(strip_length_prefix(b"\x01\0\0\0\0"), None, "compressed");
        assert_eq!(strip_length_prefix(b"\0\0\0\0\0"), Some(&b""[..]));
        assert_eq!(strip_length_prefix(b"\0\0\0"), None);
    }

    #[test]
    fn status_codes_map_to_grpc_names() {
        assert_eq!(status_name("14"), "UNAVAILABLE");
        assert_eq!(status_name("99"), "unknown status");
        assert_eq!(status_name("x"), "unknown status");
    }
}
