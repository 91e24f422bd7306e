//! Export and import of users and roles.

use std::collections::BTreeSet;
use std::sync::Arc;

use backend::{Batch, Family};
use types::Permission;

use crate::Auth;
use crate::accounts::{Role, User};
use crate::row;

/// A stored user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserRecord {
    /// The name.
    pub name: String,
    /// The password hash; `None` if the user has no password.
    pub hash: Option<String>,
    /// The names of the user's roles.
    pub roles: BTreeSet<String>,
}

/// A stored role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleRecord {
    /// The name.
    pub name: String,
    /// The permissions.
    pub permissions: Vec<Permission>,
}

impl Auth {
    /// All users, sorted by name.
    pub fn user_records(&self) -> Vec<UserRecord> {
        let accounts = self.read_accounts();
        let record = |(name, user): (&Arc<str>, &User)| UserRecord {
            name: name.to_string(),
            hash: user.hash.clone(),
            roles: user.roles.clone(),
        };
        accounts.users.iter().map(record).collect()
    }

    /// All roles, sorted by name.
    pub fn role_records(&self) -> Vec<RoleRecord> {
        let accounts = self.read_accounts();
        let record = |(name, role): (&String, &Arc<Role>)| RoleRecord {
            name: name.clone(),
            permissions: role.permissions.clone(),
        };
        accounts.roles.iter().map(record).collect()
    }
}

/// Stages a user. The store's users and roles must not be open.
pub fn stage_user(user: UserRecord, batch: &mut Batch<'_>) {
    let key = row::row_key(row::USERS, &user.name);
    let row = row::encode_user(&key, &User { hash: user.hash, roles: user.roles, since: 0 });
    batch.put(Family::Meta, &key, &row);
}

/// Stages a role. The same restriction applies as for [`stage_user`].
pub fn stage_role(role: RoleRecord, batch: &mut Batch<'_>) {
    let key = row::row_key(row::ROLES, &role.name);
    let mut permissions = role.permissions;
    permissions.sort_by(|one, other| one.key.cmp(&other.key));
    batch.put(Family::Meta, &key, &row::encode_role(&key, &Role { permissions, ..Role::default() }));
}

/// Stages whether authentication is enabled, and the auth revision. The same restriction applies as for [`stage_user`].
pub fn stage_state(enabled: bool, revision: u64, batch: &mut Batch<'_>) {
    batch.put(Family::Meta, row::STATE, &row::encode_auth_state(enabled, revision));
}
