//! How a gRPC call reports its end.

use http::header::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::status::RpcError;

/// The status code of a call.
pub const STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// The error message.
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

/// The characters that must be escaped in `grpc-message`.
const MESSAGE_ESCAPES: &AsciiSet = &CONTROLS.add(b'%');

/// The headers or trailers for an error.
#[expect(clippy::missing_panics_doc, reason = "the text is escaped")]
pub fn status_headers(error: &RpcError) -> HeaderMap {
    let text = utf8_percent_encode(&error.text, MESSAGE_ESCAPES).to_string();
    let text = HeaderValue::from_str(&text).expect("escaped text is visible ASCII");
    HeaderMap::from_iter([(STATUS, HeaderValue::from(error.code as u16)), (MESSAGE, text)])
}
