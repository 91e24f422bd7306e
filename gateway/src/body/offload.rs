//! Encodes and parses large messages on other threads, so that the lane can serve its other connections meanwhile.

use admission::{Queue, Request};
use api::Code;

use crate::status::RpcError;

/// Runs `work`, on another thread if it handles at least `large_min` `bytes`.
pub(crate) async fn run<T: Send + 'static>(
    bytes: usize,
    large_min: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RpcError> {
    let Some(request) = (bytes >= large_min).then(Request::current).flatten() else { return Ok(work()) };
    // Boxed, so that small messages do not need memory for it.
    let done = Box::pin(request.run_blocking(Queue::for_work(bytes), work)).await;
    done.map_err(|_| RpcError::too_many())?
        .ok_or_else(|| RpcError::new(Code::Internal, "the message could not be converted"))
}
