//! Identifies callers, and checks their permissions against the current users and roles.

use admission::{ClientIdentity, Request};
use api::{ApiError, Caller};
use apply::{Authorizer, NodeCondition};
use auth::Permissions;
use command::Command;
use types::{AuthOpError, Author, Identity};

use crate::auth::authenticator::auth_error;
use crate::node::Node;

/// The permissions of a caller, and the state of users and roles that they are based on.
pub(crate) struct Authorization {
    pub(crate) author: Author,
    pub(crate) permissions: Permissions,
    stamp: AuthStamp,
}

/// Whose permissions count for the keys of v3, and in which state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuthStamp {
    Open,
    /// Those of v3's users, at this revision.
    V3(u64),
    /// Those of v2's guest on the bridged keys, at this revision of v2's users.
    Bridge(u64),
}

/// Tells the scheduler and the audit log whose request this is.
pub(crate) fn record_v3_user(name: &str) {
    Request::with_current(|request| request.set_user(ClientIdentity::User(name.into())));
    audit::with_current(|entry| entry.set_user(name));
}

impl Node {
    /// Identifies a caller, if authentication is enabled. The scheduler then counts the current request for that user.
    pub(crate) fn identify_caller(&self, caller: &Caller) -> Result<Author, ApiError> {
        let replicated = self.state.load();
        if !replicated.auth.is_enabled() {
            self.check_may_serve_without_auth()?;
            return Ok(Author::Nobody);
        }
        let revision = replicated.auth.revision();
        let identity = match (&caller.token, &caller.peer_name) {
            (Some(token), _) => {
                let identity = self.authenticator.verify_token(&replicated.auth, token, revision)?;
                self.check_token_history(&replicated, token, &identity)?;
                identity
            }
            (None, Some(name)) => Identity { user: name.to_string(), revision },
            (None, None) => return Ok(Author::Nobody),
        };
        record_v3_user(&identity.user);
        Ok(Author::User(identity))
    }

    pub(crate) fn auth_stamp(&self) -> AuthStamp {
        let replicated = self.state.load();
        match replicated.auth.revision_if_enabled() {
            Some(revision) => AuthStamp::V3(revision),
            None if self.guarded_bridge().is_some() => AuthStamp::Bridge(replicated.v2_auth.revision()),
            None => AuthStamp::Open,
        }
    }

    /// Returns the caller's current permissions for keys.
    pub(crate) fn authorize(&self, caller: &Caller) -> Result<Authorization, ApiError> {
        let stamp = self.auth_stamp();
        if !matches!(stamp, AuthStamp::V3(_)) {
            self.check_may_serve_without_auth()?;
            let permissions = self.bridge_permissions(caller).unwrap_or(Permissions::All);
            return Ok(Authorization { author: Author::Nobody, permissions, stamp });
        }
        let author = self.identify_caller(caller)?;
        let permissions = self.state.load().auth.authorize(&author).map_err(auth_error)?;
        self.check_required_v3_auth()?;
        Ok(Authorization { author, permissions, stamp })
    }

    /// Whether users and roles have not changed since the caller was authorized.
    pub(crate) fn is_authorization_current(&self, authorization: &Authorization) -> bool {
        self.auth_stamp() == authorization.stamp
    }

    /// Checks a command against the local state, as applying it does.
    pub(crate) fn authorize_command(
        &self,
        author: &Author,
        command: &Command,
    ) -> Result<Option<NodeCondition>, AuthOpError> {
        let (state, guest_rights) = (self.state.load(), &self.guest_rights.rights);
        Authorizer { auth: &state.auth, v2_auth: &state.v2_auth, leases: &state.leases, guest_rights }
            .check(author, command)
    }

    /// Admits only callers with all permissions.
    pub(crate) fn require_root(&self, caller: &Caller) -> Result<Author, ApiError> {
        let author = self.identify_caller(caller)?;
        self.state.load().auth.require_root(&author).map_err(auth_error)?;
        self.check_required_v3_auth()?;
        Ok(author)
    }

    /// See [`api::AuthApi::requires_v2_root`].
    pub(crate) fn requires_v2_root(&self) -> bool {
        let replicated = self.state.load();
        replicated.v2_auth.is_enabled() && !replicated.auth.is_enabled() && self.config.auth.require_v2_root
    }

    /// Admits only callers that are users.
    pub(crate) fn require_user(&self, caller: &Caller) -> Result<Author, ApiError> {
        let author = self.identify_caller(caller)?;
        self.state.load().auth.require_user(&author).map_err(auth_error)?;
        self.check_required_v3_auth()?;
        Ok(author)
    }
}
