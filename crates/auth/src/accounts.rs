//! The users and roles in memory, and the rules for changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use types::{Access, AuthOpError, Key, KeyRange, Permission, ROOT, RangeEnd};

use crate::{NAMES_MAX, Ranges};

/// A name or key counts this many times: it is in memory, and while its row is rewritten, also in the batch and in a memtable.
const TEXT_COPIES: usize = 3;
/// What a user or a role needs besides its name, with a password hash and its row.
const ACCOUNT_BYTES: usize = 512;
/// The same for a permission, or for a role of a user.
const GRANT_BYTES: usize = 128;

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
#[derive(Clone, Debug, Default)]
pub(crate) struct Role {
    pub(crate) permissions: Vec<Permission>,
    /// The readable and the writable keys, if a user has needed them since the permissions changed.
    pub(crate) merged: OnceLock<[Ranges; 2]>,
}

impl Role {
    /// The positions of the permissions that begin at `key`.
    fn positions_of(&self, key: &[u8]) -> Range<usize> {
        let start = self.permissions.partition_point(|old| *old.key < *key);
        start..self.permissions.partition_point(|old| *old.key <= *key)
    }

    /// The position of the first permission for exactly this range.
    pub(crate) fn find(&self, key: &[u8], range_end: &[u8]) -> Option<usize> {
        self.positions_of(key).find(|at| self.permissions[*at].range_end == range_end)
    }

    /// The permissions of a role for a change, which a reader that is merging them does not see.
    fn permissions_mut(role: &mut Arc<Self>) -> &mut Vec<Permission> {
        let role = Arc::make_mut(role);
        role.merged.take();
        &mut role.permissions
    }

    pub(crate) fn ranges(&self) -> &[Ranges; 2] {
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
    pub(crate) users: BTreeMap<Arc<str>, User>,
    /// A reader merges the permissions of a role without the lock, so that changes do not wait for it.
    pub(crate) roles: BTreeMap<String, Arc<Role>>,
    /// The users of each role that has any, so that deleting a role does not visit all users.
    pub(crate) role_users: BTreeMap<String, BTreeSet<Arc<str>>>,
    /// See [`crate::Auth::memory_bytes`].
    pub(crate) memory_bytes: usize,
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
        self.insert_user(name.into(), User { hash, roles: BTreeSet::new(), since });
        Ok(())
    }

    pub(crate) fn insert_user(&mut self, name: Arc<str>, user: User) {
        for role in &user.roles {
            self.add_role_user(role, Arc::clone(&name));
        }
        self.memory_bytes += account_bytes(&name);
        self.users.insert(name, user);
    }

    pub(crate) fn insert_role(&mut self, name: String, role: Role) {
        self.memory_bytes += role_bytes(&name, &role);
        self.roles.insert(name, Arc::new(role));
    }

    fn add_role_user(&mut self, role: &str, user: Arc<str>) {
        if self.role_users.entry(role.to_owned()).or_default().insert(user) {
            self.memory_bytes += grant_bytes(role.len());
        }
    }

    fn remove_role_user(&mut self, role: &str, user: &str) {
        self.memory_bytes -= grant_bytes(role.len());
        if self.role_users.get_mut(role).is_some_and(|users| users.remove(user) && users.is_empty()) {
            self.role_users.remove(role);
        }
    }

    pub(crate) fn delete_user(&mut self, name: &str) -> Result<(), AuthOpError> {
        if self.enabled && name == ROOT {
            return Err(AuthOpError::InvalidManagement);
        }
        for role in self.users.remove(name).ok_or(AuthOpError::UserNotFound)?.roles {
            self.remove_role_user(&role, name);
        }
        self.memory_bytes -= account_bytes(name);
        Ok(())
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
        let (name, _) = self.users.get_key_value(user).ok_or(AuthOpError::UserNotFound)?;
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(AuthOpError::RoleNotFound);
        }
        self.add_role_user(role, Arc::clone(name));
        Ok(self.users.get_mut(user).is_some_and(|user| user.roles.insert(role.to_owned())))
    }

    pub(crate) fn revoke_role(&mut self, user: &str, role: &str) -> Result<(), AuthOpError> {
        if self.enabled && user == ROOT && role == ROOT {
            return Err(AuthOpError::InvalidManagement);
        }
        if !self.users.get_mut(user).ok_or(AuthOpError::UserNotFound)?.roles.remove(role) {
            return Err(AuthOpError::RoleNotGranted);
        }
        self.remove_role_user(role, user);
        Ok(())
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
        self.insert_role(name.to_owned(), Role::default());
        Ok(())
    }

    /// Returns the users who had the role.
    pub(crate) fn delete_role(&mut self, name: &str) -> Result<BTreeSet<Arc<str>>, AuthOpError> {
        if self.enabled && name == ROOT {
            return Err(AuthOpError::InvalidManagement);
        }
        let role = self.roles.remove(name).ok_or(AuthOpError::RoleNotFound)?;
        let users = self.role_users.remove(name).unwrap_or_default();
        self.memory_bytes -= role_bytes(name, &role) + users.len() * grant_bytes(name.len());
        for user in &users {
            if let Some(user) = self.users.get_mut(user) {
                user.roles.remove(name);
            }
        }
        Ok(users)
    }

    pub(crate) fn grant_permission(&mut self, role: &str, new: &Permission) -> Result<(), AuthOpError> {
        // The checks are in the same order as in the latest etcd.
        if !is_valid_range(new) {
            return Err(AuthOpError::InvalidManagement);
        }
        let role = self.roles.get_mut(role).ok_or(AuthOpError::RoleNotFound)?;
        if let Some(at) = role.find(&new.key, &new.range_end) {
            Role::permissions_mut(role)[at].access = new.access;
            return Ok(());
        }
        if role.permissions.len() >= NAMES_MAX {
            return Err(AuthOpError::TooMany);
        }
        // The keys of a command are slices of its log entry, all of which they would keep in memory.
        let (key, range_end) = (Bytes::copy_from_slice(&new.key), Bytes::copy_from_slice(&new.range_end));
        let at = role.positions_of(&key).end;
        Role::permissions_mut(role).insert(at, Permission { access: new.access, key, range_end });
        self.memory_bytes += permission_bytes(new);
        Ok(())
    }

    pub(crate) fn revoke_permission(
        &mut self,
        role: &str,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), AuthOpError> {
        let role = self.roles.get_mut(role).ok_or(AuthOpError::RoleNotFound)?;
        let first = role.find(key, range_end).ok_or(AuthOpError::PermissionNotGranted)?;
        // Data from etcd can have the same range several times.
        let positions = first..role.positions_of(key).end;
        for revoked in Role::permissions_mut(role).extract_if(positions, |old| old.range_end == range_end) {
            self.memory_bytes -= permission_bytes(&revoked);
        }
        Ok(())
    }
}

fn account_bytes(name: &str) -> usize {
    ACCOUNT_BYTES + TEXT_COPIES * name.len()
}

fn grant_bytes(text_bytes: usize) -> usize {
    GRANT_BYTES + TEXT_COPIES * text_bytes
}

fn permission_bytes(permission: &Permission) -> usize {
    grant_bytes(permission.key.len() + permission.range_end.len())
}

fn role_bytes(name: &str, role: &Role) -> usize {
    account_bytes(name) + role.permissions.iter().map(permission_bytes).sum::<usize>()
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
