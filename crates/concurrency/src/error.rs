//! Errors as returned by etcd's lock and election services.

use api::{ApiError, Code};

/// etcd's services are clients of their own member. They keep the text of its errors but lose the code.
/// A member that stops keeps its code, so that clients repeat the call.
pub(crate) fn strip_code(fault: ApiError) -> ApiError {
    if fault.code() == Code::Unknown || fault == ApiError::Stopped {
        fault
    } else {
        ApiError::Broken(fault.text().to_owned())
    }
}
