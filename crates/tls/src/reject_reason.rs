//! Passes the reason for a rejected certificate from the verifier to the task that performs the handshake.
//!
//! rustls accepts only an error code from a verifier, which it sends to the other side as an alert. The full text, with
//! names and files, bypasses rustls through a task-local variable.

use std::cell::RefCell;
use std::future::Future;

tokio::task_local! {
    static REASON: RefCell<Option<String>>;
}

/// Runs a handshake. Also returns the last reason that a verifier reported during it.
pub(crate) async fn capture_reject_reason<T>(handshake: impl Future<Output = T>) -> (T, Option<String>) {
    let captured = async {
        let outcome = handshake.await;
        (outcome, REASON.with(RefCell::take))
    };
    REASON.scope(RefCell::new(None), captured).await
}

/// Reports a reason to the current handshake.
pub(crate) fn report_reject_reason(reason: String) {
    // This fails if there is no handshake.
    let _ = REASON.try_with(|captured| captured.replace(Some(reason)));
}
