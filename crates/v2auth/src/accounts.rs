//! The users and roles in memory: lookups, changes and permission checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use types::v2auth::{Access, Change, ChangeResult, GUEST, ROOT, Rights, Role, User, V2AuthError};

use crate::list_update::ListUpdate;
use crate::row::ChangedRows;
use crate::{ApplyResult, NAMES_MAX, rights};

/// All users and roles.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    /// Whether etcd's directory for users exists. The first change creates it, which uses additional indexes.
    pub(crate) has_dirs: bool,
    pub(crate) enabled: bool,
    pub(crate) users: BTreeMap<String, UserEntry>,
    pub(crate) roles: BTreeMap<String, Rights>,
    /// The current result of [`Self::count_bytes`].
    pub(crate) bytes: usize,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UserEntry {
    pub(crate) hash: Arc<str>,
    pub(crate) roles: Option<Vec<String>>,
}

/// etcd creates the auth directories in four writes: the top one, those of users and of roles, and the enabled flag.
const AUTH_DIRS_INDEXES: u64 = 4;

impl Accounts {
    pub(crate) fn users(&self) -> Vec<User> {
        self.users.keys().filter(|name| !name.starts_with('_')).filter_map(|name| self.user(name)).collect()
    }

    pub(crate) fn user(&self, name: &str) -> Option<User> {
        let mut roles = self.users.get(name)?.roles.clone();
        if name == ROOT {
            add_root_role(&mut roles);
        }
        Some(User { name: name.to_owned(), roles })
    }

    pub(crate) fn password_hash(&self, name: &str) -> Option<Arc<str>> {
        self.users.get(name).map(|entry| Arc::clone(&entry.hash))
    }

    pub(crate) fn roles(&self) -> Vec<Role> {
        let own = self.roles.keys().map(String::as_str).filter(|name| !name.starts_with('_'));
        let names: BTreeSet<&str> = own.chain([ROOT]).collect();
        names.into_iter().filter_map(|name| self.role(name)).collect()
    }

    pub(crate) fn role(&self, name: &str) -> Option<Role> {
        let rights = if name == ROOT { rights::full_access() } else { self.roles.get(name)?.clone() };
        Some(Role { name: name.to_owned(), rights })
    }

    pub(crate) fn permits_user(&self, name: &str, access: &Access) -> bool {
        let Some(user) = self.users.get(name) else { return false };
        let roles = || user.roles.iter().flatten();
        if name == ROOT || roles().any(|role| role == ROOT) {
            return true;
        }
        let Access::Key { path, write, recursive } = access else { return false };
        let cover = if *recursive { rights::matches_subtree } else { rights::matches_key };
        roles().filter_map(|role| self.roles.get(role)).any(|rights| cover(rights, path, *write))
    }

    pub(crate) fn permits_guest(&self, access: &Access) -> bool {
        let Access::Key { path, write, recursive } = access else { return false };
        let cover = if *recursive { rights::matches_subtree } else { rights::matches_key };
        self.roles.get(GUEST).is_some_and(|rights| cover(rights, path, *write))
    }

    pub(crate) fn apply(&mut self, change: &Change, rows: &mut ChangedRows) -> ApplyResult {
        let before = self.has_dirs;
        self.bytes -= self.bytes_affected_by(change);
        let done = self.apply_change(change, rows);
        self.bytes += self.bytes_affected_by(change);
        let dirs = if self.has_dirs && !before { AUTH_DIRS_INDEXES } else { 0 };
        let (result, own) = match done {
            Ok((changed, indexes)) => (Ok(changed), indexes),
            Err(refusal) => (Err(refusal), 0),
        };
        ApplyResult { result, indexes: dirs + own }
    }

    /// Makes a change. Returns the result, and the number of writes that the change takes in etcd.
    fn apply_change(
        &mut self,
        change: &Change,
        rows: &mut ChangedRows,
    ) -> Result<(ChangeResult, u64), V2AuthError> {
        let changed = match change {
            Change::PutUser { name, hash, .. } if self.users.contains_key(name) => {
                self.update_user(name, hash.as_deref(), &[], &[], rows)?
            }
            Change::PutUser { name, hash, listed } => {
                self.create_user(name, hash.as_deref(), listed.then(Vec::new), rows)?;
                user_result(name, true)
            }
            Change::CreateUser { name, hash, roles } => {
                self.create_user(name, hash.as_deref(), Some(roles.clone()), rows)?;
                user_result(name, false)
            }
            Change::UpdateUser { name, hash, grant, revoke } => {
                self.update_user(name, hash.as_deref(), grant, revoke, rows)?
            }
            Change::DeleteUser(name) => self.delete_user(name, rows)?,
            Change::CreateRole(role) => self.create_role(role, rows)?,
            Change::UpdateRole { name, grant, revoke } => {
                self.update_role(name, grant.as_ref(), revoke.as_ref(), rows)?
            }
            Change::DeleteRole(name) => self.delete_role(name, rows)?,
            Change::Enable => return self.enable_auth(rows),
            Change::Disable if !self.enabled => return Err(V2AuthError::AlreadyDisabled),
            Change::Disable => {
                self.set_enabled(false, rows);
                ChangeResult::Done
            }
        };
        Ok((changed, 1))
    }

    fn create_user(
        &mut self,
        name: &str,
        hash: Option<&str>,
        mut roles: Option<Vec<String>>,
        rows: &mut ChangedRows,
    ) -> Result<(), V2AuthError> {
        if name == ROOT {
            add_root_role(&mut roles);
        }
        let hash = hash.ok_or_else(|| V2AuthError::NoPassword(name.to_owned()))?;
        self.mark_auth_dirs_created(rows);
        if self.users.contains_key(name) {
            return Err(V2AuthError::UserExists(name.to_owned()));
        }
        if self.users.len() >= NAMES_MAX {
            return Err(V2AuthError::TooMany);
        }
        self.users.insert(name.to_owned(), UserEntry { hash: hash.into(), roles });
        rows.users.insert(name.to_owned());
        Ok(())
    }

