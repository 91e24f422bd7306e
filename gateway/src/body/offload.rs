//! Encodes large responses on other threads, so that the lane can serve its other connections meanwhile.

use std::sync::Arc;

use api::{Code, Fault};

use crate::context::Shared;
use crate::status::RpcError;

/// Runs `encode`, on another thread if the response has at least `large_min` of its `bytes`. Only a few of them run at the
/// same time, and the others wait within a memory budget.
pub(crate) async fn encoded<T: Send + 'static>(
    shared: &Shared,
    bytes: usize,
    large_min: usize,
    encode: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RpcError> {
    if bytes < large_min {
        return Ok(encode());
    }
    let mut share = shared.unencoded.share();
    share.resize(bytes).map_err(|_| {
        shared.metrics.limits.leaving_bytes.increment(1);
        RpcError::from(Fault::Unsent)
    })?;
    let turn = Arc::clone(&shared.encoding).acquire_owned();
    // Boxed, so that small responses do not need memory for it.
    Box::pin(async move {
        // The semaphore is never closed.
        let turn = turn.await;
        let encoding = tokio::task::spawn_blocking(move || {
            let encoded = encode();
            drop((turn, share));
            encoded
        });
        encoding.await.map_err(|_| RpcError::new(Code::Internal, "the response could not be encoded"))
    })
    .await
}
