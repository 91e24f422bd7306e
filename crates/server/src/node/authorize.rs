//! Identifies callers, and checks their permissions against the current users and roles.

use admission::{Client, Request};
use api::{Caller, Fault};
use auth::Permissions;
use command::Command;
use types::{AuthRefusal, Author, Identity};

use crate::auth::authenticator::refused;
use crate::node::Node;

/// The permissions of a caller, and the state of users and roles that they are based on.
pub(crate) struct Authorization {
    pub(crate) author: Author,
    pub(crate) permissions: Permissions,
    stamp: Option<u64>,
}

impl Node {
    /// Identifies a caller, if authentication is enabled. The scheduler then counts the current request for that user.
    pub(crate) fn identify(&self, caller: &Caller) -> Result<Author, Fault> {
        let replicated = self.state.load();
        if !replicated.auth.is_enabled() {
            return Ok(Author::Nobody);
        }
        let revision = replicated.auth.revision();
        let identity = match (&caller.token, &caller.peer_name) {
            (Some(token), _) => self.authenticator.owner(&replicated.auth, token, revision)?,
            (None, Some(name)) => Identity { user: name.to_string(), revision },
            (None, None) => return Ok(Author::Nobody),
        };
        Request::with_current(|request| request.set_user(Client::User(identity.user.as_str().into())));
        Ok(Author::User(identity))
    }

    /// Returns the caller's current permissions for keys.
    pub(crate) fn authorize(&self, caller: &Caller) -> Result<Authorization, Fault> {
        let replicated = self.state.load();
        let stamp = replicated.auth.stamp();
        if stamp.is_none() {
            return Ok(Authorization { author: Author::Nobody, permissions: Permissions::All, stamp });
        }
        let author = self.identify(caller)?;
        let permissions = replicated.auth.admit(&author).map_err(refused)?;
        Ok(Authorization { author, permissions, stamp })
    }

    /// Whether users and roles have not changed since the caller entered.
    pub(crate) fn is_current(&self, authorization: &Authorization) -> bool {
        self.state.load().auth.stamp() == authorization.stamp
    }

    /// Checks a command against the local state. It is checked again when it is applied.
    pub(crate) fn judge(&self, author: &Author, command: &Command) -> Result<(), AuthRefusal> {
        let replicated = self.state.load();
        apply::may(&replicated.auth, &replicated.leases, author, command)
    }

    /// Admits only callers with all permissions.
    pub(crate) fn admit_root(&self, caller: &Caller) -> Result<Author, Fault> {
        let author = self.identify(caller)?;
        self.state.load().auth.admit_root(&author).map_err(refused)?;
        Ok(author)
    }

    /// Admits only callers that are users.
    pub(crate) fn admit_user(&self, caller: &Caller) -> Result<Author, Fault> {
        let author = self.identify(caller)?;
        self.state.load().auth.admit_user(&author).map_err(refused)?;
        Ok(author)
    }
}
