//! Authentication and authorization of callers. Reads are checked before and after reading. Writes are checked when
//! they are applied; here, the author's name is added to them.
//!
//! INVARIANT: while authentication is disabled, it costs a request no more than checking one flag.

use std::sync::Arc;

use api::{Caller, Fault};
use auth::Auth;
use auth::tokens::Tokens;
use stdx::Clock;
use types::{AuthDone, AuthRefusal, Identity, Secret};

/// How often a request is tried if users or roles keep changing meanwhile.
pub(crate) const ROUNDS_MAX: usize = 8;

/// The clocks of two members may differ by this many seconds, without effect on simple tokens: a wrong time zone is a common
/// mistake.
const CLOCKS_DIFFER_S: i64 = 24 * 3600;

/// An unauthenticated caller.
pub(crate) static NOBODY: Caller = Caller { token: None, peer_name: None, address: None };

/// Issues and verifies the tokens of this member.
pub(crate) struct Authenticator {
    tokens: Arc<Tokens>,
    clock: Arc<dyn Clock>,
}

impl Authenticator {
    pub(crate) fn new(tokens: Arc<Tokens>, clock: Arc<dyn Clock>) -> Self {
        Self { tokens, clock }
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
    pub(crate) fn owner(&self, auth: &Auth, token: &Secret, revision: u64) -> Result<Identity, Fault> {
        let text = std::str::from_utf8(token.expose()).ok();
        let proof = text.and_then(|token| match self.tokens() {
            Tokens::Simple(simple) => simple.owner_of(token, self.clock.now()),
            Tokens::Signed(signer) => signer.verify(token, self.now_s()),
        });
        let proof = proof.ok_or(Fault::InvalidAuthToken)?;
        let still_proves = auth.still_proves(&proof);
        match self.tokens() {
            // The token is about to be removed.
            Tokens::Simple(_) if !still_proves => Err(Fault::InvalidAuthToken),
            Tokens::Simple(_) => Ok(Identity { revision, ..proof }),
            Tokens::Signed(_) if !still_proves => Err(Fault::AuthOldRevision),
            Tokens::Signed(_) => Ok(proof),
        }
    }

    /// Whether an unknown simple token was issued by an entry that is not applied here yet.
    pub(crate) fn given_at(&self, token: &Secret, applied: u64) -> bool {
        let Tokens::Simple(_) = self.tokens() else { return false };
        let text = std::str::from_utf8(token.expose()).ok();
        let index = text.and_then(|text| text.rsplit_once('.')?.1.parse::<u64>().ok());
        index.is_some_and(|index| index > applied)
    }

    /// Updates the tokens after an auth command was applied.
    pub(crate) fn learn(&self, done: &AuthDone) {
        let Tokens::Simple(simple) = self.tokens() else { return };
        match done {
            AuthDone::Changed => {}
            AuthDone::Ended { user } => simple.forget(user),
            AuthDone::Disabled => simple.forget_all(),
            // A member that replays its log after a crash, or catches up, finds tokens that have ended long ago.
            AuthDone::Token { issued_s, .. }
                if *issued_s > 0 && self.now_s() - issued_s > simple.ttl_s() + CLOCKS_DIFFER_S => {}
            AuthDone::Token { user, revision, token, .. } => {
                let owner = Identity { user: user.clone(), revision: *revision };
                simple.learn(token.clone(), owner, self.clock.now());
            }
        }
    }

    /// Invalidates all simple tokens.
    pub(crate) fn forget_all(&self) {
        if let Tokens::Simple(simple) = self.tokens() {
            simple.forget_all();
        }
    }
}

/// Converts a refusal into the error that the client gets.
pub(crate) fn refused(why: AuthRefusal) -> Fault {
    match why {
        AuthRefusal::RootUserMissing => Fault::RootUserMissing,
        AuthRefusal::RootRoleMissing => Fault::RootRoleMissing,
        AuthRefusal::UserExists => Fault::UserExists,
        AuthRefusal::UserEmpty => Fault::UserEmpty,
        AuthRefusal::UserNotFound => Fault::UserNotFound,
        AuthRefusal::RoleExists => Fault::RoleExists,
        AuthRefusal::RoleNotFound => Fault::RoleNotFound,
        AuthRefusal::RoleEmpty => Fault::RoleEmpty,
        AuthRefusal::RoleNotGranted => Fault::RoleNotGranted,
        AuthRefusal::PermissionNotGranted => Fault::PermissionNotGranted,
        AuthRefusal::InvalidManagement => Fault::InvalidAuthManagement,
        AuthRefusal::NotEnabled => Fault::AuthNotEnabled,
        AuthRefusal::Failed => Fault::AuthFailed,
        AuthRefusal::OldRevision => Fault::AuthOldRevision,
        AuthRefusal::Denied => Fault::PermissionDenied,
        AuthRefusal::TooMany => Fault::TooManyUsers,
    }
}
