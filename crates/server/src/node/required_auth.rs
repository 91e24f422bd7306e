//! Keeps a member with `--initial-root-password-file` closed while authentication is off.
//!
//! The gateway asks [`Node::waiting_for_auth`] at the start of each request. A member without the setting can turn authentication
//! off while a request or a stream is under way here, so each check of permissions that finds it off also asks
//! [`Node::check_may_serve_without_auth`].
//!
//! INVARIANT: at such a member, disabled authentication never counts as a permission.

use api::ApiError;
use parking_lot::Mutex;
use types::{MemberCondition, MemberState, NextStep};

use crate::node::Node;

/// How far a member that requires authentication has come with turning it on.
#[derive(Default)]
pub(crate) struct RequiredAuthState {
    /// Why authentication is still off. It is set only after a linearizable read, so a member that replays its log has none.
    pub(crate) condition: Mutex<Option<MemberCondition>>,
}

/// The condition of a member whose leader needs no help.
pub(crate) fn leader_enables_auth() -> MemberCondition {
    MemberState::Waiting.because(
        "it has --initial-root-password-file, and serves no clients until the leader has turned authentication on",
        NextStep::None,
    )
}

impl Node {
    /// Whether this member has `--initial-root-password-file`.
    pub(crate) fn requires_auth(&self) -> bool {
        self.config.auth.initial_root_password.is_some()
    }

    /// Whether it requires authentication, and v3 has none. With v3's, v2 has some too.
    pub(crate) fn lacks_required_auth(&self) -> bool {
        self.requires_auth() && !self.state.load().auth.is_enabled()
    }

    /// See [`api::AuthApi::waiting_for_auth`].
    pub(crate) fn waiting_for_auth(&self) -> Option<MemberCondition> {
        self.lacks_required_auth()
            .then(|| self.required_auth.condition.lock().clone().unwrap_or_else(leader_enables_auth))
    }

    /// For a request whose API has no authentication. Fails if this member requires it.
    pub(crate) fn check_may_serve_without_auth(&self) -> Result<(), ApiError> {
        if self.requires_auth() { Err(ApiError::AuthOff) } else { Ok(()) }
    }

    /// Fails if this member requires authentication, and v3 has none now. Call it after a decision of [`auth::Auth`], which
    /// permits everything while it is disabled.
    pub(crate) fn check_required_v3_auth(&self) -> Result<(), ApiError> {
        if self.lacks_required_auth() {
            return Err(ApiError::AuthOff);
        }
        Ok(())
    }

    /// Fails if this member requires authentication.
    pub(crate) fn check_auth_may_be_disabled(&self) -> Result<(), ApiError> {
        if self.requires_auth() { Err(ApiError::AuthRequired) } else { Ok(()) }
    }

    /// `condition`, unless missing authentication is what keeps this member from serving.
    pub(crate) fn with_auth_condition(&self, mut condition: MemberCondition) -> MemberCondition {
        if matches!(condition.state, MemberState::Serving | MemberState::Joining)
            && self.lacks_required_auth()
            && let Some(waiting) = self.required_auth.condition.lock().clone()
        {
            (condition.state, condition.reason, condition.next_step) =
                (waiting.state, waiting.reason, waiting.next_step);
        }
        condition
    }
}
