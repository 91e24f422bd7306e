//! Names of earlier releases.

use std::time::Instant;

use types::{AuthOpError, Author, Identity, KeyRange};

use crate::tokens::SimpleTokens;
use crate::{Auth, Permissions, Ranges};

#[deprecated(note = "use `SimpleTokens`")]
pub type Simple = SimpleTokens;

#[doc(hidden)]
impl Auth {
    #[deprecated(note = "use `enabled_revision`")]
    pub fn stamp(&self) -> Option<u64> {
        self.enabled_revision()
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

    #[deprecated(note = "use `is_still_valid`")]
    pub fn still_proves(&self, identity: &Identity) -> bool {
        self.is_still_valid(identity)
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

    #[deprecated(note = "use `remove_user`")]
    pub fn forget(&self, user: &str) {
        self.remove_user(user);
    }

    #[deprecated(note = "use `clear`")]
    pub fn forget_all(&self) {
        self.clear();
    }
}
