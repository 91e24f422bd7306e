//! The users and roles in memory, and the rules for changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use types::{Access, AuthOpError, Key, KeyRange, Permission, ROOT, RangeEnd};

use crate::{NAMES_MAX, Ranges, Rights};

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct User {
    /// The password hash; `None` if the user has no password.
    pub(crate) hash: Option<String>,
    pub(crate) roles: BTreeSet<String>,
    /// The revision at which the user was added or last changed the password. Older authentications are invalid.
    pub(crate) since: u64,
}

/// The permissions of a role, sorted by key. Permissions with equal keys are in the order in which they were granted.
#[derive(Debug, Default)]
pub(crate) struct Role {
    pub(crate) permissions: Vec<Permission>,
    /// The readable and the writable keys, if a user has needed them since the permissions changed.
    pub(crate) merged: OnceLock<[Ranges; 2]>,
}

impl Role {
    fn ranges(&self) -> &[Ranges; 2] {
        let merge = |without: Access| {
            let allowed = self.permissions.iter().filter(|permission| permission.access != without);
            let allowed: Vec<KeyRange> = allowed.filter_map(permission_range).collect();
            Ranges::new(allowed.iter())
        };
        self.merged.get_or_init(|| [Access::Write, Access::Read].map(merge))
    }
}

/// All users and roles.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    pub(crate) enabled: bool,
    pub(crate) revision: u64,
    pub(crate) users: BTreeMap<String, User>,
    pub(crate) roles: BTreeMap<String, Role>,
}

impl User {
    pub(crate) fn is_root(&self) -> bool {
        self.roles.contains(ROOT)
    }
}

impl Accounts {
    /// The revision after the current change.
    pub(crate) fn next_revision(&self) -> u64 {
        self.revision + 1
    }

    pub(crate) fn check_root_user(&self) -> Result<(), AuthOpError> {
        match self.users.get(ROOT) {
            None => Err(AuthOpError::RootUserMissing),
            Some(root) if !root.is_root() => Err(AuthOpError::RootRoleMissing),
            Some(_) => Ok(()),
        }
    }

    pub(crate) fn user(&self, name: &str) -> Result<&User, AuthOpError> {
        self.users.get(name).ok_or(AuthOpError::UserNotFound)
    }

    pub(crate) fn add_user(&mut self, name: &str, hash: Option<String>) -> Result<(), AuthOpError> {
        if name.is_empty() {
            return Err(AuthOpError::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(AuthOpError::UserExists);
        }
        if self.users.len() >= NAMES_MAX {
            return Err(AuthOpError::TooMany);
        }
        let since = self.next_revision();
        self.users.insert(name.to_owned(), User { hash, roles: BTreeSet::new(), since });
        Ok(())
    }

    pub(crate) fn delete_user(&mut self, name: &str) -> Result<(), AuthOpError> {
        if self.enabled && name == ROOT {
            return Err(AuthOpError::InvalidManagement);
        }
        self.users.remove(name).map(drop).ok_or(AuthOpError::UserNotFound)
    }

    pub(crate) fn set_password(&mut self, name: &str, hash: String) -> Result<(), AuthOpError> {
        let since = self.next_revision();
        let user = self.users.get_mut(name).ok_or(AuthOpError::UserNotFound)?;
        user.since = since;
        if user.hash.is_some() {
            user.hash = Some(hash);
        }
        Ok(())
    }

    /// Returns whether this changed anything. The role root can be granted without existing.
    pub(crate) fn grant_role(&mut self, user: &str, role: &str) -> Result<bool, AuthOpError> {
        let user = self.users.get_mut(user).ok_or(AuthOpError::UserNotFound)?;
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(AuthOpError::RoleNotFound);
        }
        Ok(user.roles.insert(role.to_owned()))
    }

    pub(crate) fn revoke_role(&mut self, user: &str, role: &str) -> Result<(), AuthOpError> {
        if self.enabled && user == ROOT && role == ROOT {
            return Err(AuthOpError::InvalidManagement);
        }
        let user = self.users.get_mut(user).ok_or(AuthOpError::UserNotFound)?;
        if user.roles.remove(role) { Ok(()) } else { Err(AuthOpError::RoleNotGranted) }
    }

    pub(crate) fn add_role(&mut self, name: &str) -> Result<(), AuthOpError> {
        if name.is_empty() {
            return Err(AuthOpError::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(AuthOpError::RoleExists);
        }
        if self.roles.len() >= NAMES_MAX {
            return Err(AuthOpError::TooMany);
        }
        self.roles.insert(name.to_owned(), Role::default());
        Ok(())
    }

    /// Returns the users who had the role.
    pub(crate) fn delete_role(&mut self, name: &str) -> Result<Vec<String>, AuthOpError> {
        if self.enabled && name == ROOT {
            return Err(AuthOpError::InvalidManagement);
        }
        self.roles.remove(name).ok_or(AuthOpError::RoleNotFound)?;
        let had = self.users.iter_mut().filter_map(|(user, of)| of.roles.remove(name).then(|| user.clone()));
        Ok(had.collect())
    }

    pub(crate) fn grant_permission(&mut self, role: &str, new: Permission) -> Result<(), AuthOpError> {
        // The checks are in the same order as in the latest etcd.
        if !is_valid_range(&new) {
            return Err(AuthOpError::InvalidManagement);
        }
        let role = self.roles.get_mut(role).ok_or(AuthOpError::RoleNotFound)?;
        role.merged.take();
        let is_same = |old: &&mut Permission| old.key == new.key && old.range_end == new.range_end;
        if let Some(old) = role.permissions.iter_mut().find(is_same) {
            old.access = new.access;
            return Ok(());
        }
        if role.permissions.len() >= NAMES_MAX {
            return Err(AuthOpError::TooMany);
        }
        let at = role.permissions.partition_point(|old| old.key <= new.key);
        role.permissions.insert(at, new);
        Ok(())
    }

    pub(crate) fn revoke_permission(
        &mut self,
        role: &str,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), AuthOpError> {
        let role = self.roles.get_mut(role).ok_or(AuthOpError::RoleNotFound)?;
        role.merged.take();
        let before = role.permissions.len();
        role.permissions.retain(|old| old.key != key || old.range_end != range_end);
        if role.permissions.len() == before { Err(AuthOpError::PermissionNotGranted) } else { Ok(()) }
    }

    /// The combined rights of all roles of a user.
    pub(crate) fn merged_permissions(&self, user: &User) -> Rights {
        let roles = || user.roles.iter().filter_map(|role| self.roles.get(role)).map(Role::ranges);
        let read = Ranges::union(roles().map(|[read, _]| read));
        let write = Ranges::union(roles().map(|[_, write]| write));
        Rights { is_root: user.is_root(), since: user.since, read, write }
    }
}

fn permission_range(permission: &Permission) -> Option<KeyRange> {
    Some(KeyRange::from_wire(Key::new(permission.key.clone())?, permission.range_end.clone()))
}

/// Whether the permission's range contains a key.
fn is_valid_range(permission: &Permission) -> bool {
    permission_range(permission).is_some_and(|range| match &range.end {
        RangeEnd::Before(end) => range.start < *end,
        RangeEnd::Single | RangeEnd::Unbounded => true,
    })
}
