//! Names of earlier releases.

use std::sync::Arc;
use std::time::Instant;

use types::{AuthOpError, Author, Identity, KeyRange};

use crate::tokens::SimpleTokens;
use crate::{Auth, Permissions, Ranges};

#[deprecated(note = "use `SimpleTokens`")]
pub type Simple = SimpleTokens;

#[doc(hidden)]
impl Auth {
    #[deprecated(note = "use `revision_if_enabled`")]
    pub fn stamp(&self) -> Option<u64> {
        self.revision_if_enabled()
    }

    #[deprecated(note = "use `authorize`")]
    pub fn admit(&self, author: &Author) -> Result<Permissions, AuthOpError> {
        self.authorize(author)
    }

    #[deprecated(note = "use `require_root`")]
    pub fn admit_root(&self, author: &Author) -> Result<(), AuthOpError> {
        self.require_root(author)
    }

    #[deprecated(note = "use `require_user`")]
    pub fn admit_user(&self, author: &Author) -> Result<(), AuthOpError> {
        self.require_user(author)
    }

    #[deprecated(note = "use `is_identity_valid`")]
    pub fn still_proves(&self, identity: &Identity) -> bool {
        self.is_identity_valid(identity)
    }

    #[deprecated(note = "use `password_hash`")]
    pub fn hash_of(&self, user: &str) -> Result<(Option<Arc<str>>, u64), AuthOpError> {
        self.password_hash(user)
    }

    #[deprecated(note = "use `user_roles`")]
    pub fn roles_of(&self, user: &str) -> Result<Vec<String>, AuthOpError> {
        self.user_roles(user)
    }
}

#[doc(hidden)]
impl Ranges {
    #[deprecated(note = "use `new`")]
    pub fn of<'a>(ranges: impl Iterator<Item = &'a KeyRange>) -> Self {
        Self::new(ranges)
    }
}

#[doc(hidden)]
impl SimpleTokens {
    #[deprecated(note = "use `insert`")]
    pub fn learn(&self, token: String, owner: Identity, now: Instant) {
        self.insert(token, owner, now);
    }

    #[deprecated(note = "use `clear`")]
    pub fn forget_all(&self) {
        self.clear();
    }
}

#[doc(hidden)]
impl Permissions {
    #[deprecated(note = "use `check_read`")]
    pub fn read(&self, range: &KeyRange) -> Result<(), AuthOpError> {
        self.check_read(range)
    }

    #[deprecated(note = "use `check_write`")]
    pub fn write(&self, range: &KeyRange) -> Result<(), AuthOpError> {
        self.check_write(range)
    }

    #[deprecated(note = "use `can_read_key`")]
    pub fn reads(&self, key: &[u8]) -> bool {
        self.can_read_key(key)
    }

    #[deprecated(note = "use `can_write_key`")]
    pub fn writes(&self, key: &[u8]) -> bool {
        self.can_write_key(key)
    }
}
