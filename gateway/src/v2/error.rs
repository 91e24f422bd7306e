//! Errors of `/v2/members` and `/v2/auth`: a status and a message in JSON.

use api::ApiError;
use http::{Response, StatusCode};

use crate::body::Body;
use crate::body::text::{JSON, ok_response};
use crate::status::shorten;
use crate::strict::IgnoredPartError;
use crate::v2::hint;
use crate::v2::response::write_string;

/// An error with its HTTP status.
pub(super) struct HttpError {
    status: StatusCode,
    message: String,
    hint: Option<&'static str>,
}

impl HttpError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, hint: hint::for_http_error(status), message: message.into() }
    }

    /// Adds advice that only the caller can give.
    pub(super) fn with_hint(self, hint: &'static str) -> Self {
        Self { hint: Some(hint), ..self }
    }

    /// Internal errors are hidden from the client, except for those that report a limit or a refused password, and those that name
    /// `--initial-root-password-file`.
    pub(super) fn internal(fault: &ApiError) -> Self {
        tracing::debug!(%fault, "a request for v2 failed");
        if fault.is_denial() {
            // The client learns no more than from etcd.
            audit::with_current(|entry| entry.answer(audit::Verdict::Denied(fault.text().to_owned().into())));
        }
        let message = match fault {
            ApiError::RequestTooLarge
            | ApiError::PasswordEmpty
            | ApiError::PasswordTooLong
            | ApiError::TooManyRequests
            | ApiError::Unsent
            | ApiError::NoSpace
            | ApiError::NoMemory(_)
            | ApiError::AuthOff
            | ApiError::AuthRequired => fault.text(),
            _ => "Internal Server Error",
        };
        Self::new(status_of(fault, true), message)
    }

    /// Like [`Self::internal`], for a request that changes nothing.
    pub(super) fn of_read(fault: &ApiError) -> Self {
        Self { status: status_of(fault, false), ..Self::internal(fault) }
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let mut text = String::from("{\"message\":");
        write_string(&mut text, shorten(&self.message).as_bytes());
        let mut response = json_response(self.status, text + "}");
        hint::attach(&mut response, self.hint);
        response
    }
}

impl From<IgnoredPartError> for HttpError {
    fn from(error: IgnoredPartError) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error.0)
    }
}

/// See [`ApiError::v2_status`].
pub(super) fn status_of(error: &ApiError, is_write: bool) -> StatusCode {
    StatusCode::from_u16(error.v2_status(is_write)).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// A response with this JSON body.
pub(super) fn json_response(status: StatusCode, text: String) -> Response<Body> {
    let mut response = ok_response(JSON, text);
    *response.status_mut() = status;
    response
}
