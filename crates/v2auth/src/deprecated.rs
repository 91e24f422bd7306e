//! Names of earlier releases.

use std::sync::Arc;

use types::v2auth::Access;

use crate::V2Auth;

#[deprecated(note = "use `ApplyResult`")]
pub type Verdict = crate::ApplyResult;

#[doc(hidden)]
impl V2Auth {
    #[deprecated(note = "use `password_hash`")]
    pub fn hash(&self, name: &str) -> Option<Arc<str>> {
        self.password_hash(name)
    }

    #[deprecated(note = "use `permits_authenticated`")]
    pub fn permits_known(&self, name: &str, access: &Access) -> bool {
        self.permits_authenticated(name, access)
    }
}
