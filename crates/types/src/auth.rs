//! Users, roles and permissions of the v3 keyspace, and changes to them.

use bytes::Bytes;

use crate::v2_access::V2Author;

/// What a permission allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reading, watching and comparing keys.
    Read,
    /// Writing and deleting keys.
    Write,
    /// Both.
    ReadWrite,
}

/// A permission for a key range. The range is kept as it was granted, because it is listed and revoked in that form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The allowed kind of access.
    pub access: Access,
    /// The first key.
    pub key: Bytes,
    /// The end of the range: empty for a single key, `\0` for no end.
    pub range_end: Bytes,
}

/// The name of the user and of the role with all permissions.
pub const ROOT: &str = "root";

/// The role of v3 whose permissions the clients of v2 have without credentials, while v2 has no authentication of its own.
pub const V2_ANONYMOUS_ROLE: &str = "v2-anonymous";

/// A change to users, roles or authentication, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthChange {
    /// Enables authentication.
    Enable,
    /// Disables authentication.
    Disable,
    /// Adds a user.
    AddUser {
        /// The user's name.
        name: String,
        /// The password hash; `None` for a user who can only log in with a certificate.
        hash: Option<String>,
    },
    /// Deletes a user.
    DeleteUser {
        /// The user's name.
        name: String,
    },
    /// Changes a user's password. A user without a password does not get one.
    SetPassword {
        /// The user's name.
        name: String,
        /// The new hash. An empty hash matches no password.
        hash: String,
    },
    /// Grants a role to a user.
    GrantRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Revokes a role from a user.
    RevokeRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Adds a role without permissions.
    AddRole {
        /// The role's name.
        name: String,
    },
    /// Deletes a role and revokes it from all users.
    DeleteRole {
        /// The role's name.
        name: String,
    },
    /// Grants a permission to a role.
    GrantPermission {
        /// The role's name.
        role: String,
        /// The permission.
        permission: Permission,
    },
    /// Revokes a permission from a role.
    RevokePermission {
        /// The role's name.
        role: String,
        /// The first key, as it was granted.
        key: Bytes,
        /// The end of the range, as it was granted.
        range_end: Bytes,
    },
    /// Issues a token to a user whose password was verified at `revision`.
    Authenticate {
        /// The user's name.
        user: String,
        /// The token without the index of the log entry, which is appended.
        token: String,
        /// The auth revision at which the password was verified.
        revision: u64,
        /// When the password was verified, in seconds since 1970. 0 if that is unknown, in logs of older versions.
        issued_s: i64,
    },
    /// Ends a simple token. It raises the auth revision, so that no member gets the token back from one that lags.
    Logout {
        /// The user's name.
        user: String,
        /// The whole token.
        token: String,
    },
}

/// Why a change or an operation was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthOpError {
    /// The user root does not exist.
    RootUserMissing,
    /// The user root does not have the role root.
    RootRoleMissing,
    /// A user with this name exists already.
    UserExists,
    /// The name is empty, or the caller is not authenticated.
    UserEmpty,
    /// The user does not exist.
    UserNotFound,
    /// A role with this name exists already.
    RoleExists,
    /// The role does not exist.
    RoleNotFound,
    /// The role name is empty.
    RoleEmpty,
    /// The user does not have the role.
    RoleNotGranted,
    /// The role does not have the permission.
    PermissionNotGranted,
    /// The change would remove the last user with full access, or the key range is invalid.
    InvalidManagement,
    /// Authentication is disabled.
    NotEnabled,
    /// The user does not exist, or the password is wrong.
    Failed,
    /// Users or roles have changed since the caller was authenticated.
    OldRevision,
    /// The caller's roles do not allow the operation.
    Denied,
    /// The maximum number of users or roles is reached.
    TooMany,
}

/// The originator of a command in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Author {
    /// An unauthenticated caller.
    #[default]
    Nobody,
    /// A user.
    User(Identity),
    /// A member itself, for its internal tasks.
    Member,
    /// A client to which the rules of v2 apply. It is no user in v3. Needs [`crate::V2_AUTHOR_LEVEL`].
    V2(Box<V2Author>),
}

/// An authenticated user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The user's name.
    pub user: String,
    /// The auth revision at which the user was authenticated. Later changes may affect the user.
    pub revision: u64,
}

/// The result of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthOutcome {
    /// The change was made.
    Changed,
    /// The change was made, and all tokens of this user are now invalid.
    Ended {
        /// The user's name.
        user: String,
    },
    /// Authentication was disabled, and all tokens are now invalid.
    Disabled,
    /// This token is now invalid.
    LoggedOut {
        /// The token.
        token: String,
    },
    /// A token was issued.
    Token {
        /// The user's name.
        user: String,
        /// The auth revision for which the token is valid.
        revision: u64,
        /// The token.
        token: String,
        /// When it was issued, in seconds since 1970, or 0.
        issued_s: i64,
    },
}
