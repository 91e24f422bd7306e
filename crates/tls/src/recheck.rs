//! Ends open connections whose certificates a reloaded file no longer admits: a CRL lists them, or their CA was removed.
//!
//! INVARIANT: the expiry of a certificate ends no connection, not even at a reload. Members whose certificates have expired keep
//! their quorum while the operator replaces the files.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use crate::CertRevokedFuture;
use crate::revocation::RevokedSerials;
use crate::trust::{CertUsage, TrustedCas};

/// The CAs and the CRL that are in use, for the open connections.
pub(crate) struct CurrentTrust(watch::Sender<TrustState>);

#[derive(Clone)]
struct TrustState {
    roots: Option<Arc<TrustedCas>>,
    revoked: Option<Arc<RevokedSerials>>,
    /// Whether a reload has ever removed a CA. Until then, no chain needs a second verification.
    has_lost_ca: bool,
}

impl CurrentTrust {
    pub(crate) fn new(roots: Option<Arc<TrustedCas>>, revoked: Option<Arc<RevokedSerials>>) -> Self {
        Self(watch::Sender::new(TrustState { roots, revoked, has_lost_ca: false }))
    }

    pub(crate) fn set(&self, roots: Option<Arc<TrustedCas>>, revoked: Option<Arc<RevokedSerials>>) {
        self.0.send_modify(|state| {
            state.has_lost_ca |= roots.iter().zip(&state.roots).any(|(new, old)| !new.includes(old));
            (state.roots, state.revoked) = (roots, revoked);
        });
    }

    /// Completes when a certificate of `chain` is revoked, or the CA that has signed it is removed. That may have happened
    /// during the handshake, so the first check is at once.
    pub(crate) fn wait_revoked(
        &self,
        chain: Vec<CertificateDer<'static>>,
        usage: CertUsage,
    ) -> impl Future<Output = ()> + use<> {
        let (mut states, opened_at) = (self.0.subscribe(), UnixTime::now());
        async move {
            let mut verified_by: Option<Arc<TrustedCas>> = None;
            while let Some((leaf, others)) = chain.split_first() {
                let TrustState { roots, revoked, has_lost_ca } = states.borrow_and_update().clone();
                if let Some(Err(rejection)) = revoked.map(|revoked| revoked.check(leaf, others)) {
                    return tracing::warn!(
                        error = rejection.message,
                        "closed a connection whose certificate was revoked"
                    );
                }
                let is_new =
                    |roots: &Arc<_>| !verified_by.as_ref().is_some_and(|old| Arc::ptr_eq(old, roots));
                if let Some(roots) = roots.filter(|roots| has_lost_ca && is_new(roots)) {
                    // The leaf may have expired since, and a CA that was issued again was not valid then.
                    let verify = |time| roots.verify(leaf, others, time, usage);
                    if let Err(rejection) = verify(UnixTime::now()).or_else(|_| verify(opened_at)) {
                        return tracing::warn!(
                            error = rejection.message,
                            "closed a connection whose CA is no longer trusted"
                        );
                    }
                    verified_by = Some(roots);
                }
                if states.changed().await.is_err() {
                    break;
                }
            }
            std::future::pending::<()>().await;
        }
    }
}

/// A stream whose reads fail as soon as the other side's certificate is no longer admitted.
pub struct RevocableStream<S> {
    stream: S,
    /// `None` once it has completed.
    revoked: Option<CertRevokedFuture>,
}

impl<S> RevocableStream<S> {
    /// `revoked` comes from [`crate::Client::wait_revoked`].
    pub fn new(stream: S, revoked: CertRevokedFuture) -> Self {
        Self { stream, revoked: Some(revoked) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RevocableStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.revoked.as_mut().is_none_or(|revoked| revoked.as_mut().poll(context).is_ready()) {
            self.revoked = None;
            return Poll::Ready(Err(io::Error::other("the server's certificate is no longer trusted")));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RevocableStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        chunks: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, chunks)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
