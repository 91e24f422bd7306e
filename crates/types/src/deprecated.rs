//! Names of earlier releases.

use crate::v2::Expiry;
use crate::v2::Timestamp;
use crate::v2auth::Change;
use crate::{KeyRange, RangeQuery, Revision, RevisionBounds};

#[deprecated(note = "use `AuthOpError`")]
pub use crate::AuthOpError as AuthRefusal;
#[deprecated(note = "use `AuthOutcome`")]
pub use crate::AuthOutcome as AuthDone;
#[deprecated(note = "use `MembershipError`")]
pub use crate::MembershipError as MemberRefusal;

#[doc(hidden)]
impl RangeQuery {
    #[deprecated(note = "use `new`")]
    pub fn of(range: KeyRange) -> Self {
        Self::new(range)
    }
}

#[doc(hidden)]
impl RevisionBounds {
    #[deprecated(note = "use `contains`")]
    pub fn admit(&self, revision: Revision) -> bool {
        self.contains(revision)
    }
}

#[doc(hidden)]
impl Change {
    #[deprecated(note = "use `with_password_hash`")]
    #[must_use]
    pub fn with_hash(self, of_password: String) -> Self {
        self.with_password_hash(of_password)
    }
}

#[doc(hidden)]
impl Expiry {
    #[deprecated(note = "use `from_ttl`")]
    pub fn after(now: Timestamp, ttl_s: u64) -> Self {
        Self::from_ttl(now, ttl_s)
    }

    #[deprecated(note = "use `never_if_before_2000`")]
    #[must_use]
    pub fn or_never(self) -> Self {
        self.never_if_before_2000()
    }
}
