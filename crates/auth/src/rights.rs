//! The combined permissions of a user.

use std::sync::Arc;

use types::{AuthOpError, KeyRange};

use crate::Ranges;

/// The combined permissions of all roles of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    /// The user has the role root, and therefore all permissions. The ranges are then empty.
    pub is_root: bool,
    /// Authentications from before this revision are invalid.
    pub since: u64,
    /// The keys that the user can read.
    pub read: Ranges,
    /// The keys that the user can write.
    pub write: Ranges,
}

/// The current permissions of a caller.
#[derive(Clone, Debug)]
pub enum Permissions {
    /// All permissions: the caller is root or a member, or authentication is disabled.
    All,
    /// The permissions of a user.
    Some(Arc<Rights>),
}

impl From<Arc<Rights>> for Permissions {
    fn from(rights: Arc<Rights>) -> Self {
        if rights.is_root { Self::All } else { Self::Some(rights) }
    }
}

impl Permissions {
    /// Whether `range` may be read.
    pub fn check_read(&self, range: &KeyRange) -> Result<(), AuthOpError> {
        self.check_range(range, |rights| &rights.read)
    }

    /// Whether `range` may be written.
    pub fn check_write(&self, range: &KeyRange) -> Result<(), AuthOpError> {
        self.check_range(range, |rights| &rights.write)
    }

    /// Whether a key may be read.
    pub fn can_read_key(&self, key: &[u8]) -> bool {
        matches!(self, Self::All) || matches!(self, Self::Some(rights) if rights.read.contains(key))
    }

    /// Whether a key may be written.
    pub fn can_write_key(&self, key: &[u8]) -> bool {
        matches!(self, Self::All) || matches!(self, Self::Some(rights) if rights.write.contains(key))
    }

    /// Whether every key of a set may be written. `seek` returns its first key at or after a given one. The cost depends on
    /// the number of permissions, and not on that of the keys.
    pub fn can_write_all(&self, seek: impl Fn(&[u8]) -> Option<bytes::Bytes>) -> bool {
        match self {
            Self::All => true,
            Self::Some(rights) => rights.write.contains_all(seek),
        }
    }

    fn check_range(&self, range: &KeyRange, which: impl Fn(&Rights) -> &Ranges) -> Result<(), AuthOpError> {
        match self {
            Self::All => Ok(()),
            Self::Some(rights) if which(rights).cover(range) => Ok(()),
            Self::Some(_) => Err(AuthOpError::Denied),
        }
    }
}
