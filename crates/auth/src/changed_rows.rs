//! Stages the rows of users and roles. A row holds a whole user or role, and one log entry can change the same one thousands
//! of times. So changes only note their rows, and each of those is encoded once.

use std::collections::BTreeSet;
use std::sync::Arc;

use backend::{Batch, Family};

use crate::accounts::Accounts;
use crate::row;

/// The rows that changes have outdated. [`crate::Auth::stage`] writes them.
#[derive(Debug, Default)]
pub struct ChangedRows {
    /// Every change of a user or role changes this row too, because it has the revision.
    pub(crate) state: bool,
    pub(crate) users: BTreeSet<Arc<str>>,
    pub(crate) roles: BTreeSet<String>,
}

impl ChangedRows {
    pub(crate) fn stage(&self, accounts: &Accounts, batch: &mut Batch<'_>) {
        for name in &self.users {
            let key = row::row_key(row::USERS, name);
            match accounts.users.get(name) {
                Some(user) => batch.put(Family::Meta, &key, &row::encode_user(&key, user)),
                None => batch.delete(Family::Meta, &key),
            }
        }
        for name in &self.roles {
            let key = row::row_key(row::ROLES, name);
            match accounts.roles.get(name) {
                Some(role) => batch.put(Family::Meta, &key, &row::encode_role(&key, role)),
                None => batch.delete(Family::Meta, &key),
            }
        }
        crate::stage_state(accounts.enabled, accounts.revision, batch);
    }
}
