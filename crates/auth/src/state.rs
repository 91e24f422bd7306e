//! The users and roles of a member, on disk and in memory.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use backend::{Batch, Direction, Family, Span, Store, StoreError};
use parking_lot::{RwLock, RwLockReadGuard};
use types::{AuthChange, AuthOpError, AuthOutcome, Author, Identity, Index, Permission};

use crate::accounts::{Accounts, Role};
use crate::rights::{Permissions, Rights};
use crate::{ChangedRows, Ranges, row};

/// The initial revision, as in etcd.
const FIRST_REVISION: u64 = 1;

/// The users and roles of one member. Any thread may read; a single thread applies changes.
///
/// A reader may see a change before its batch is written, as in the crate `membership`.
#[derive(Debug)]
pub struct Auth {
    // Copies of the fields in `accounts` that every request reads, without the lock.
    enabled: AtomicBool,
    revision: AtomicU64,
    accounts: RwLock<Accounts>,
    // The rights that were computed since the last change.
    rights: RwLock<HashMap<String, Arc<Rights>>>,
}

/// Why users and roles cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The rows cannot be read.
    #[error("cannot read users and roles")]
    Store(#[from] StoreError),
    /// A row is damaged.
    #[error("the row {key} of users and roles is damaged")]
    Damaged {
        /// The key of the row as text.
        key: String,
    },
}

impl Auth {
    /// Loads all rows into memory and validates them.
    pub fn open(store: &Store) -> Result<Self, OpenError> {
        let damaged = |key: &[u8]| OpenError::Damaged { key: key.escape_ascii().to_string() };
        let mut accounts = Accounts { revision: FIRST_REVISION, ..Accounts::default() };
        if let Some(state) = store.get(Family::Meta, row::STATE)? {
            (accounts.enabled, accounts.revision) =
                row::decode_auth_state(&state).ok_or_else(|| damaged(row::STATE))?;
        }
        scan_rows(store, row::USERS, row::USERS_END, |key, row| {
            let user = row::decode_name(row::USERS, key).zip(row::decode_user(key, row));
            let (name, user) = user.ok_or_else(|| damaged(key))?;
            accounts.insert_user(name.into(), user);
            Ok(())
        })?;
        scan_rows(store, row::ROLES, row::ROLES_END, |key, row| {
            let role = row::decode_name(row::ROLES, key).zip(row::decode_role(key, row));
            let (name, role) = role.ok_or_else(|| damaged(key))?;
            accounts.insert_role(name, role);
            Ok(())
        })?;
        Ok(Self {
            enabled: AtomicBool::new(accounts.enabled),
            revision: AtomicU64::new(accounts.revision),
            accounts: RwLock::new(accounts),
            rights: RwLock::default(),
        })
    }

