//! Quota and retention: alarms, which stay until they are disarmed; how close the database is to its quota, and when
//! that raises an alarm; and when which history is compacted.
//!
//! This crate only gives answers, and never rejects or removes anything itself. Times and sizes are arguments.

mod alarms;
mod compactor;
mod monitor;
mod quota_compaction;
mod threshold;
mod timeline;

pub use alarms::{Alarms, OpenError};
pub use compactor::{Compactor, Retention};
pub use monitor::{AlarmChange, QuotaMonitor, QuotaStatus};
pub use quota_compaction::{QuotaAction, QuotaCompaction, QuotaObservation};
pub use threshold::Threshold;
