//! Authentication and authorization of callers. Reads are checked before and after reading. Writes are checked when
//! they are applied; here, the author's name is added to them.
//!
//! INVARIANT: while authentication is disabled, it costs a request no more than checking one flag.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use api::ApiError;
use auth::Auth;
use auth::tokens::Tokens;
use parking_lot::Mutex;
use stdx::{Clock, Sha256};
use types::{AuthOpError, AuthOutcome, Identity, Secret};

use crate::auth::token_sync::TokenSync;

/// How often a request is tried if users or roles keep changing meanwhile.
pub(crate) const AUTH_ATTEMPTS_MAX: usize = 8;

/// Issues and verifies the tokens of this member.
pub(crate) struct Authenticator {
    tokens: Arc<Tokens>,
    clock: Arc<dyn Clock>,
    pub(crate) token_sync: Arc<TokenSync>,
    /// Counts the changes of the users and roles of both APIs, for the waits of v2.
    pub(crate) user_changes: tokio::sync::watch::Sender<u64>,
    /// See [`Self::logout_flag`]. The key is the SHA-256 of the token.
    logout_flags: Mutex<HashMap<[u8; 32], Weak<AtomicBool>>>,
}

impl Authenticator {
    pub(crate) fn new(tokens: Arc<Tokens>, clock: Arc<dyn Clock>) -> Self {
        let token_sync = Arc::new(TokenSync::new(Arc::clone(&tokens), Arc::clone(&clock)));
        Self {
            tokens,
            clock,
            token_sync,
            user_changes: tokio::sync::watch::Sender::new(0),
            logout_flags: Mutex::default(),
        }
    }

    /// The token provider.
    pub(crate) fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// The current time, in seconds since 1970.
    pub(crate) fn now_s(&self) -> i64 {
        self.clock.wall_ns() / 1_000_000_000
    }

    /// Returns the user that a token belongs to. A simple token gives the user's permissions as of `revision`, the
    /// current one; a signed token contains its own revision.
    pub(crate) fn verify_token(
        &self,
        auth: &Auth,
        token: &Secret,
        revision: u64,
    ) -> Result<Identity, ApiError> {
        // Read first, because the fetch may find the token and end in between.
        let is_pending = self.token_sync.is_pending();
        let text = std::str::from_utf8(token.expose()).ok();
        let proof = text.and_then(|token| match self.tokens() {
            Tokens::Simple(simple) => simple.owner_of(token, self.clock.now()),
            Tokens::Signed(signer) => signer.verify(token, self.now_s()),
        });
        let proof =
            proof.ok_or(if is_pending { ApiError::TokensPending } else { ApiError::InvalidAuthToken })?;
        let still_proves = auth.is_identity_valid(&proof);
        match self.tokens() {
            // The token is about to be removed.
            Tokens::Simple(_) if !still_proves => Err(ApiError::InvalidAuthToken),
            Tokens::Simple(_) => Ok(Identity { revision, ..proof }),
            Tokens::Signed(_) if !still_proves => Err(ApiError::AuthOldRevision),
            Tokens::Signed(_) => Ok(proof),
        }
    }

    /// Whether an unknown simple token was issued by an entry that is not applied here yet.
    pub(crate) fn is_token_issue_unapplied(&self, token: &Secret, applied: u64) -> bool {
        self.login_index(token.expose()).is_some_and(|index| index > applied)
    }

    /// The index of the entry that has issued a simple token, as the token claims. Concurrent logins share an entry.
    fn login_index(&self, token: &[u8]) -> Option<u64> {
        let Tokens::Simple(_) = self.tokens() else { return None };
        std::str::from_utf8(token).ok()?.rsplit_once('.')?.1.parse().ok()
    }

    /// A flag that a logout with this token sets. A watch needs it, because it goes on if its token has only expired.
    pub(crate) fn logout_flag(&self, token: &Secret) -> Option<Arc<AtomicBool>> {
        let Tokens::Simple(_) = self.tokens() else { return None };
        let (hash, mut flags) = (Sha256::digest(token.expose()), self.logout_flags.lock());
        let flag = flags.get(&hash).and_then(Weak::upgrade).unwrap_or_default();
        flags.insert(hash, Arc::downgrade(&flag));
        Some(flag)
    }

