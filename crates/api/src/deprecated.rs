//! Names of earlier releases.

#![allow(missing_docs, reason = "each names its replacement")]

#[deprecated(note = "use `ApiError`")]
pub use crate::ApiError as Fault;
#[deprecated(note = "use `ProgressState`")]
pub use crate::ProgressState as Feed;
#[deprecated(note = "use `RaftRole`")]
pub use crate::RaftRole as Stand;
#[deprecated(note = "use `version`")]
pub use crate::version as level;
#[deprecated(note = "use `AddedMember`")]
pub type Added = crate::AddedMember;
#[deprecated(note = "use `GrantedLease`")]
pub type Grant = crate::GrantedLease;
#[deprecated(note = "use `MemberVersionReport`")]
pub type Report = crate::MemberVersionReport;
#[deprecated(note = "use `SnapshotChunk`")]
pub type SnapshotPiece = crate::SnapshotChunk;
#[deprecated(note = "use `StageLatencies`")]
pub type Stages = crate::StageLatencies;
#[deprecated(note = "use `OpCounts`")]
pub type Tally = crate::OpCounts;
#[deprecated(note = "use `V2SharedEvent`")]
pub type V2News = crate::V2SharedEvent;
#[deprecated(note = "use `V2Watcher`")]
pub type V2Watching = crate::V2Watcher;
