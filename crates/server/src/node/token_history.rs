//! Ends the JWTs of a history that a restore or a recovery has replaced.
//!
//! A new history raises the auth revision, which ends all tokens with a lower one. Without the clock, it cannot know how far
//! earlier restores of the same backup have raised theirs. So after a restore or a recovery, each JWT names its history.
//!
//! Version 0.10.0 names none. Its tokens from a jump by the clock are known by their auth revision.
//!
//! INVARIANT: a cluster that was never restored or recovered issues and verifies only etcd's claims.

use api::ApiError;
use auth::tokens::{Signer, Tokens};
use types::{HistoryId, Identity, RevisionClock, Secret};

use crate::node::Node;
use crate::state::replicated::ReplicatedState;

/// A member's auth revision lags by less than this.
const AUTH_LAG_MAX: u64 = 1_000_000;

impl Node {
    /// The history that a new JWT names.
    pub(crate) fn history_for_token(&self) -> Option<HistoryId> {
        let replicated = self.state.load();
        replicated.named_history().filter(|_| replicated.has_replaced_history).map(|history| history.id)
    }

    /// Refuses a token that was verified as that of `identity`, and is of another history.
    pub(super) fn check_token_history(
        &self,
        replicated: &ReplicatedState,
        token: &Secret,
        identity: &Identity,
    ) -> Result<(), ApiError> {
        if !replicated.has_replaced_history || !matches!(self.authenticator.tokens(), Tokens::Signed(_)) {
            return Ok(());
        }
        let is_own = match Signer::history_of(token.expose()) {
            // A forced start that removes no voter changes the id, and keeps the tokens. Other forks end them by the auth revision.
            Some(named) => {
                replicated.named_history().is_some_and(|own| own.id == named || own.parent == Some(named))
            }
            // A revision that the clock has not reached is that of an outside issuer, who wants the token to stay valid.
            None => {
                identity.revision <= replicated.auth.revision().saturating_add(AUTH_LAG_MAX)
                    || RevisionClock::at(self.handles.clock.wall_ns())
                        .is_ok_and(|now| RevisionClock(identity.revision).less_skew() > now)
            }
        };
        if is_own { Ok(()) } else { Err(ApiError::AuthOldRevision) }
    }
}
