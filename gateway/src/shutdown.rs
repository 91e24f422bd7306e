//! The signal for the gateway's shutdown: it accepts no more requests, and ends endless streams.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// Whether the shutdown has begun. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown {
    cancellation_token: CancellationToken,
    state: Arc<ShutdownState>,
}

#[derive(Debug, Default)]
struct ShutdownState {
    // The same as the token, but cheaper to read.
    has_begun: AtomicBool,
    is_graceful: AtomicBool,
}

impl Shutdown {
    /// Begins the shutdown. A graceful one briefly waits for requests that are on their way, and lets streams finish.
    pub(crate) fn begin(&self, is_graceful: bool) {
        self.state.is_graceful.store(is_graceful, Ordering::Relaxed);
        self.state.has_begun.store(true, Ordering::Release);
        // Wakes the waiting tasks, which then see the stored value.
        self.cancellation_token.cancel();
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.state.has_begun.load(Ordering::Acquire)
    }

    /// Known once it has begun.
    pub(crate) fn is_graceful(&self) -> bool {
        self.state.is_graceful.load(Ordering::Relaxed)
    }

    /// A token that is canceled when the shutdown begins.
    pub(crate) fn cancellation_token(&self) -> &CancellationToken {
        &self.cancellation_token
    }

    /// A cheap way to wait for tasks that are polled often, and mostly for other reasons.
    pub(crate) fn signal(&self) -> ShutdownSignal {
        let begins = Box::pin(self.cancellation_token.clone().cancelled_owned());
        ShutdownSignal { begins, state: Arc::clone(&self.state), waker: None }
    }
}

/// See [`Shutdown::signal`].
#[derive(Debug)]
pub(crate) struct ShutdownSignal {
    begins: Pin<Box<WaitForCancellationFutureOwned>>,
    state: Arc<ShutdownState>,
    /// The waker that is called when the shutdown begins.
    waker: Option<Waker>,
}

impl ShutdownSignal {
    /// See [`Shutdown::is_graceful`].
    pub(crate) fn is_graceful(&self) -> bool {
        self.state.is_graceful.load(Ordering::Relaxed)
    }

    /// Waits until the shutdown has begun.
    pub(crate) async fn wait_for_shutdown(&mut self) {
        poll_fn(|cx| self.poll(cx)).await;
    }

    /// Ready when the shutdown has begun.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.state.has_begun.load(Ordering::Acquire) {
            return Poll::Ready(());
        }
        if self.waker.as_ref().is_some_and(|known| known.will_wake(cx.waker())) {
            return Poll::Pending;
        }
        self.waker = Some(cx.waker().clone());
        self.begins.as_mut().poll(cx)
    }
}
