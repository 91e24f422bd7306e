//! What a change would do to the rows of users and roles, so that a member can refuse it before it enters the log.

use types::{AuthChange, ROOT};

use crate::Auth;

/// What a row needs for each permission or role besides its texts.
const ITEM_BYTES: usize = 16;

impl Auth {
    /// Whether the change adds a user, a role or a grant. Creating root does not count, because authentication needs it.
    pub fn is_growth(&self, change: &AuthChange) -> bool {
        let accounts = self.read_accounts();
        match change {
            AuthChange::AddUser { name, .. } => name != ROOT && !accounts.users.contains_key(name.as_str()),
            AuthChange::AddRole { name } => name != ROOT && !accounts.roles.contains_key(name),
            AuthChange::GrantRole { user, role } => {
                (user != ROOT || role != ROOT)
                    && accounts.user(user).is_ok_and(|user| !user.roles.contains(role))
            }
            AuthChange::GrantPermission { role, permission } => accounts
                .roles
                .get(role)
                .is_some_and(|role| role.find(&permission.key, &permission.range_end).is_none()),
            _ => false,
        }
    }

    /// The approximate size of the existing rows that the change writes again, in bytes.
    pub fn rewritten_bytes(&self, change: &AuthChange) -> usize {
        let accounts = self.read_accounts();
        let user_bytes = |name: &str| -> usize {
            accounts.user(name).map_or(0, |user| user.roles.iter().map(|role| ITEM_BYTES + role.len()).sum())
        };
        match change {
            AuthChange::SetPassword { name: user, .. }
            | AuthChange::GrantRole { user, .. }
            | AuthChange::RevokeRole { user, .. } => user_bytes(user),
            AuthChange::DeleteRole { name } => {
                accounts.role_users.get(name).into_iter().flatten().map(|user| user_bytes(user)).sum()
            }
            AuthChange::GrantPermission { role, .. } | AuthChange::RevokePermission { role, .. } => {
                let permissions = accounts.roles.get(role).into_iter().flat_map(|role| &role.permissions);
                permissions.map(|old| ITEM_BYTES + old.key.len() + old.range_end.len()).sum()
            }
            _ => 0,
        }
    }
}
