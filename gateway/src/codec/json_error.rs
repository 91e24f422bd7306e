//! How a JSON call reports an error.

use api::Code;
use bytes::Bytes;
use http::StatusCode;

use crate::codec::json_hint;
use crate::status::RpcError;

/// The last line of a failed stream, with all keys that different versions of clients read.
pub(crate) fn error_line(error: &RpcError) -> Bytes {
    let (code, text) = (error.code as u8, serde_json::Value::from(&*error.text));
    let status = http_status(error.code);
    let (number, name) = (status.as_u16(), status.canonical_reason().unwrap_or_default());
    let mut fields = format!(
        r#""grpc_code":{code},"http_code":{number},"message":{text},"http_status":"{name}","code":{code}"#
    );
    json_hint::push_field(&mut fields, json_hint::for_error(error, None).as_deref());
    Bytes::from(format!("{{\"error\":{{{fields}}}}}\n"))
}

/// The HTTP status of a gRPC code, as in the latest etcd.
pub(crate) fn http_status(code: Code) -> StatusCode {
    const CLIENT_CLOSED_REQUEST: u16 = 499;
    match code {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Canceled => StatusCode::from_u16(CLIENT_CLOSED_REQUEST).unwrap_or(StatusCode::BAD_REQUEST),
    }
}
