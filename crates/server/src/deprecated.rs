//! Names of earlier releases.

#![allow(missing_docs, reason = "each names its replacement")]

use std::time::Duration;

use crate::auth::passwords::{BusyError, Login, Passwords};
use crate::member::Member;
use crate::{Config, StopReason};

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

    #[deprecated(note = "use `enable_compact_hash_check`")]
    pub fn check_after_compactions(&self, every: Duration) {
        self.enable_compact_hash_check(every);
    }

    #[deprecated(note = "use `wait_stop_reason`")]
    pub async fn ended(&self) -> StopReason {
        self.wait_stop_reason().await
    }

    #[deprecated(note = "use `wait_ready`")]
    pub async fn ready(&self) {
        self.wait_ready().await;
    }
}

#[doc(hidden)]
impl Passwords {
    #[deprecated(note = "use `verify_unknown_user`")]
    pub async fn verify_for_nobody(&self, login: &Login, cost: u32) -> Result<(), BusyError> {
        self.verify_unknown_user(login, cost).await
    }
}

#[doc(hidden)]
impl Config {
    #[deprecated(note = "use `tick_interval`")]
    pub fn tick(&self) -> Duration {
        self.tick_interval()
    }
}
