//! Finds out beside a running etcd whether it can be swapped, and how long its clients would wait.
//!
//! INVARIANT: etcd gets only `Status`, `MemberList`, `Snapshot`, `HashKV`, `/version` and two reads of v2, none of which
//! enters its log, and `Authenticate` if a user is given. Of its files, only the newest of the WAL is read.
//! INVARIANT: nothing is written outside the scratch directory, and that is left only with a verified copy in it.

mod cluster;
mod connect;
mod error;
mod estimate;
mod hashes;
mod host;
mod lockout;
mod plan;
mod report;
mod run;
mod scratch;
mod trial;

pub use lockout::{Restriction, StoredAccess, V2Settings};
pub use plan::{PeerTlsBuilder, Plan, ServerTls};
pub use report::{CheckOutcome, CheckReport, INCOMPLETE};
pub use run::run;
