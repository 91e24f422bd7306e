//! Errors of requests.

use std::error::Error;
use std::sync::Arc;
use std::{fmt, io};

use tls::{ConnectError, RejectionKind};
use tonic::{Code, Status};

/// The failure of one endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointFailure {
    /// The endpoint, as given by the user.
    pub place: String,
    /// A description for the user.
    pub reason: String,
    /// What a program can act on.
    pub kind: FailureKind,
}

/// The failures of an endpoint that callers tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// Nothing listens at the endpoint.
    ConnectionRefused,
    /// The endpoint closed the connection before it had sent anything.
    Closed,
    /// TLS has ended the connection.
    Tls(RejectionKind),
    /// The endpoint answers in a protocol other than HTTP/2.
    NotHttp2,
    /// A member is connected, but has not answered the login in time.
    LoginTimeout,
    /// Any other failure, including all that a member reports.
    Other,
}

/// Why an attempt to reach an endpoint failed.
#[derive(Debug)]
pub struct Failure {
    /// A description for the user.
    pub reason: String,
    /// What a program can act on.
    pub kind: FailureKind,
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), kind }
    }

    /// A failure of no particular kind.
    pub fn other(reason: impl Into<String>) -> Self {
        Self::new(FailureKind::Other, reason)
    }

    /// A connection could not be opened.
    pub(crate) fn of_connect(error: &io::Error) -> Self {
        let handshake = error.get_ref().and_then(|inner| inner.downcast_ref::<ConnectError>());
        let kind = match (handshake, error.kind()) {
            (Some(ConnectError::Refused(_, kind)), _) => FailureKind::Tls(*kind),
            (Some(ConnectError::Broken(_)), _) | (_, io::ErrorKind::ConnectionReset) => FailureKind::Closed,
            (_, io::ErrorKind::ConnectionRefused) => FailureKind::ConnectionRefused,
            _ => FailureKind::Other,
        };
        Self::new(kind, format!("connect: {error}"))
    }

    /// An open connection has failed. The innermost cause is usually the most specific one.
    pub(crate) fn of_root_cause(error: &(dyn Error + 'static)) -> Self {
        let cause = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
        let http2_reason = cause.downcast_ref::<h2::Error>().and_then(h2::Error::reason);
        let kind = match cause.downcast_ref::<io::Error>().map(RejectionKind::of) {
            // In TLS 1.3, the client's handshake ends before the server looks for its certificate.
            Some(kind @ RejectionKind::CertificateRequired) => FailureKind::Tls(kind),
            _ if http2_reason == Some(h2::Reason::FRAME_SIZE_ERROR) => FailureKind::NotHttp2,
            _ => FailureKind::Other,
        };
        Self::new(kind, cause.to_string())
    }

    /// Names the endpoint that has failed.
    pub fn at(self, place: String) -> EndpointFailure {
        EndpointFailure { place, reason: self.reason, kind: self.kind }
    }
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
    NotSent(Failure),
    /// The request was sent, but there was no response.
    Broken(Failure),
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
                let failure = Failure::of_root_cause(lost);
                return if lost.sent { Self::Broken(failure) } else { Self::NotSent(failure) };
            }
            cause = error.source();
        }
        match status.code() {
            // Created by the client itself, for example because a message exceeds a limit.
            Code::OutOfRange | Code::ResourceExhausted | Code::InvalidArgument => Self::Refused(status),
            _ => Self::Broken(Failure::of_root_cause(source)),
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
        formatter.write_str(&Failure::of_root_cause(self.cause.as_ref()).reason)
    }
}

impl Error for ConnectionError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(self.cause.as_ref())
    }
}
