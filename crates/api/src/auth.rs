//! The caller of a request, and requests about users and roles.

use std::net::IpAddr;
use std::sync::Arc;

use types::{Permission, Secret};

/// The credentials of a request, as sent by the client. They are not verified yet.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The token.
    pub token: Option<Secret>,
    /// The verified common name of the client's certificate, if it may identify a user. Only used if there is no token.
    pub peer_name: Option<Arc<str>>,
    /// Where the request comes from, if known. Addresses are served in turn where that matters.
    pub address: Option<IpAddr>,
    /// Whether it may read the status, the members, the sites, the id of the history and the events without being a user.
    pub is_public: bool,
}

impl Caller {
    /// The caller for what the public HTTP routes show to everybody, for the program's own calls, and for unary calls while
    /// authentication is disabled. Apart from [`Self::is_public`], it is a client without credentials.
    pub const PUBLIC: &Self = &Self { token: None, peer_name: None, address: None, is_public: true };
}

/// A request about users and roles.
#[derive(Clone, Debug)]
pub enum AuthRequest {
    /// Enables authentication.
    Enable,
    /// Disables authentication.
    Disable,
    /// Whether authentication is enabled.
    Status,
    /// Requests a token.
    Authenticate {
        /// The user's name.
        name: String,
        /// The password.
        password: Secret,
    },
    /// Adds a user.
    UserAdd {
        /// The user's name.
        name: String,
        /// The password; `None` for a user who can only log in with a certificate.
        password: Option<Secret>,
    },
    /// Returns the roles of a user.
    UserGet {
        /// The user's name.
        name: String,
    },
    /// Lists all users.
    UserList,
    /// Removes a user.
    UserDelete {
        /// The user's name.
        name: String,
    },
    /// Changes a user's password.
    UserChangePassword {
        /// The user's name.
        name: String,
        /// The new password. An empty one is refused.
        password: Secret,
    },
    /// Grants a role to a user.
    UserGrantRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Revokes a role from a user.
    UserRevokeRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Adds a role.
    RoleAdd {
        /// The role's name.
        name: String,
    },
    /// Returns the permissions of a role.
    RoleGet {
        /// The role's name.
        role: String,
    },
    /// Lists all roles.
    RoleList,
    /// Removes a role.
    RoleDelete {
        /// The role's name.
        role: String,
    },
    /// Grants a permission to a role.
    RoleGrantPermission {
        /// The role's name.
        role: String,
        /// The permission; `None` if the request has none.
        permission: Option<Permission>,
    },
    /// Revokes a permission from a role.
    RoleRevokePermission {
        /// The role's name.
        role: String,
        /// The first key, as it was granted.
        key: bytes::Bytes,
        /// The end of the range, as it was granted.
        range_end: bytes::Bytes,
    },
}

/// The response to an [`AuthRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthReply {
    /// The change was made.
    Done,
    /// The state of authentication.
    Status {
        /// Whether authentication is enabled.
        enabled: bool,
        /// The auth revision: 1 plus the number of changes.
        revision: u64,
    },
    /// A token.
    Token(String),
    /// Names of users or roles, sorted.
    Names(Vec<String>),
    /// The permissions of a role, sorted by key.
    Permissions(Vec<Permission>),
}
