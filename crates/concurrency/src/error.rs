//! Errors as returned by etcd's lock and election services.

use api::{ApiError, Code};

/// etcd's services are clients of their own member. They keep the text of its errors but lose the code.
/// A member that stops keeps its code, so that clients repeat the call.
pub(crate) fn strip_grpc_code(error: ApiError) -> ApiError {
    if error.code() == Code::Unknown || error == ApiError::Stopped {
        error
    } else {
        ApiError::Broken(error.text().to_owned())
    }
}
