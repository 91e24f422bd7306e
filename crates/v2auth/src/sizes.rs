//! The approximate memory of users and roles, and of the copies for which a response has to wait.

use std::collections::BTreeSet;

use types::v2auth::{Change, GUEST, ROOT, Rights, Role, User};

use crate::V2Auth;
use crate::accounts::{Accounts, UserEntry};

/// A user or role counts this many times: it is in memory, and while its row is rewritten, also in the batch and in a memtable.
const RECORD_COPIES: usize = 3;

impl Accounts {
    /// The bytes of the user or role that `change` can affect.
    pub(crate) fn bytes_affected_by(&self, change: &Change) -> usize {
        let role = |name: &str| self.roles.get_key_value(name).map_or(0, role_bytes);
        match change {
            Change::PutUser { name, .. }
            | Change::CreateUser { name, .. }
            | Change::UpdateUser { name, .. }
            | Change::DeleteUser(name) => self.users.get_key_value(name).map_or(0, user_bytes),
            Change::CreateRole(Role { name, .. })
            | Change::UpdateRole { name, .. }
            | Change::DeleteRole(name) => role(name),
            Change::Enable => role(GUEST),
            Change::Disable => 0,
        }
    }

    /// Counts all users and roles anew.
    pub(crate) fn count_bytes(&self) -> usize {
        self.users.iter().map(user_bytes).chain(self.roles.iter().map(role_bytes)).sum()
    }
}

impl V2Auth {
    /// The memory of all users and roles, in bytes. It includes what an entry needs that rewrites all their rows, because a
    /// few bytes of commands can do that. Cheap.
    pub fn memory_bytes(&self) -> usize {
        RECORD_COPIES * self.accounts.read().bytes
    }

    /// Whether the change adds a user or a role, or grants more than it revokes. Creating root or the guest does not count,
    /// because authentication needs them.
    pub fn is_growth(&self, change: &Change) -> bool {
        let accounts = self.accounts.read();
        match change {
            Change::PutUser { name, .. } | Change::CreateUser { name, .. } => {
                name != ROOT && !accounts.users.contains_key(name)
            }
            Change::CreateRole(role) => role.name != GUEST && !accounts.roles.contains_key(&role.name),
            Change::UpdateUser { grant, revoke, .. } => {
                texts_bytes(grant.iter()) > texts_bytes(revoke.iter())
            }
            Change::UpdateRole { grant, revoke, .. } => {
                grant.as_ref().map_or(0, rights_bytes) > revoke.as_ref().map_or(0, rights_bytes)
            }
            Change::DeleteUser(_) | Change::DeleteRole(_) | Change::Enable | Change::Disable => false,
        }
    }

    /// The bytes of the existing user or role that the change writes again.
    pub fn rewritten_bytes(&self, change: &Change) -> usize {
        match change {
            Change::PutUser { name, .. } | Change::UpdateUser { name, .. } => self.user_bytes(name),
            Change::UpdateRole { name, .. } => self.role_bytes(name),
            _ => 0,
        }
    }

    /// The bytes of a user with the names of the roles; 0 if there is no such user.
    pub fn user_bytes(&self, name: &str) -> usize {
        self.accounts.read().users.get_key_value(name).map_or(0, user_bytes)
    }

    /// The bytes of the roles that a user has, each counted once.
    pub fn user_roles_bytes(&self, name: &str) -> usize {
        let accounts = self.accounts.read();
        let names = accounts.users.get(name).and_then(|user| user.roles.as_deref()).unwrap_or_default();
        let names: BTreeSet<&String> = names.iter().collect();
        names.into_iter().filter_map(|name| accounts.roles.get_key_value(name)).map(role_bytes).sum()
    }

    /// The bytes of a role; 0 if there is no such role.
    pub fn role_bytes(&self, name: &str) -> usize {
        self.accounts.read().roles.get_key_value(name).map_or(0, role_bytes)
    }

    /// The bytes of all users and roles.
    pub fn total_bytes(&self) -> usize {
        self.accounts.read().bytes
    }

    /// The bytes of all roles.
    pub fn roles_bytes(&self) -> usize {
        self.accounts.read().roles.iter().map(role_bytes).sum()
    }
}

fn user_bytes((name, user): (&String, &UserEntry)) -> usize {
    size_of::<User>() + name.len() + user.hash.len() + texts_bytes(user.roles.iter().flatten())
}

fn role_bytes((name, rights): (&String, &Rights)) -> usize {
    size_of::<Role>() + name.len() + rights_bytes(rights)
}

fn rights_bytes(rights: &Rights) -> usize {
    texts_bytes(rights.read.iter().chain(&rights.write).flatten())
}

fn texts_bytes<'a>(texts: impl Iterator<Item = &'a String>) -> usize {
    texts.map(|text| size_of::<String>() + text.len()).sum()
}
