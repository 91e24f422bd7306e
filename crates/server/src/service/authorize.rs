//! The checks with which a v3 call can begin. They first wait until this member must know the caller's token.
//!
//! INVARIANT: each method of [`api::KvApi`], [`api::LeaseApi`], [`api::ClusterApi`] and [`api::MaintenanceApi`] that takes a
//! [`Caller`] begins with one of them, and so do [`api::AuthApi::auth`] and [`api::ConsoleApi`]. A watch stream checks each watch ([`super::watch_auth`]).

use std::borrow::Cow;

use api::{ApiError, Caller, Consistency, V2Auth as _, V2Caller};
use types::v2auth::Access;

use crate::member::Member;

impl Member {
    /// Begins a call whose handler checks the caller's permissions itself.
    pub(super) async fn begin_call(&self, caller: &Caller) -> Result<(), ApiError> {
        self.wait_for_caller_token(caller).await;
        self.node.check_required_v3_auth()
    }

    /// Like [`Self::begin_call`], for a call about keys. While the bridged keys are guarded, a root of v2 sends its password in
    /// the place of a token. The returned caller then has that name, as if a certificate had proved it.
    pub(super) async fn begin_key_call<'a>(&self, caller: &'a Caller) -> Result<Cow<'a, Caller>, ApiError> {
        self.begin_call(caller).await?;
        if self.node.guarded_bridge().is_some()
            && let Some(login) = V2Caller::from_v3_password(caller)
            && let V2Caller::Password { name, .. } = &login
            && self.permits(login.clone(), Access::Root).await?
        {
            // The token stays, so that the name cannot count as a user of v3.
            return Ok(Cow::Owned(Caller { peer_name: Some(name.as_str().into()), ..caller.clone() }));
        }
        Ok(Cow::Borrowed(caller))
    }

    /// Like [`Self::begin_key_call`], for a read. A password of v2 is verified only once, so the users must be as new as the read.
    pub(super) async fn begin_key_read<'a>(
        &self,
        caller: &'a Caller,
        consistency: Consistency,
    ) -> Result<Cow<'a, Caller>, ApiError> {
        if self.node.guardable_bridge().is_some()
            && !self.node.state.load().auth.is_enabled()
            && V2Caller::from_v3_password(caller).is_some()
        {
            // Boxed, so that other reads need no memory for it.
            Box::pin(self.wait_for_consistency(consistency)).await?;
        }
        self.begin_key_call(caller).await
    }

    /// Begins a call that is open to every user, and to [`Caller::PUBLIC`].
    pub(super) async fn begin_user_call(&self, caller: &Caller) -> Result<(), ApiError> {
        if caller.is_public {
            return Ok(());
        }
        self.wait_for_caller_token(caller).await;
        self.node.require_user(caller).map(drop)
    }

    /// Begins a call that needs the role root of v3.
    pub(super) async fn begin_root_call(&self, caller: &Caller) -> Result<(), ApiError> {
        self.wait_for_caller_token(caller).await;
        self.node.require_root(caller).map(drop)
    }

    /// If another member has just issued the caller's token, or tokens are being fetched, waits until it must be known here too.
    pub(super) async fn wait_for_caller_token(&self, caller: &Caller) {
        let Some(token) = &caller.token else { return };
        let applied = self.node.shared.applied_index().0;
        if self.node.state.load().auth.is_enabled()
            && self.node.authenticator.is_token_issue_unapplied(token, applied)
        {
            // If this fails, the caller's request fails with the right error.
            let _ = self.wait_until_caught_up(Consistency::Linearizable).await;
        }
        let token_sync = &self.node.authenticator.token_sync;
        token_sync.fetch_if_unconfirmed(&self.node.transport, token.expose());
        token_sync.wait_for_fetch(Some(token.expose())).await;
    }
}
