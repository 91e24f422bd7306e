//! Users and roles of the v2 API, and changes to them.

/// The user with all permissions, and the role that gives them to other users.
pub const ROOT: &str = "root";

/// The role of unauthenticated callers.
pub const GUEST: &str = "guest";

/// The keys that a role may read and write. A pattern with a `*` at its end matches all keys with that prefix. `None`
/// is `null` in JSON, which etcd distinguishes from an empty list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    /// Readable keys.
    pub read: Option<Vec<String>>,
    /// Writable keys.
    pub write: Option<Vec<String>>,
}

impl Rights {
    /// Whether they allow nothing.
    pub fn is_empty(&self) -> bool {
        let none = |list: &Option<Vec<String>>| list.as_ref().is_none_or(Vec::is_empty);
        none(&self.read) && none(&self.write)
    }
}

/// A role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// Its name.
    pub name: String,
    /// Its permissions.
    pub rights: Rights,
}

/// A user, without the password.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The name.
    pub name: String,
    /// The names of the user's roles, which do not have to exist.
    pub roles: Option<Vec<String>>,
}

/// A change to users and roles. Passwords are hashed before the change is proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Creates a user, or changes the password of an existing one.
    PutUser {
        /// The name.
        name: String,
        /// The password hash; `None` if there was no password.
        hash: Option<String>,
        /// Whether a new user gets an empty list of roles instead of none. They differ in JSON.
        listed: bool,
    },
    /// Creates a user with roles.
    CreateUser {
        /// The name.
        name: String,
        /// The password hash; `None` if there was no password.
        hash: Option<String>,
        /// The roles.
        roles: Vec<String>,
    },
    /// Changes a user.
    UpdateUser {
        /// The name.
        name: String,
        /// The hash of the new password, if it is changed.
        hash: Option<String>,
        /// Roles to grant.
        grant: Vec<String>,
        /// Roles to revoke.
        revoke: Vec<String>,
    },
    /// Deletes a user.
    DeleteUser(String),
    /// Creates a role.
    CreateRole(Role),
    /// Changes a role.
    UpdateRole {
        /// The name.
        name: String,
        /// Rights to grant.
        grant: Option<Rights>,
        /// Rights to revoke.
        revoke: Option<Rights>,
    },
    /// Deletes a role.
    DeleteRole(String),
    /// Enables authentication.
    Enable,
    /// Disables authentication.
    Disable,
}

impl Change {
    /// Sets the password hash in changes that have one.
    #[must_use]
    pub fn with_password_hash(mut self, of_password: String) -> Self {
        match &mut self {
            Self::PutUser { hash, .. } | Self::CreateUser { hash, .. } | Self::UpdateUser { hash, .. } => {
                *hash = Some(of_password);
            }
            _ => {}
        }
        self
    }
}

/// The result of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeResult {
    /// A user was created or changed.
    User {
        /// The new state of the user.
        user: User,
        /// Whether a [`Change::PutUser`] created the user.
        created: bool,
    },
    /// A role was created or changed; this is its new state.
    Role(Role),
    /// Something was deleted, or authentication was enabled or disabled.
    Done,
}

/// Why a change was rejected. The texts are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum V2AuthError {
    /// The user to update does not exist.
    #[error("auth: User {0} does not exist.")]
    NoUserToUpdate(String),
    /// The user to delete does not exist.
    #[error("auth: User {0} does not exist")]
    NoUserToDelete(String),
    /// A user with this name exists already.
    #[error("auth: User {0} already exists.")]
    UserExists(String),
    /// A new user needs a password.
    #[error("auth: Cannot create user {0} with an empty password")]
    NoPassword(String),
    /// The user root is needed while authentication is enabled.
    #[error("auth: Cannot delete root user while auth is enabled.")]
    RootStays,
    /// The change would not modify the user.
    #[error("auth: User not updated. Use grant/revoke/password to update the user.")]
    SameUser,
    /// The user has the role already.
    #[error("auth: Granting duplicate role {role} for user {user}")]
    DuplicateRole {
        /// The role.
        role: String,
        /// The user.
        user: String,
    },
    /// The user does not have the role.
    #[error("auth: Revoking ungranted role {role} for user {user}")]
    UngrantedRole {
        /// The role.
        role: String,
        /// The user.
        user: String,
    },
    /// The role to update does not exist.
    #[error("auth: Role {0} does not exist.")]
    NoRoleToUpdate(String),
    /// The role to delete does not exist.
    #[error("auth: Role {0} doesn't exist.")]
    NoRoleToDelete(String),
    /// A role with this name exists already.
    #[error("auth: Role {0} already exists.")]
    RoleExists(String),
    /// The role root cannot be modified.
    #[error("auth: Cannot modify role root: is root role.")]
    RootRole,
    /// The change would not modify the role.
    #[error("auth: Role not updated. Use grant/revoke to update the role.")]
    SameRole,
    /// The role has this read permission already.
    #[error("auth: Granting duplicate read permission {0}")]
    DuplicateRead(String),
    /// The role has this write permission already.
    #[error("auth: Granting duplicate write permission {0}")]
    DuplicateWrite(String),
    /// Authentication is already enabled.
    #[error("auth: already enabled")]
    AlreadyEnabled,
    /// Authentication is already disabled.
    #[error("auth: already disabled")]
    AlreadyDisabled,
    /// Without the user root, nobody could make changes any more.
    #[error("auth: No root user available, please create one")]
    NoRoot,
    /// The maximum number of users or roles is reached. etcd has no such limit.
    #[error("auth: too many users or roles")]
    TooMany,
    /// The users of v3 count in v2, and nobody has begun to give v2 its own. etcd has no such state. The change is not proposed.
    #[error(
        "auth: v2 follows the users of v3, so its own users and roles have no effect. Use `kvorumctl user setup`, with \
         --anonymous for clients without a password, or v3's other user and role commands. To give v2 its own users, add its user \
         root first, and run its `auth enable` last"
    )]
    FollowsV3,
}

/// An operation that requires permission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access {
    /// An operation that requires the role root, such as changing members, users or roles.
    Root,
    /// A request for a key.
    Key {
        /// The requested key, with the trailing slash if there was one.
        path: String,
        /// Whether the request writes.
        write: bool,
        /// Whether the request includes all keys below.
        recursive: bool,
    },
}
