//! Errors as returned by etcd's lock and election services.

use api::{ApiError, Code};

/// etcd's services are clients of their own member. They keep the text of its errors but lose the code.
/// A member that stops keeps its code, so that clients repeat the call. So do the refusals below, which etcd does not have.
pub(crate) fn strip_grpc_code(error: ApiError) -> ApiError {
    match error {
        ApiError::Stopped
        | ApiError::NoMemory(_)
        | ApiError::DeletionTooLarge(_)
        | ApiError::LoopbackPeerUrl(_)
        | ApiError::CutOff
        | ApiError::V2RootRequired
        | ApiError::AuthOff
        | ApiError::TokensPending
        | ApiError::AuthRequired => error,
        _ if error.code() == Code::Unknown => error,
        _ => ApiError::WithoutCode(Box::new(error)),
    }
}
