//! Encodes and parses large messages on other threads, so that the worker can serve its other connections meanwhile.

use std::sync::Arc;

use admission::{QueueKind, Request};
use api::Code;

use crate::status::RpcError;

/// Runs `work`, on another thread if it handles at least `large_min` `bytes`.
pub(crate) async fn offload_if_large<T: Send + 'static>(
    bytes: usize,
    large_min: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RpcError> {
    let Some(request) = (bytes >= large_min).then(Request::current).flatten() else { return Ok(work()) };
    // Boxed, so that small messages do not need memory for it.
    Box::pin(offload(request, bytes, Box::new(work))).await
}

/// `work` is boxed, or the code of a blocking task would be compiled for each type of message.
async fn offload<T: Send + 'static>(
    request: Arc<Request>,
    bytes: usize,
    work: Box<dyn FnOnce() -> T + Send>,
) -> Result<T, RpcError> {
    // A full queue is no reason to fail: this may be the response to a write that was executed.
    let Ok(thread) = request.acquire_permit(QueueKind::for_blocking_work(bytes), 1).await else {
        return Ok(work());
    };
    let current = Arc::clone(&request);
    let done = request.run_blocking(thread, move || Request::enter(Some(&current), work)).await;
    done.ok_or_else(|| RpcError::new(Code::Internal, "the message could not be converted"))
}
