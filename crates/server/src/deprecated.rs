//! Names of earlier releases.

#![allow(missing_docs, reason = "each names its replacement")]

use crate::auth::passwords::{BusyError, Login, Passwords};
use crate::member::Member;

#[deprecated(note = "use `ForceClusterError`")]
pub use crate::bootstrap::force_new_cluster::ForceClusterError as AloneError;
#[deprecated(note = "use `InitialClusterState`")]
pub use crate::config::InitialClusterState as Beginning;
#[deprecated(note = "use `StopReason`")]
pub use crate::state::status::StopReason as End;
#[deprecated(note = "use `BackupConfig`")]
pub type Backups = crate::config::BackupConfig;

#[doc(hidden)]
impl Member {
    #[deprecated(note = "use `step_down`")]
    pub async fn retire(&self) {
        self.step_down().await;
    }
}

#[doc(hidden)]
impl Passwords {
    #[deprecated(note = "use `verify_unknown_user`")]
    pub async fn verify_for_nobody(&self, login: &Login, cost: u32) -> Result<(), BusyError> {
        self.verify_unknown_user(login, cost).await
    }
}
