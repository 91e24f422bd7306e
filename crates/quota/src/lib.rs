//! Quota and retention: alarms, which stay until they are disarmed; how close the database is to its quota; and when
//! which history is compacted.
//!
//! This crate only gives answers, and never rejects or removes anything itself. Times and sizes are arguments.

mod alarms;
mod compactor;
mod monitor;

pub use alarms::{Alarms, OpenError};
pub use compactor::{Compactor, Retention};
pub use monitor::{QuotaMonitor, QuotaStatus, Threshold};