    fn update_user(
        &mut self,
        name: &str,
        hash: Option<&str>,
        grant: &[String],
        revoke: &[String],
        rows: &mut ChangedRows,
    ) -> Result<ChangeResult, V2AuthError> {
        let user = self.users.get_mut(name).ok_or_else(|| V2AuthError::NoUserToUpdate(name.to_owned()))?;
        // The user root has the role root even after it was revoked.
        let mut roles_of_root = None;
        if name == ROOT && !user.roles.iter().flatten().any(|role| role == ROOT) {
            roles_of_root.clone_from(&user.roles);
            add_root_role(&mut roles_of_root);
        }
        let update = ListUpdate::new(roles_of_root.as_deref().or(user.roles.as_deref()), grant, revoke)
            .map_err(|role| V2AuthError::DuplicateRole { role: role.clone(), user: name.to_owned() })?;
        if let Some(role) = update.first_missing {
            return Err(V2AuthError::UngrantedRole { role: role.clone(), user: name.to_owned() });
        }
        if update.is_empty() && hash.is_none_or(|hash| *hash == *user.hash) {
            return Err(V2AuthError::SameUser);
        }
        if roles_of_root.is_some() {
            user.roles = roles_of_root;
        }
        update.apply(&mut user.roles);
        if let Some(hash) = hash {
            user.hash = hash.into();
        }
        self.mark_auth_dirs_created(rows);
        rows.users.insert(name.to_owned());
        Ok(user_result(name, false))
    }

    fn delete_user(&mut self, name: &str, rows: &mut ChangedRows) -> Result<ChangeResult, V2AuthError> {
        if self.enabled && name == ROOT {
            return Err(V2AuthError::RootStays);
        }
        self.mark_auth_dirs_created(rows);
        self.users.remove(name).ok_or_else(|| V2AuthError::NoUserToDelete(name.to_owned()))?;
        rows.users.insert(name.to_owned());
        Ok(ChangeResult::Done)
    }

    fn create_role(&mut self, role: &Role, rows: &mut ChangedRows) -> Result<ChangeResult, V2AuthError> {
        reject_root_role(&role.name)?;
        self.mark_auth_dirs_created(rows);
        if self.roles.contains_key(&role.name) {
            return Err(V2AuthError::RoleExists(role.name.clone()));
        }
        if self.roles.len() >= NAMES_MAX {
            return Err(V2AuthError::TooMany);
        }
        self.put_role(&role.name, role.rights.clone(), rows);
        Ok(role_result(&role.name))
    }

    fn update_role(
        &mut self,
        name: &str,
        grant: Option<&Rights>,
        revoke: Option<&Rights>,
        rows: &mut ChangedRows,
    ) -> Result<ChangeResult, V2AuthError> {
        reject_root_role(name)?;
        let role = self.roles.get_mut(name).ok_or_else(|| V2AuthError::NoRoleToUpdate(name.to_owned()))?;
        rights::update(role, grant, revoke)?;
        self.mark_auth_dirs_created(rows);
        rows.roles.insert(name.to_owned());
        Ok(role_result(name))
    }

    fn delete_role(&mut self, name: &str, rows: &mut ChangedRows) -> Result<ChangeResult, V2AuthError> {
        reject_root_role(name)?;
        self.mark_auth_dirs_created(rows);
        self.roles.remove(name).ok_or_else(|| V2AuthError::NoRoleToDelete(name.to_owned()))?;
        rows.roles.insert(name.to_owned());
        Ok(ChangeResult::Done)
    }

    fn enable_auth(&mut self, rows: &mut ChangedRows) -> Result<(ChangeResult, u64), V2AuthError> {
        if self.enabled {
            return Err(V2AuthError::AlreadyEnabled);
        }
        if !self.users.contains_key(ROOT) {
            return Err(V2AuthError::NoRoot);
        }
        let makes_guest = !self.roles.contains_key(GUEST);
        if makes_guest {
            self.put_role(GUEST, rights::full_access(), rows);
        }
        self.set_enabled(true, rows);
        Ok((ChangeResult::Done, 1 + u64::from(makes_guest)))
    }

    fn mark_auth_dirs_created(&mut self, rows: &mut ChangedRows) {
        if !self.has_dirs {
            self.has_dirs = true;
            rows.state = true;
        }
    }

    fn set_enabled(&mut self, enabled: bool, rows: &mut ChangedRows) {
        self.enabled = enabled;
        rows.state = true;
    }

    fn put_role(&mut self, name: &str, rights: Rights, rows: &mut ChangedRows) {
        rows.roles.insert(name.to_owned());
        self.roles.insert(name.to_owned(), rights);
    }
}

fn user_result(name: &str, created: bool) -> ChangeResult {
    ChangeResult::User { user: User { name: name.to_owned(), roles: None }, created }
}

fn role_result(name: &str) -> ChangeResult {
    ChangeResult::Role(Role { name: name.to_owned(), rights: Rights::default() })
}

fn reject_root_role(role: &str) -> Result<(), V2AuthError> {
    if role == ROOT { Err(V2AuthError::RootRole) } else { Ok(()) }
}

/// Adds the role root, which the user root always has.
fn add_root_role(roles: &mut Option<Vec<String>>) {
    let roles = roles.get_or_insert_default();
    if !roles.iter().any(|role| role == ROOT) {
        roles.push(ROOT.to_owned());
    }
}
