//! Names of earlier releases.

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
