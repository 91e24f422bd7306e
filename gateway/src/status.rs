//! An error for the client: a gRPC code and a text, independent of the protocol.

use std::borrow::Cow;

use admission::ClientPool;
use api::{ApiError, Code};

/// The text of a refusal by the pool of the clients.
const NO_MEMORY: &str = "kvorum: clients use all free memory of this member, so the request was not executed; \
     use another member, close unused watches and connections, or raise the memory limit";
/// The same if it is not the clients that have taken the memory.
const NO_MEMORY_BESIDE_NEIGHBOURS: &str = "kvorum: other processes in the cgroup of this member use its free memory, so the request \
     was not executed; use another member, limit those processes, or raise the memory limit";

/// An error text is cut to so many bytes of its start and its end. Our own words fit, but a long quote of the request does not.
const TEXT_START_BYTES: usize = 768;
const TEXT_END_BYTES: usize = 256;

/// The text of an error without its middle, if it is long.
pub(crate) fn shorten<'a>(text: impl Into<Cow<'a, str>>) -> Cow<'a, str> {
    let text = text.into();
    if text.len() <= TEXT_START_BYTES + TEXT_END_BYTES {
        return text;
    }
    let (start, end) =
        (text.floor_char_boundary(TEXT_START_BYTES), text.ceil_char_boundary(text.len() - TEXT_END_BYTES));
    format!("{}...{}", &text[..start], &text[end..]).into()
}

/// The code and text of an error, as sent over gRPC and JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RpcError {
    /// The status code.
    pub code: Code,
    /// The message.
    pub text: Cow<'static, str>,
    /// The error of the member that this reports, even if a lock or an election has dropped its code.
    pub(crate) kind: Option<ApiError>,
}

impl RpcError {
    /// An error of the gateway itself.
    pub fn new(code: Code, text: impl Into<Cow<'static, str>>) -> Self {
        Self { code, text: shorten(text), kind: None }
    }

    /// The method is not implemented.
    pub(crate) fn unimplemented(method: &str) -> Self {
        Self::new(Code::Unimplemented, format!("method {method} not implemented"))
    }

    /// A message exceeds the size limit. The text is grpc-go's.
    pub(crate) fn message_too_large(bytes: usize, bytes_max: usize) -> Self {
        let text = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
        Self::new(Code::ResourceExhausted, text)
    }

    /// A limit for all clients together is reached.
    pub(crate) fn too_many_requests() -> Self {
        Self::new(Code::ResourceExhausted, ApiError::TooManyRequests.text())
    }

    /// The pool of the clients is used up. After this code, etcd's clients repeat reads and watches at another member.
    pub(crate) fn no_memory(pool: &ClientPool) -> Self {
        Self::new(
            Code::Unavailable,
            if pool.is_used_by_neighbours() { NO_MEMORY_BESIDE_NEIGHBOURS } else { NO_MEMORY },
        )
    }

    /// The caller's timeout has expired, or a message did not arrive in time.
    pub(crate) fn deadline_exceeded() -> Self {
        Self::new(Code::DeadlineExceeded, "context deadline exceeded")
    }

    /// The client disconnected.
    pub(crate) fn canceled() -> Self {
        Self::new(Code::Canceled, "context canceled")
    }
}

impl From<ApiError> for RpcError {
    fn from(error: ApiError) -> Self {
        let (code, text) = (error.code(), shorten(error.text().to_owned()));
        let kind = match error {
            ApiError::WithoutCode(kind) => *kind,
            kind => kind,
        };
        Self { code, text, kind: Some(kind) }
    }
}
