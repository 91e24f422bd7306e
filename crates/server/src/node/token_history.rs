//! Ends the JWTs of a history that a restore or a recovery has replaced.
//!
//! A new history raises the auth revision, which ends all tokens with a lower one. Without the clock, it cannot know how far
//! earlier restores of the same backup have raised theirs. So after a restore or a recovery, each JWT names its history.
//!
//! INVARIANT: a cluster that was never restored or recovered issues and verifies only etcd's claims.

use std::time::Duration;

use api::ApiError;
use auth::tokens::{Signer, Tokens};
use command::Command;
use raft_node::ProposalKind;
use types::{Author, HISTORY_LEVEL, HistoryId, Secret};

use crate::node::Node;
use crate::state::replicated::ReplicatedState;

/// The time limit for the entry that gives the history its id.
const NAMING_TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// Gives the history an id, unless it has one. Returns whether the entry was applied in time.
    pub(crate) async fn name_history(&self) -> bool {
        let entry = Command::NameHistory(HistoryId(rand::random())).encode(&Author::Member);
        self.propose_within(NAMING_TIMEOUT, entry, ProposalKind::Normal).await.is_some()
    }

    /// The history that a new JWT names. A restored cluster that has no id yet gets one now.
    pub(crate) async fn history_for_token(&self) -> Option<HistoryId> {
        let replicated = Some(self.state.load_full()).filter(|replicated| replicated.has_replaced_history)?;
        if replicated.named_history().is_none() && self.announced_level() >= HISTORY_LEVEL {
            self.name_history().await;
        }
        replicated.named_history().map(|history| history.id)
    }

    /// Refuses a verified token that names another history.
    pub(super) fn check_token_history(
        &self,
        replicated: &ReplicatedState,
        token: &Secret,
    ) -> Result<(), ApiError> {
        if !replicated.has_replaced_history || !matches!(self.authenticator.tokens(), Tokens::Signed(_)) {
            return Ok(());
        }
        let Some(named) = Signer::history_of(token.expose()) else { return Ok(()) };
        // A forced start that removes no voter changes the id, and keeps the tokens. Other forks end them by the auth revision.
        let is_own =
            replicated.named_history().is_some_and(|own| own.id == named || own.parent == Some(named));
        if is_own { Ok(()) } else { Err(ApiError::AuthOldRevision) }
    }
}