    /// Updates the tokens after auth commands were applied. `is_starting` is whether the member replays its log, or catches up
    /// before it serves.
    pub(crate) fn apply_auth_outcomes(&self, outcomes: &[&AuthOutcome], is_starting: bool) {
        let Tokens::Simple(simple) = self.tokens() else { return };
        // Ending tokens visits all of them, so that is done once for all users up to the next login.
        let mut ended = BTreeSet::new();
        for done in outcomes {
            if matches!(done, AuthOutcome::Token { .. }) && !ended.is_empty() {
                simple.remove_users(&std::mem::take(&mut ended));
            }
            match done {
                AuthOutcome::Changed => {}
                AuthOutcome::Ended { user } => {
                    ended.insert(user.as_str());
                }
                AuthOutcome::LoggedOut { token } => {
                    simple.remove(token);
                    let flag = self.logout_flags.lock().remove(&Sha256::digest(token.as_bytes()));
                    if let Some(flag) = flag.as_ref().and_then(Weak::upgrade) {
                        flag.store(true, Ordering::Release);
                    }
                }
                AuthOutcome::Disabled => simple.clear(),
                // If an old login is still in use, or only looks old by this clock, a start fetches its token from the peers.
                AuthOutcome::Token { issued_s, .. }
                    if is_starting && self.now_s() - issued_s > simple.ttl_s() => {}
                AuthOutcome::Token { user, revision, token, issued_s } => {
                    let owner = Identity { user: user.clone(), revision: *revision };
                    // Both times are whole seconds, so they can differ by one although the login has just happened.
                    let age = Duration::from_secs(self.now_s().abs_diff(*issued_s).saturating_sub(1));
                    simple.insert_with_age(token, owner, age, self.clock.now());
                }
            }
        }
        if !ended.is_empty() {
            simple.remove_users(&ended);
        }
    }

    /// Frees the memory of expired simple tokens.
    pub(crate) fn remove_expired_tokens(&self) {
        if let Tokens::Simple(simple) = self.tokens() {
            simple.remove_expired(self.clock.now());
            self.logout_flags.lock().retain(|_, flag| flag.strong_count() > 0);
        }
    }

    /// To be called when [`Self::apply_auth_outcomes`] has seen all changes that led to `auth`.
    pub(crate) fn record_auth_revision(&self, auth: &Auth) {
        if let Tokens::Simple(simple) = self.tokens() {
            simple.set_auth_revision(auth.revision_if_enabled());
        }
    }

    /// Counts a login as the first use of its token. Peers whose clocks make the token seem old then learn that it is not.
    pub(crate) fn record_login(&self, token: &str) {
        if let Tokens::Simple(simple) = self.tokens() {
            simple.record_login(token, self.clock.now());
        }
    }
}

/// Converts a refusal into the error that the client gets.
pub(crate) fn auth_error(why: AuthOpError) -> ApiError {
    match why {
        AuthOpError::RootUserMissing => ApiError::RootUserMissing,
        AuthOpError::RootRoleMissing => ApiError::RootRoleMissing,
        AuthOpError::UserExists => ApiError::UserExists,
        AuthOpError::UserEmpty => ApiError::UserEmpty,
        AuthOpError::UserNotFound => ApiError::UserNotFound,
        AuthOpError::RoleExists => ApiError::RoleExists,
        AuthOpError::RoleNotFound => ApiError::RoleNotFound,
        AuthOpError::RoleEmpty => ApiError::RoleEmpty,
        AuthOpError::RoleNotGranted => ApiError::RoleNotGranted,
        AuthOpError::PermissionNotGranted => ApiError::PermissionNotGranted,
        AuthOpError::InvalidManagement => ApiError::InvalidAuthManagement,
        AuthOpError::NotEnabled => ApiError::AuthNotEnabled,
        AuthOpError::Failed => ApiError::AuthFailed,
        AuthOpError::OldRevision => ApiError::AuthOldRevision,
        AuthOpError::Denied => ApiError::PermissionDenied,
        AuthOpError::TooMany => ApiError::TooManyUsers,
    }
}

#[cfg(test)]
mod tests {
    use auth::tokens::SimpleTokens;
    use stdx::SystemClock;

    use super::*;

    #[test]
    fn logout_sets_no_flag_of_another_login_in_the_same_entry() {
        let tokens = Tokens::Simple(SimpleTokens::new(Duration::from_mins(5)));
        let authenticator = Authenticator::new(Arc::new(tokens), Arc::new(SystemClock));
        let flags = ["ended.7", "kept.7", "ended.7"]
            .map(|token| authenticator.logout_flag(&Secret::new(token)).expect("a simple token"));
        authenticator.apply_auth_outcomes(&[&AuthOutcome::LoggedOut { token: "ended.7".into() }], false);
        assert_eq!(flags.map(|flag| flag.load(Ordering::Acquire)), [true, false, true]);
    }
}
