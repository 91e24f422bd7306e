//! Errors of requests.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use tonic::{Code, Status};

/// The failure of one endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointFailure {
    /// The endpoint, as given by the user.
    pub place: String,
    /// A description for the user.
    pub reason: String,
}

/// Why a request failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// A member returned an error.
    #[error("{}", .0.message())]
    Refused(Status),
    /// The timeout has expired.
    #[error("context deadline exceeded")]
    Deadline {
        /// The last failure of each endpoint.
        failures: Vec<EndpointFailure>,
        /// Whether a write may have been executed.
        may_have_happened: bool,
    },
    /// The connection was lost during a write, which may have been executed.
    #[error("the connection was lost before the response arrived; the request may have been executed")]
    Broken {
        /// The failed endpoint.
        failure: EndpointFailure,
    },
    /// The connection was lost during a stream of responses.
    #[error("the connection was lost before the last response arrived")]
    Cut {
        /// The failed endpoint.
        failure: EndpointFailure,
    },
    /// Authentication failed.
    #[error("{0}")]
    Credentials(Box<ClientError>),
}

impl ClientError {
    /// The gRPC code of an error returned by a member.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Refused(status) => Some(status.code()),
            Self::Credentials(error) => error.code(),
            Self::Deadline { .. } | Self::Broken { .. } | Self::Cut { .. } => None,
        }
    }

    /// The failures of the endpoints.
    pub fn failures(&self) -> &[EndpointFailure] {
        match self {
            Self::Deadline { failures, .. } => failures,
            Self::Broken { failure } | Self::Cut { failure } => std::slice::from_ref(failure),
            Self::Credentials(error) => error.failures(),
            Self::Refused(_) => &[],
        }
    }
}

/// The failure of a single attempt.
#[derive(Debug)]
pub(crate) enum AttemptError {
    /// The request was not sent.
    NotSent(String),
    /// The request was sent, but there was no response.
    Broken(String),
    /// The member returned an error.
    Refused(Status),
    /// Authentication failed.
    Credentials(Status),
}

impl From<Status> for AttemptError {
    fn from(status: Status) -> Self {
        let Some(source) = status.source() else { return Self::Refused(status) };
        let mut cause: Option<&(dyn Error + 'static)> = Some(source);
        while let Some(error) = cause {
            if let Some(lost) = error.downcast_ref::<ConnectionError>() {
                return if lost.sent {
                    Self::Broken(lost.to_string())
                } else {
                    Self::NotSent(lost.to_string())
                };
            }
            cause = error.source();
        }
        match status.code() {
            // Created by the client itself, for example because a message exceeds a limit.
            Code::OutOfRange | Code::ResourceExhausted | Code::InvalidArgument => Self::Refused(status),
            _ => Self::Broken(root_cause(source)),
        }
    }
}

/// A connection failed before the response arrived.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionError {
    pub(crate) sent: bool,
    pub(crate) cause: Arc<hyper::Error>,
}

impl fmt::Display for ConnectionError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&root_cause(self.cause.as_ref()))
    }
}

impl Error for ConnectionError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(self.cause.as_ref())
    }
}

/// The text of the innermost cause, which is usually the most specific one.
pub(crate) fn root_cause(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = error.to_string();
        cause = error.source();
    }
    text
}
