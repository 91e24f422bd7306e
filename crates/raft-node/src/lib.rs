//! Consensus: puts opaque commands into a single order that a majority has on disk. The only crate that uses raft.
//!
//! [`Replica`] is raft without I/O: events go in, and work comes out. [`Driver`] runs it in a member. The threads that
//! submit events step the replica, which never waits for disk or network; a separate thread writes the WAL. This crate
//! does not know the meaning of an entry. It returns the ticket of the request that it belongs to.
//!
//! INVARIANT: an entry is reported as committed only after it is durable on a majority, and on this member if that is
//! needed for the majority.
//! INVARIANT: term and vote are durable before any message that depends on them is sent.
//! INVARIANT: a proposal that is reported as refused never takes effect. If a ticket is dropped, the result is unknown.
//! INVARIANT: a read is released at an index that was committed after the read began, by a leader that has committed an
//! entry in its term.

mod driver;
mod entry_context;
mod logger;
mod mailbox;
mod message;
mod proposal;
mod replica;
mod snapshot;
mod status;
mod storage;
mod sync;

pub use driver::wal_writer::persist_appends;
pub use driver::{Driver, DriverConfig, DriverError, QueueError, ReplicaHandle, Sink};
pub use mailbox::{Closed, Mailbox};
pub use message::{DecodeError, Envelope, PeerChannel};
pub use proposal::{CommittedEntry, ConfirmedReads, MemberChange, Proposal, ProposalKind, ProposeError};
pub use replica::{Output, Replica, ReplicaConfig, WalAppend};
pub use snapshot::{NoSnapshots, SnapshotMeta, SnapshotOffer, SnapshotSource};
pub use status::{Membership, PeerProgress, PeerState, RaftState, ReplicaStatus, Role};
pub use storage::fetch::{EntryFetch, FetchedEntries};
pub use storage::{LogError, entry_commands};

/// The first index and term in the log of a new cluster. No election has this term, so the first leader has term 2, as
/// in etcd.
pub const BOOTSTRAP_INDEX: u64 = 1;
/// See [`BOOTSTRAP_INDEX`].
pub const BOOTSTRAP_TERM: u64 = 1;

#[cfg(test)]
mod tests;
