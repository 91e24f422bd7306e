//! The write-ahead log: the entries and votes that this member must not forget.
//!
//! Records are appended, chained by CRC, and synced to disk once per batch. The WAL knows terms and indexes, but not
//! the meaning of entries. It never retries a failed write, and it does not use a clock. `docs/FORMATS.md` describes
//! the files byte by byte.
//!
//! INVARIANT: a batch is acknowledged only after the `fdatasync` that covers it has returned.
//! INVARIANT: indexes have no gaps, and acknowledged records are never overwritten in place.
//! INVARIANT: a start cuts off only unacknowledged data; damage before that is reported with file and offset.
//! INVARIANT: after a failed write or sync, the WAL rejects all calls, and its owner ends the process.

mod log;

mod batch;
mod inspect;
mod reader;

mod error;
mod identity;
mod record;
mod recover;
mod segment_reader;
mod synced_record_search;

mod index;
mod preallocate;

pub mod disk;
#[cfg(any(test, feature = "sim"))]
pub mod sim;

pub use batch::Batch;
pub use disk::{Disk, DiskError, File, OsDisk};
pub use error::{AppendError, OpenError};
pub use identity::{Identity, is_initialized, read_identity};
pub use inspect::{InspectionReport, inspect};
pub use log::{Config, Durability, Observer, Wal, WalEnd};
pub use reader::{Entry, ReadError, WalReader};
pub use record::HardState;
pub use recover::{RecoveredState, TornTail, remove_unused_segment};
