//! Users and roles of the v2 API, and their permissions for keys.
//!
//! This crate stores them and checks permissions. It only sees password hashes; callers compare the passwords. The v3
//! API has separate users and roles.
//!
//! INVARIANT: once the changed rows are staged and written, the rows on disk and the data in memory are equal.
//! INVARIANT: a rejected change modifies nothing, except that it may set `Accounts::has_dirs`.

mod accounts;
mod list_update;
mod rights;
mod row;
mod sizes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use backend::{Batch, Store, StoreError};
use parking_lot::RwLock;
use types::v2auth::{Access, Change, ChangeResult, Role, User, V2AuthError};

use accounts::Accounts;
pub use row::{ChangedRows, Damage};

/// The maximum number of users, and of roles.
pub const NAMES_MAX: usize = 100_000;

/// The users and roles of one member. Any thread may read; a single thread applies changes.
///
/// A reader may see a change before its batch is written, as in the crate `membership`.
pub struct V2Auth {
    // A copy of `Accounts::enabled` that is read without the lock, for the many requests while authentication is
    // disabled.
    enabled: AtomicBool,
    revision: AtomicU64,
    accounts: RwLock<Accounts>,
}

/// Counts for the whole process, so that the state from a snapshot does not repeat a revision of the one that it replaces.
fn next_revision() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Ordering::Relaxed)
}

/// Why the users and roles cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The rows cannot be read.
    #[error("cannot read the v2 users")]
    Store(#[from] StoreError),
    /// A row is damaged.
    #[error("the row {key} of the v2 users is damaged")]
    Damaged {
        /// The key of the row as text.
        key: String,
        /// The kind of damage.
        #[source]
        damage: Damage,
    },
}

/// The result of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyResult {
    /// What was changed, or why the change was rejected. A user or role has only its name: see [`V2Auth::complete_result`].
    pub result: Result<ChangeResult, V2AuthError>,
    /// The number of v2 indexes used: etcd stores users in the v2 keyspace, where each write takes an index.
    pub indexes: u64,
}

impl V2Auth {
    /// Loads all rows into memory and validates them.
    pub fn open(store: &Store) -> Result<Self, OpenError> {
        let accounts = row::load_accounts(store)?;
        Ok(Self {
            enabled: accounts.enabled.into(),
            revision: next_revision().into(),
            accounts: RwLock::new(accounts),
        })
    }

    /// A number that changes with each change. It is not stored, and differs between members.
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// Whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Acquire)
    }

    /// All users, sorted by name. As in etcd, names that begin with `_` are not listed.
    pub fn users(&self) -> Vec<User> {
        self.accounts.read().users()
    }

    /// A user.
    pub fn user(&self, name: &str) -> Option<User> {
        self.accounts.read().user(name)
    }

    /// The password hash of a user.
    pub fn password_hash(&self, name: &str) -> Option<Arc<str>> {
        self.accounts.read().password_hash(name)
    }

    /// All roles, sorted by name and including root. Names that begin with `_` are not listed.
    pub fn roles(&self) -> Vec<Role> {
        self.accounts.read().roles()
    }

    /// A role.
    pub fn role(&self, name: &str) -> Option<Role> {
        self.accounts.read().role(name)
    }

    /// Whether a user is allowed to do `access`. `hash` must be the current one; the password was compared with it.
    pub fn permits_user(&self, name: &str, hash: &str, access: &Access) -> bool {
        let accounts = self.accounts.read();
        accounts.password_hash(name).is_some_and(|now| *now == *hash) && accounts.permits_user(name, access)
    }

    /// Whether a user who was authenticated in another way is allowed to do `access`.
    pub fn permits_authenticated(&self, name: &str, access: &Access) -> bool {
        self.accounts.read().permits_user(name, access)
    }

    /// Whether an unauthenticated caller is allowed to do `access`.
    pub fn permits_guest(&self, access: &Access) -> bool {
        self.accounts.read().permits_guest(access)
    }

    /// Makes a change, and adds its rows to `changed`.
    pub fn apply(&self, change: &Change, changed: &mut ChangedRows) -> ApplyResult {
        let mut accounts = self.accounts.write();
        let outcome = accounts.apply(change, changed);
        self.revision.store(next_revision(), Ordering::Release);
        self.enabled.store(accounts.enabled, Ordering::Release);
        outcome
    }

    /// Stages the current content of the changed rows.
    pub fn stage(&self, changed: &ChangedRows, batch: &mut Batch<'_>) {
        if !changed.is_empty() {
            changed.stage(&self.accounts.read(), batch);
        }
    }

    /// Copies the current roles of a user, or the current rights of a role, into the result that names it. Returns whether
    /// it still exists.
    pub fn complete_result(&self, result: &mut ChangeResult) -> bool {
        let accounts = self.accounts.read();
        match result {
            ChangeResult::User { user, .. } => {
                accounts.users.get(&user.name).map(|stored| user.roles.clone_from(&stored.roles)).is_some()
            }
            ChangeResult::Role(role) => {
                accounts.roles.get(&role.name).map(|stored| role.rights.clone_from(stored)).is_some()
            }
            ChangeResult::Done => true,
        }
    }

    /// Visits what [`Self::complete_result`] would copy: the roles of a user, or the read and then the write patterns of a role.
    pub fn visit_result(&self, result: &ChangeResult, visit: impl FnMut(&String)) {
        let accounts = self.accounts.read();
        match result {
            ChangeResult::User { user, .. } => {
                accounts.users.get(&user.name).iter().flat_map(|user| &user.roles).flatten().for_each(visit);
            }
            ChangeResult::Role(role) => {
                let Some(rights) = accounts.roles.get(&role.name) else { return };
                rights.read.iter().chain(&rights.write).flatten().for_each(visit);
            }
            ChangeResult::Done => {}
        }
    }
}

#[cfg(test)]
mod tests;
