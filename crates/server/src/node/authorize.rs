//! Identifies callers, and checks their permissions against the current users and roles.

use admission::{ClientIdentity, Request};
use api::{ApiError, Caller};
use auth::Permissions;
use command::Command;
use types::{AuthOpError, Author, Identity};

use crate::auth::authenticator::auth_error;
use crate::node::Node;

/// The permissions of a caller, and the state of users and roles that they are based on.
pub(crate) struct Authorization {
    pub(crate) author: Author,
    pub(crate) permissions: Permissions,
    stamp: Option<u64>,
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
            (Some(token), _) => self.authenticator.verify_token(&replicated.auth, token, revision)?,
            (None, Some(name)) => Identity { user: name.to_string(), revision },
            (None, None) => return Ok(Author::Nobody),
        };
        Request::with_current(|request| {
            request.set_user(ClientIdentity::User(identity.user.as_str().into()));
        });
        audit::with_current(|entry| entry.set_user(&identity.user));
        Ok(Author::User(identity))
    }

    /// Returns the caller's current permissions for keys.
    pub(crate) fn authorize(&self, caller: &Caller) -> Result<Authorization, ApiError> {
        let replicated = self.state.load();
        let stamp = replicated.auth.revision_if_enabled();
        if stamp.is_none() {
            self.check_may_serve_without_auth()?;
            return Ok(Authorization { author: Author::Nobody, permissions: Permissions::All, stamp });
        }
        let author = self.identify_caller(caller)?;
        let permissions = replicated.auth.authorize(&author).map_err(auth_error)?;
        self.check_required_v3_auth()?;
        Ok(Authorization { author, permissions, stamp })
    }

    /// Whether users and roles have not changed since the caller was authorized.
    pub(crate) fn is_authorization_current(&self, authorization: &Authorization) -> bool {
        self.state.load().auth.revision_if_enabled() == authorization.stamp
    }

    /// Checks a command against the local state. It is checked again when it is applied.
    pub(crate) fn authorize_command(&self, author: &Author, command: &Command) -> Result<(), AuthOpError> {
        let replicated = self.state.load();
        apply::authorize(&replicated.auth, &replicated.leases, author, command)
    }

    /// Admits only callers with all permissions.
    pub(crate) fn require_root(&self, caller: &Caller) -> Result<Author, ApiError> {
        let author = self.identify_caller(caller)?;
        self.state.load().auth.require_root(&author).map_err(auth_error)?;
        self.check_required_v3_auth()?;
        Ok(author)
    }

    /// See [`api::Member::requires_v2_root`].
    pub(crate) fn requires_v2_root(&self) -> bool {
        let replicated = self.state.load();
        replicated.v2_auth.is_enabled() && !replicated.auth.is_enabled() && !self.options.waives_v2_root
    }

    /// Admits only callers that are users.
    pub(crate) fn require_user(&self, caller: &Caller) -> Result<Author, ApiError> {
        let author = self.identify_caller(caller)?;
        self.state.load().auth.require_user(&author).map_err(auth_error)?;
        self.check_required_v3_auth()?;
        Ok(author)
    }
}
