//! How a gRPC call reports its end.

use api::ApiError;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::status::RpcError;

/// The status code of a call.
pub const STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// The error message.
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

/// Why a member has not executed a request, which its client may therefore repeat elsewhere.
pub const REASON: HeaderName = HeaderName::from_static("kvorum-reason");
/// etcd's Go client repeats a write at another endpoint only if the error has exactly this text.
pub(crate) const NOT_SENT: &str = "there is no connection available";
/// The characters that must be escaped in `grpc-message`.
const MESSAGE_ESCAPES: &AsciiSet = &CONTROLS.add(b'%');

/// The headers or trailers for an error.
#[expect(clippy::missing_panics_doc, reason = "the text is escaped")]
pub fn status_headers(error: &RpcError) -> HeaderMap {
    if matches!(error.kind, Some(ApiError::CutOff | ApiError::TokensPending)) {
        let mut headers = status_headers(&RpcError::new(error.code, NOT_SENT));
        headers.insert(REASON, HeaderValue::from_str(&error.text).expect("both texts are visible ASCII"));
        return headers;
    }
    let text = utf8_percent_encode(&error.text, MESSAGE_ESCAPES).to_string();
    let text = HeaderValue::from_str(&text).expect("escaped text is visible ASCII");
    HeaderMap::from_iter([(STATUS, HeaderValue::from(error.code as u16)), (MESSAGE, text)])
}
