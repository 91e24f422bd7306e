//! The three checks with which a v3 call can begin. They first wait until this member must know the caller's token.
//!
//! INVARIANT: each method of [`api::KvApi`], [`api::LeaseApi`], [`api::ClusterApi`] and [`api::MaintenanceApi`] that takes a
//! [`Caller`] begins with one of them, and so do [`api::AuthApi::auth`] and [`api::ConsoleApi`]. A watch stream checks each watch ([`super::watch_auth`]).

use api::{ApiError, Caller, Consistency};

use crate::member::Member;

impl Member {
    /// Begins a call whose handler checks the caller's permissions itself.
    pub(super) async fn begin_call(&self, caller: &Caller) -> Result<(), ApiError> {
        self.wait_for_caller_token(caller).await;
        self.node.check_required_v3_auth()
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