    /// Whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Acquire)
    }

    /// The auth revision: 1 plus the number of changes.
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// Changes whenever an earlier [`Permissions`] may have become invalid; `None` while authentication is disabled.
    pub fn revision_if_enabled(&self) -> Option<u64> {
        self.is_enabled().then(|| self.revision())
    }

    /// The permissions of `author` for keys.
    pub fn authorize(&self, author: &Author) -> Result<Permissions, AuthOpError> {
        if !self.is_enabled() {
            return Ok(Permissions::All);
        }
        let identity = match author {
            Author::Member => return Ok(Permissions::All),
            Author::Nobody | Author::V2(_) => return Err(AuthOpError::UserEmpty),
            Author::User(identity) => identity,
        };
        if identity.user.is_empty() {
            return Err(AuthOpError::UserEmpty);
        }
        if identity.revision < self.revision() {
            return Err(AuthOpError::OldRevision);
        }
        self.rights(&identity.user).map(Permissions::from).ok_or(AuthOpError::Denied)
    }

    /// Whether `author` can do what requires root.
    pub fn require_root(&self, author: &Author) -> Result<(), AuthOpError> {
        if !self.is_enabled() {
            return Ok(());
        }
        match author {
            Author::Member => Ok(()),
            Author::User(identity) if !identity.user.is_empty() => {
                let accounts = self.accounts.read();
                let user = accounts.user(&identity.user)?;
                if identity.revision < user.since {
                    return Err(AuthOpError::OldRevision);
                }
                if user.is_root() { Ok(()) } else { Err(AuthOpError::Denied) }
            }
            Author::User(_) | Author::Nobody | Author::V2(_) => Err(AuthOpError::UserEmpty),
        }
    }

    /// Whether `author` can do what every user can.
    pub fn require_user(&self, author: &Author) -> Result<(), AuthOpError> {
        if !self.is_enabled() {
            return Ok(());
        }
        match author {
            Author::Member => Ok(()),
            // A certificate may name a user that does not exist.
            Author::User(identity) if !identity.user.is_empty() => {
                let is_old = self.valid_since(&identity.user).is_some_and(|since| identity.revision < since);
                if is_old { Err(AuthOpError::OldRevision) } else { Ok(()) }
            }
            Author::User(_) | Author::Nobody | Author::V2(_) => Err(AuthOpError::UserEmpty),
        }
    }

    /// Whether an authentication is still valid. It is not if the user has been deleted since, or has a new password.
    pub fn is_identity_valid(&self, identity: &Identity) -> bool {
        identity.revision >= self.valid_since(&identity.user).unwrap_or_else(|| self.revision())
    }

    /// The first revision at which an authentication of this user is valid; `None` if the user does not exist.
    fn valid_since(&self, user: &str) -> Option<u64> {
        self.accounts.read().users.get(user).map(|user| user.since)
    }

    /// The permissions of a user; `None` if the user does not exist. The first call after a change of a role merges all
    /// permissions of that role, so checks that need no keys must not use this.
    pub fn rights(&self, user: &str) -> Option<Arc<Rights>> {
        if let Some(known) = self.rights.read().get(user) {
            return Some(Arc::clone(known));
        }
        let accounts = self.accounts.read();
        let of = accounts.users.get(user)?;
        let (revision, is_root, since) = (accounts.revision, of.is_root(), of.since);
        let roles: Vec<Arc<Role>> = of
            .roles
            .iter()
            .filter(|_| !is_root)
            .filter_map(|role| accounts.roles.get(role))
            .cloned()
            .collect();
        drop(accounts);
        let [read, write] = [0, 1].map(|kind| Ranges::union(roles.iter().map(|role| &role.ranges()[kind])));
        let rights = Arc::new(Rights { is_root, since, read, write });
        // Keep `accounts` locked until the rights are stored, so that it cannot change in between.
        let accounts = self.accounts.read();
        if accounts.revision == revision {
            self.rights.write().insert(user.to_owned(), Arc::clone(&rights));
        }
        Some(rights)
    }

    /// The permissions of one role, which are none if it does not exist.
    pub fn role_rights(&self, role: &str) -> Rights {
        let role = self.accounts.read().roles.get(role).cloned();
        let [read, write] = role.map_or_default(|role| role.ranges().clone());
        Rights { read, write, ..Rights::default() }
    }

    /// The approximate memory of all users and roles, in bytes. It includes what an entry needs that rewrites all their rows,
    /// because a few bytes of commands can do that. Cheap.
    pub fn memory_bytes(&self) -> usize {
        self.accounts.read().memory_bytes
    }

    /// The memory of the merged permissions of roles and users.
    pub fn rights_bytes(&self) -> usize {
        let (accounts, rights) = (self.accounts.read(), self.rights.read());
        let of_roles = accounts.roles.values().filter_map(|role| role.merged.get()).flatten();
        let of_users = rights.values().flat_map(|rights| [&rights.read, &rights.write]);
        of_roles.chain(of_users).map(Ranges::memory_bytes).sum::<usize>()
            + rights.len() * size_of::<(String, Rights)>()
    }

    /// The roles of a user, sorted.
    pub fn user_roles(&self, user: &str) -> Result<Vec<String>, AuthOpError> {
        Ok(self.accounts.read().user(user)?.roles.iter().cloned().collect())
    }

    /// Whether a user has a role.
    pub fn has_role(&self, user: &str, role: &str) -> bool {
        self.accounts.read().users.get(user).is_some_and(|user| user.roles.contains(role))
    }

    /// All users, sorted.
    pub fn users(&self) -> Vec<String> {
        self.accounts.read().users.keys().map(ToString::to_string).collect()
    }

    /// All roles, sorted.
    pub fn roles(&self) -> Vec<String> {
        self.accounts.read().roles.keys().cloned().collect()
    }

    /// The granted permissions of a role. Root has all permissions even without grants.
    pub fn permissions(&self, role: &str) -> Result<Vec<Permission>, AuthOpError> {
        let accounts = self.accounts.read();
        let of: &Role = accounts.roles.get(role).ok_or(AuthOpError::RoleNotFound)?;
        Ok(of.permissions.clone())
    }

    /// The approximate memory of what [`Self::users`] returns, in bytes.
    pub fn users_bytes(&self) -> usize {
        names_bytes(self.accounts.read().users.keys())
    }

    /// The same for [`Self::roles`].
    pub fn roles_bytes(&self) -> usize {
        names_bytes(self.accounts.read().roles.keys())
    }

    /// The same for [`Self::user_roles`].
    pub fn user_roles_bytes(&self, user: &str) -> usize {
        self.accounts.read().users.get(user).map_or(0, |user| names_bytes(user.roles.iter()))
    }

    /// The same for [`Self::permissions`], including the keys.
    pub fn permissions_bytes(&self, role: &str) -> usize {
        let bytes = |of: &Permission| size_of::<Permission>() + of.key.len() + of.range_end.len();
        self.accounts.read().roles.get(role).map_or(0, |role| role.permissions.iter().map(bytes).sum())
    }

    /// The password hash of a user and the current revision. The hash is `None` if the user has no password.
    pub fn password_hash(&self, user: &str) -> Result<(Option<Arc<str>>, u64), AuthOpError> {
        let accounts = self.accounts.read();
        if !accounts.enabled {
            return Err(AuthOpError::NotEnabled);
        }
        let user = accounts.users.get(user).ok_or(AuthOpError::Failed)?;
        Ok((user.hash.as_deref().map(Arc::from), accounts.revision))
    }

    pub(crate) fn read_accounts(&self) -> RwLockReadGuard<'_, Accounts> {
        self.accounts.read()
    }

    /// Makes a change, and adds its rows to `changed`. `index` is that of the log entry.
    pub fn apply(
        &self,
        change: AuthChange,
        index: Index,
        changed: &mut ChangedRows,
    ) -> Result<AuthOutcome, AuthOpError> {
        let mut accounts = self.accounts.write();
        let done = Self::apply_change(&mut accounts, change, index, changed)?;
        if accounts.revision != self.revision() {
            self.rights.write().clear();
        }
        // Store the revision first: a reader that sees the new `enabled` must also see the revision that belongs to it.
        self.revision.store(accounts.revision, Ordering::Release);
        self.enabled.store(accounts.enabled, Ordering::Release);
        Ok(done)
    }

    /// Stages the current content of the changed rows.
    pub fn stage(&self, changed: &ChangedRows, batch: &mut Batch<'_>) {
        if changed.state {
            changed.stage(&self.accounts.read(), batch);
        }
    }

    /// Raises the revision by `revisions`, and makes every token with a lower one invalid. Stages the rows.
    pub fn bump_revision(&self, revisions: u64, batch: &mut Batch<'_>) {
        let mut accounts = self.accounts.write();
        let revision = accounts.revision.saturating_add(revisions);
        accounts.revision = revision;
        accounts.users.values_mut().for_each(|user| user.since = revision);
        let users = accounts.users.keys().cloned().collect();
        ChangedRows { state: true, users, ..ChangedRows::default() }.stage(&accounts, batch);
        self.rights.write().clear();
        self.revision.store(revision, Ordering::Release);
    }

    fn apply_change(
        accounts: &mut Accounts,
        change: AuthChange,
        index: Index,
        changed: &mut ChangedRows,
    ) -> Result<AuthOutcome, AuthOpError> {
        let mut done = AuthOutcome::Changed;
        match change {
            AuthChange::Enable => return enable_auth(accounts, changed),
            AuthChange::Authenticate { user, token, revision, issued_s } => {
                check_login(accounts, &user, revision)?;
                return Ok(AuthOutcome::Token {
                    user,
                    revision,
                    token: format!("{token}.{index}"),
                    issued_s,
                });
            }
            AuthChange::Logout { token, .. } => done = AuthOutcome::LoggedOut { token },
            AuthChange::Disable if !accounts.enabled => return Ok(AuthOutcome::Changed),
            AuthChange::Disable => {
                accounts.enabled = false;
                done = AuthOutcome::Disabled;
            }
            AuthChange::AddUser { name, hash } => {
                accounts.add_user(&name, hash)?;
                changed.users.insert(name.as_str().into());
            }
            AuthChange::DeleteUser { name } => {
                accounts.delete_user(&name)?;
                changed.users.insert(name.as_str().into());
                done = AuthOutcome::Ended { user: name };
            }
            AuthChange::SetPassword { name, hash } => {
                accounts.set_password(&name, hash)?;
                changed.users.insert(name.as_str().into());
                done = AuthOutcome::Ended { user: name };
            }
            AuthChange::GrantRole { user, role } => {
                if !accounts.grant_role(&user, &role)? {
                    return Ok(AuthOutcome::Changed);
                }
                changed.users.insert(user.as_str().into());
            }
            AuthChange::RevokeRole { user, role } => {
                accounts.revoke_role(&user, &role)?;
                changed.users.insert(user.as_str().into());
            }
            AuthChange::AddRole { name } => {
                accounts.add_role(&name)?;
                changed.roles.insert(name);
            }
            AuthChange::DeleteRole { name } => {
                changed.users.extend(accounts.delete_role(&name)?);
                changed.roles.insert(name);
            }
            AuthChange::GrantPermission { role, permission } => {
                accounts.grant_permission(&role, &permission)?;
                changed.roles.insert(role);
            }
            AuthChange::RevokePermission { role, key, range_end } => {
                accounts.revoke_permission(&role, &key, &range_end)?;
                changed.roles.insert(role);
            }
        }
        accounts.revision += 1;
        changed.state = true;
        Ok(done)
    }
}

/// Enabling authentication changes no permissions, so it does not increase the revision.
fn enable_auth(accounts: &mut Accounts, changed: &mut ChangedRows) -> Result<AuthOutcome, AuthOpError> {
    if !accounts.enabled {
        accounts.check_root_user()?;
        accounts.enabled = true;
        changed.state = true;
    }
    Ok(AuthOutcome::Changed)
}

fn check_login(accounts: &Accounts, user: &str, revision: u64) -> Result<(), AuthOpError> {
    if !accounts.enabled {
        return Err(AuthOpError::NotEnabled);
    }
    if accounts.users.get(user).is_none_or(|user| user.hash.is_none()) {
        return Err(AuthOpError::Failed);
    }
    // The password was compared with the hash at that revision.
    if revision != accounts.revision {
        return Err(AuthOpError::OldRevision);
    }
    Ok(())
}

fn names_bytes(names: impl Iterator<Item = impl AsRef<str>>) -> usize {
    names.map(|name| size_of::<String>() + name.as_ref().len()).sum()
}

fn scan_rows(
    store: &Store,
    from: &[u8],
    to: &[u8],
    mut row: impl FnMut(&[u8], &[u8]) -> Result<(), OpenError>,
) -> Result<(), OpenError> {
    let span = Span { lower: Some(from.to_vec()), upper: Some(to.to_vec()) };
    let mut cursor = store.scan(Family::Meta, &span, Direction::Forward);
    while let Some((key, value)) = cursor.row() {
        row(key, value)?;
        cursor.step();
    }
    cursor.finish()?;
    Ok(())
}
